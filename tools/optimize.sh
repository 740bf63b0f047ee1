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
counting=$out/counting
counters=$out/counters
bench=${WEFT_BENCH:-$target/release/weft-bench}
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}

# build FOLDER FLAG... compiles weft and the pair of proxies with these flags, and copies them to FOLDER.
build() {
  local folder=$1
  shift
  # Both builds must have the same functions under the same names, so they differ only in these flags. With --target, build
  # scripts and macros do not get them. Values are not profiled, because counters in a mapped file cannot hold them.
  RUSTFLAGS="${RUSTFLAGS:-} -Cllvm-args=-disable-vp $*" CARGO_PROFILE_DIST_LTO=thin \
    cargo build --profile dist --target "$host" -p weft -p weft-proxy --bin weft --example pair
  mkdir -p "$folder/examples"
  cp "$target/$host/dist/weft" "$folder/"
  cp "$target/$host/dist/examples/pair" "$folder/examples/"
}

# run_benchmarks ARGUMENT... runs benchmarks with the first build, which adds to the counters.
run_benchmarks() {
  "$bench" "$@" --weft "$counting/weft" --pair "$counting/examples/pair" --data "$out/data" \
    --rounds 1 --peers "" --beside none --no-save >>"$out/benchmarks.md"
}

# take_counters FILE moves the counters to a profile, and prints their sum.
take_counters() {
  "$profdata" merge --output "$1" "$counters"
  rm -rf "$counters"
  "$profdata" show --detailed-summary "$1" | sed -n 's/^Total count: //p'
}

make_profile() {
  [ -x "$profdata" ] || die "$profdata is not there: run 'rustup component add llvm-tools', or set LLVM_PROFDATA"

  step "building with counters"
  # %c keeps the counters in a mapped file: the benchmarks kill their processes.
  build "$counting" "-Cprofile-generate=$counters%c" -Cllvm-args=-runtime-counter-relocation
  [ -n "${WEFT_BENCH:-}" ] || cargo build --release -p weft-bench

  step "running the benchmarks"
  rm -rf "$counters" "$out/benchmarks.md"
  local agents proxies
  # Code that does not run here is optimized for size, so this covers every kind of work that is frequent in some cluster.
  run_benchmarks kv get health dns acl audit lease register watch many agent views restart \
    --seconds 1 --keys 20000 --rows idle,health,dns,kv
  agents=$(take_counters "$out/agents.profdata")
  run_benchmarks mesh gateway --seconds 1 --rows long,paced,connect,bulk,http,grpc,change,token,services
  # These rows serve fewer requests a second, and have fewer variants.
  run_benchmarks mesh --seconds 5 --rows http2,grpc --variants none
  proxies=$(take_counters "$out/proxies.profdata")
  # The compiler treats only the code with 99 % of all counts as hot, so both parts get about the same sum.
  local larger=$((agents > proxies ? agents : proxies))
  "$profdata" merge --output "$profile" \
    --weighted-input="$(((larger + agents / 2) / agents)),$out/agents.profdata" \
    --weighted-input="$(((larger + proxies / 2) / proxies)),$out/proxies.profdata"
}

build_optimized() {
  [ -f "$profile" ] || die "$profile is not there: run 'tools/optimize.sh profile' first"
  step "building with the profile"
  # Moves the rarely taken branches out of their functions, and hot functions next to each other.
  local layout=(-Cllvm-args=-enable-split-machine-functions "-Clink-arg=-Wl,-z,keep-text-section-prefix")
  # With full RELRO, rustc on x86-64 calls the functions of other units through a table of addresses. With partial RELRO it
  # calls them directly, and `-z now` makes the linker write full RELRO all the same.
  local direct_calls=(-Crelro-level=partial "-Clink-arg=-Wl,-z,now")
  build "$out" "-Cprofile-use=$profile" "${layout[@]}" "${direct_calls[@]}"
  readelf --dynamic "$out/weft" | grep BIND_NOW >/dev/null || die "$out/weft does not have full RELRO: the linker ignored -z now"
  step "written: $out/weft"
}

case ${1:-all} in
  all) make_profile; build_optimized ;;
  profile) make_profile ;;
  build) build_optimized ;;
  *) die "usage: tools/optimize.sh [profile|build]" ;;
esac
