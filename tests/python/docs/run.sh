#!/usr/bin/env bash
# Runs the commands of the guide (docs/src) against a built weft, and checks its links and its build.
#   tests/python/docs/run.sh WEFT             every page
#   tests/python/docs/run.sh WEFT dns tls     pages whose path contains one of these words
#   tests/python/docs/run.sh WEFT --short     the README and three introductory pages
# Needs python3, curl, dig and mdbook (or MDBOOK=path). Prints one line per page; any failure ends in exit code 1.
set -euo pipefail
cd "$(dirname "$0")/../../.."
[ $# -ge 1 ] && [ -x "$1" ] || { echo "usage: tests/python/docs/run.sh WEFT [--short | WORD...]" >&2; exit 2; }
for tool in python3 curl dig; do
  command -v "$tool" >/dev/null || { echo "error: $tool is missing; install python3 curl bind9-dnsutils" >&2; exit 2; }
done
weft=$(realpath "$1"); shift
[ "$*" != --short ] || set -- README.md tutorials/first-server.md tutorials/three-servers.md how-to/own-application.md
failed=0

python3 -B -m tests.python.docs.generate --check "$weft" || failed=1
python3 -B -m unittest -q tests.python.docs.test_rules || failed=1
python3 -B -m tests.python.docs.structure || failed=1
python3 -B -m tests.python.docs.pages "$weft" "$@" || failed=1
python3 -B -m tests.python.docs.links docs/src ./*.md bench/*.md tests/fuzz/README.md tests/*.md docs/adr/*.md || failed=1
python3 -B -m tests.python.docs.compared || failed=1
python3 -B -m tests.python.docs.readme_figures || failed=1

mdbook=${MDBOOK:-$(command -v mdbook || echo "$HOME/.cache/weft-tools/bin/mdbook")}
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
if "$mdbook" build docs --dest-dir "$out/book" >"$out/log" 2>&1 && ! grep -qiE '\b(warn|error)' "$out/log"; then
  echo "ok    mdbook build"
else
  echo "FAIL  mdbook build"; cat "$out/log"; failed=1
fi
exit $failed
