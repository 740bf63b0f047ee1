#!/usr/bin/env bash
# Builds weft with profile-guided optimization (ADR 42): once with counters, which the benchmarks then fill, and once more
# with their result.
#
#   tools/optimize.sh                        writes target/optimized/weft, and examples/pair for the mesh benchmarks
#   tools/optimize.sh profile                only the first build and its run; writes target/optimized/weft.profdata
#   tools/optimize.sh build                  only the second build, with that file
#
# Needs the llvm-profdata of rustc's LLVM version: `rustup component add llvm-tools`, or its path in LLVM_PROFDATA.
# WEFT_BENCH may name a weft-bench that is already built.
# The benchmarks use loopback addresses and Consul's ports, so no agent may run on this machine.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh

host=$(rustc -vV | sed -n 's/^host: //p')
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
out=$target/optimized
profile=$out/weft.profdata

# build FOLDER FLAG... compiles weft and the pair of proxies with these flags, and copies them to FOLDER.
build() {
  local folder=$1
  shift
  # Both builds must have the same functions under the same names, so they differ only in these flags. With --target, build
  # scripts and macros do not get them. Values are not profiled, because counters in a mapped file cannot hold them.
  RUSTFLAGS="${RUSTFLAGS:-} -Cllvm-args=-disable-vp $*" \
    cargo build --profile dist --target "$host" -p weft -p weft-proxy --bin weft --example pair
  mkdir -p "$folder/examples"
  cp "$target/$host/dist/weft" "$folder/"
  cp "$target/$host/dist/examples/pair" "$folder/examples/"
}

make_profile() {
  local profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
  [ -x "$profdata" ] || die "$profdata is not there: run 'rustup component add llvm-tools', or set LLVM_PROFDATA"
  local counting=$out/counting counters=$out/counters

  step "building with counters"
  # %c keeps the counters in a mapped file: the benchmarks kill their processes.
  build "$counting" "-Cprofile-generate=$counters%c" -Cllvm-args=-runtime-counter-relocation
  local bench=${WEFT_BENCH:-$target/release/weft-bench}
  [ -n "${WEFT_BENCH:-}" ] || cargo build --release -p weft-bench

  step "running the benchmarks"
  rm -rf "$counters"
  # Code that does not run here is optimized for size, so this covers every kind of work that is frequent in some cluster.
  "$bench" kv get health dns acl audit lease register watch many agent views restart mesh gateway \
    --weft "$counting/weft" --pair "$counting/examples/pair" --data "$out/data" \
    --rounds 1 --seconds 1 --keys 20000 --peers "" --beside none --no-save \
    --rows idle,health,dns,kv,long,paced,connect,bulk,http,grpc,change,token,services >"$out/benchmarks.md"
  "$profdata" merge --output "$profile" "$counters"
}

build_optimized() {
  [ -f "$profile" ] || die "$profile is not there: run 'tools/optimize.sh profile' first"
  step "building with the profile"
  build "$out" "-Cprofile-use=$profile" -Clink-arg=-Wl,-z,keep-text-section-prefix
  step "written: $out/weft"
}

case ${1:-all} in
  all) make_profile; build_optimized ;;
  profile) make_profile ;;
  build) build_optimized ;;
  *) die "usage: tools/optimize.sh [profile|build]" ;;
esac
