#!/usr/bin/env bash
# Builds weft as it was at an earlier commit, once, and prints the path of the program. For the tests of upgrades.
#   tools/build-release.sh COMMIT [PROGRAM...]   further programs, such as weft-cni, are built beside it
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh

commit=$(git rev-parse --verify --quiet "${1:?usage: $0 COMMIT}^{commit}") ||
  die "this clone does not have the commit $1; if it is shallow, run: git fetch --unshallow"
prefix=$TOOLS_DIR/releases/$commit
for program in weft "${@:2}"; do
  [ ! -x "$prefix/bin/$program" ] || continue
  echo "building $program of $1 once into $prefix" >&2
  # The profile of the tests: it compiles three times as fast as a release, and formats do not depend on it.
  CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 PATH=$PATH:$prefix/bin cargo install --quiet --locked --debug \
    --git "file://$PWD" --rev "$commit" --root "$prefix" --target-dir "${CARGO_TARGET_DIR:-target}/releases" "$program" >&2
done
echo "$prefix/bin/weft"
