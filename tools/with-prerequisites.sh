#!/usr/bin/env bash
# Runs a command with only the README's prerequisites on PATH, so that a test that needs another program fails here as it
# would on a fresh machine. Needs Debian, whose package lists name the basic utilities.
#   tools/with-prerequisites.sh tools/test.sh
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh

# Rust, gcc with the binutils that a build needs, and git.
PROGRAMS=(cargo rustc rustdoc cc gcc ar as ld git)
# Debian marks all of these packages as essential. Perl and awk are omitted, because other distributions may lack
# them.
PACKAGES=(bash coreutils dash diffutils findutils grep gzip sed tar util-linux)

case ${1:--h} in -h | --help) usage ;; esac
type -P dpkg-query >/dev/null || die "this needs Debian: dpkg-query is not on PATH"

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
for program in "${PROGRAMS[@]}"; do
  path=$(type -P "$program") || die "$program is not on PATH"
  ln -s "$path" "$folder"
done
dpkg-query --listfiles "${PACKAGES[@]}" | grep -E '^(/usr)?/bin/[^/]+$' | xargs ln -sf -t "$folder"

PATH=$folder WEFT_KEEP_PATH=1 "$@"
