#!/usr/bin/env bash
# Runs cargo for another target on an x86-64 or arm64 Linux machine. Needs Python 3 with venv, but no root.
#   tools/cross.sh x86_64-unknown-linux-musl build --profile dist --bin weft     a static program
#   tools/cross.sh aarch64-unknown-linux-musl test -p weft-raft --lib            runs under qemu-user-static if necessary
#   tools/cross.sh aarch64-apple-darwin clippy --bin weft                        checks types only: linking needs a Mac
#   tools/cross.sh x86_64-pc-windows-gnu test -p weft-base                       runs under Wine; installing MinGW needs root
# docs/adr/0072-static-builds-and-a-platform-layer.md explains the toolchain.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh

ZIG=ziglang==0.15.2
ZIGBUILD=cargo-zigbuild==0.24.1

# set_for_target NAME VALUE sets cargo's `target.TARGET.NAME`. The setting does not affect build scripts and proc
# macros.
set_for_target() {
  local name=CARGO_TARGET_${target//-/_}_$1
  export "${name^^}=$2"
}

need_standard_library() {
  [ -d "$(rustc --print target-libdir --target "$target")" ] || rustup target add "$target" >&2 ||
    die "the Rust toolchain has no standard library for $target: install it with rustup"
}

# Runs cargo for a musl target. Zig compiles the C libraries, and provides musl and the linker.
run_for_musl() {
  need_pip $ZIG >&2
  need_pip $ZIGBUILD >&2
  export CARGO_ZIGBUILD_PYTHON_PATH=$TOOLS_DIR/python/$ZIG/bin/python
  # Without -pie, the kernel could not randomize the addresses of a static program.
  set_for_target RUSTFLAGS "-Clink-self-contained=no -Clink-arg=-pie"
  if [[ ${target%%-*} != "$(uname -m)" && $1 =~ ^(run|test)$ ]]; then
    need_deb "qemu-${target%%-*}-static:qemu-user-static" >&2
    set_for_target RUNNER "qemu-${target%%-*}-static"
  fi
  # Disable stripping, because Zig would remove the symbol table too. The release scripts strip only the debug
  # information.
  local keep_symbols=(--config 'profile.dist.package.weft.strip="none"')
  MALLOC_CONF=${MALLOC_CONF:-thp:always,metadata_thp:always} exec cargo-zigbuild "$1" --target "$target" "${keep_symbols[@]}" "${@:2}"
}

# Runs `cargo check` or `cargo clippy`. Neither needs C libraries, so tools/type-check.toml overrides the build scripts
# that compile C.
check_types() {
  cargo "$1" --target "$target" --config tools/type-check.toml "${@:2}"
}

run_for_macos() {
  [[ $1 =~ ^(check|clippy)$ ]] || die "only check and clippy work for $target on Linux; build on a Mac"
  check_types "$@"
}

run_for_windows() {
  if [[ $1 =~ ^(check|clippy)$ ]]; then
    check_types "$@"
    return
  fi
  need_mingw >&2
  if [[ $1 =~ ^(run|test)$ ]]; then
    need_wine >&2
    set_for_target RUNNER "$PWD/tools/wine.sh"
  fi
  cargo "$1" --target "$target" "${@:2}"
}

case $* in -h | --help) usage ;; esac
[ $# -ge 2 ] || die "usage: tools/cross.sh TARGET CARGO-COMMAND [ARGUMENT...]"
[ -z "${RUSTFLAGS:-}" ] || die "RUSTFLAGS would replace the flags that this script sets: unset it"
target=$1
case $target in
  x86_64-unknown-linux-musl | aarch64-unknown-linux-musl) need_standard_library; run_for_musl "${@:2}" ;;
  aarch64-apple-darwin) need_standard_library; run_for_macos "${@:2}" ;;
  x86_64-pc-windows-gnu) need_standard_library; run_for_windows "${@:2}" ;;
  *) die "unknown target $target: use x86_64-unknown-linux-musl, aarch64-unknown-linux-musl, aarch64-apple-darwin or x86_64-pc-windows-gnu" ;;
esac
