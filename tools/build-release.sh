#!/usr/bin/env bash
# Builds and caches weft at an earlier commit for the upgrade tests, and prints the path of the binary.
#   tools/build-release.sh COMMIT [PROGRAM...]   also builds these programs, such as weft-cni, into the same folder
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh

commit=$(git rev-parse --verify --quiet "${1:?usage: $0 COMMIT}^{commit}") ||
  die "this clone does not have the commit $1; if it is shallow, run: git fetch --unshallow"
prefix=$TOOLS_DIR/releases/$commit
for program in weft "${@:2}"; do
  [ ! -x "$prefix/bin/$program" ] || continue
  echo "building $program of $1 once into $prefix" >&2
  # Use the dev profile. It compiles three times as fast as the release profile, and the data formats are the
  # same.
  CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 PATH=$PATH:$prefix/bin cargo install --quiet --locked --debug \
    --git "file://$PWD" --rev "$commit" --root "$prefix" --target-dir "${CARGO_TARGET_DIR:-target}/releases" "$program" >&2
done
echo "$prefix/bin/weft"
