# shellcheck shell=bash
# Verifies the statements of docs/src/reference/cli.md. pages.py runs this script, and sets REPOSITORY.
# shellcheck source=/dev/null
source <(weft completion bash)
COMP_WORDS=(weft snap) COMP_CWORD=1; _weft weft snap weft; [ "${COMPREPLY[*]}" = snapshot ]
weft -autocomplete-install 2>&1 | grep -q bash-completion/completions/weft
weft -autocomplete-uninstall | grep -c Removed | grep -qx 3
