#!/usr/bin/env bash
# Prints the licence notices of the runtime libraries that tools/cross.sh links into a static program.
# The texts come from the same version of Zig as the libraries.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh

[ $# = 0 ] || usage
zig=$(sed -n 's/^ZIG=//p' tools/cross.sh)
need_pip "$zig" >&2
folder=$("$TOOLS_DIR/python/$zig/bin/python" -c 'import ziglang; print(ziglang.__path__[0])')

# notice TITLE FILE
notice() {
  printf '\n%s\n\n%s\n\n' ======================================================================== "$1"
  cat "$folder/$2"
}

echo "The static programs of weft contain these runtime libraries."
notice "musl (MIT)" lib/libc/musl/COPYRIGHT
notice "LLVM libunwind (Apache-2.0 WITH LLVM-exception)" lib/libunwind/LICENSE.TXT
notice "Zig's compiler runtime and C library functions (MIT)" LICENSE
