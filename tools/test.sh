#!/usr/bin/env bash
# Sets up and runs every test: formatting, lints (Rust, shell, Python), licences, unit and end-to-end tests, documentation,
# the comparison with Consul 1.8.7, real clients, others' proxies, and a short round of power cuts.
# Installs what it needs (Debian packages as root, cargo tools once into a cache outside the tree).
#   tools/test.sh              everything
#   tools/test.sh unit docs    only these stages
set -Eeuo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh
export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-never}
export CARGO_INCREMENTAL=0   # one build, thrown away or cached whole: incremental files only cost time here
export CARGO_PROFILE_DEV_DEBUG=${CARGO_PROFILE_DEV_DEBUG:-false}   # panics name their line without it, and the build is shorter

TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
WEFT=$TARGET/debug/weft

# These mostly wait, and run side by side: one line after the other, the stages of a line in order.
LANES=(
  "differential mesh clients docs demo explain"
  "packages ui observability powercut"
)

# All programs, from the very pieces that the tests are made of: with `-p` or `--bin` cargo would choose other features, and
# build most of it once more.
programs() {
  [ -n "${WEFT_IS_BUILT:-}" ] || cargo build --workspace --all-targets --quiet
}

# Installs what a stage needs.
install_for() {
  case $1 in
    scripts)
      need_deb shellcheck:shellcheck python3:python3
      need_pip ruff==0.17.8 mypy==2.5.0 ;;
    deny) need_prebuilt cargo-deny 0.19.0 ;;
    unit)
      need_deb ip:iproute2 unshare:util-linux nft:nftables python3:python3 pebble:pebble \
        vde_switch:vde-switch wirefilter:vde-wirefilter ;;   # tests/*_in_namespaces.rs, tests/acme.rs, tests/chaos.rs
    docs)
      need_prebuilt mdbook 0.5.2 --no-default-features --features search
      need_deb python3:python3 curl:curl dig:bind9-dnsutils unshare:util-linux ;;
    differential | clients | mesh) tools/setup-peers.sh "$1" ;;
    ui)
      need_deb chromium:chromium
      command -v npm >/dev/null || die "the web UI is built with Node.js 20.19 or later: install it" ;;
    explain) need_deb python3:python3 ;;
    demo)
      need_deb dockerd:docker.io docker-compose:docker-compose iptables:iptables curl:curl dig:bind9-dnsutils ip:iproute2 \
        apparmor_parser:apparmor ;;   # where the kernel has it, containers do not start without
    observability)
      tools/setup-peers.sh observability
      need_deb docker-compose:docker-compose dig:bind9-dnsutils ip:iproute2 unshare:util-linux ;;
    packages)
      need_deb_builder
      need_rpm_builder ;;
    powercut) need_deb xfs_io:xfsprogs mkfs.ext4:e2fsprogs ;;
  esac
}

stage_format() {
  cargo fmt --all --check
}

stage_lints() {
  cargo clippy --workspace --all-targets --quiet -- -D warnings
}

# Wording, names and structure of the source. Shell and Python: linted, and types checked where it is no test.
# `tools/lint-exempt.txt` has the files that are older than this.
stage_scripts() {
  tools/tidy.py
  tools/module_cycles.py
  local shell python typed
  mapfile -t shell < <(linted '\.sh$|^\.ci/run$|^deploy/deb/p')
  shellcheck --external-sources --source-path=SCRIPTDIR "${shell[@]}"
  mapfile -t python < <(linted '\.py$')
  ruff check --quiet "${python[@]}"
  mapfile -t typed < <(printf '%s\n' "${python[@]}" | grep -v '^tests/' || true)
  [ ${#typed[@]} -eq 0 ] || mypy --strict --no-error-summary "${typed[@]}"
}

# linted PATTERN: the files in the tree whose path matches and that are not exempt.
linted() {
  git ls-files | grep -E "$1" | grep -vxFf <(grep -v '^#' tools/lint-exempt.txt)
}

stage_deny() {
  cargo deny --log-level error check licenses bans sources
}

stage_unit() {
  tools/run_tests.py
}

stage_rustdoc() {
  # No crate is checked again after `lints`: the examples give dependencies the same features as there, and the two
  # variables are those that `cargo clippy` sets.
  RUSTC_WORKSPACE_WRAPPER=$(rustc --print sysroot)/bin/clippy-driver CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__ \
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --lib --examples --bin=weft{,-bench,-demo,-differential} --no-deps --quiet
}

stage_docs() {
  programs
  tests/docs/run.sh "$WEFT"
}

stage_differential() {
  programs
  local consul=${PEERS:-$HOME/.cache/weft-peers}/consul/usr/bin/consul
  local compare=("$TARGET/debug/weft-differential" --weft "$WEFT" --consul "$consul")
  step "differential: servers are asked"
  "${compare[@]}"
  step "differential: agents that are no servers are asked"
  "${compare[@]}" --through-client
  step "differential: a move from Consul"
  tests/migrate.sh "$WEFT" "$consul"
}

stage_clients() {
  programs
  tests/clients/run.sh "$WEFT"
}

# The web UI: its sources, the built files in the tree, and the pages of a real agent in a browser.
stage_ui() {
  (cd ui && npm ci --ignore-scripts --silent --no-audit --no-fund && npm run --silent check && npm run --silent same && npm run --silent e2e)
  programs
  (cd ui && WEFT=$WEFT npm run --silent e2e:agent)
}

# The first cause that `weft explain` names for faults of real services.
stage_explain() {
  programs
  python3 -B tests/explain/run.py "$WEFT"
}

stage_mesh() {
  programs
  python3 -B tests/clients/mesh.py "$WEFT"
}

stage_demo() {
  programs
  tests/demo.sh "$TARGET/debug"
}

stage_observability() {
  programs
  tests/observability.sh "$WEFT" "$TARGET/debug/weft-demo"
}

stage_packages() {
  programs
  tests/packages.sh "$TARGET/debug"
  step "packages: six machines"
  examples/vm-cluster/local.sh "$TARGET/debug"
}

stage_powercut() {
  programs
  POWERCUT_BIN=$TARGET/debug/examples/powercut tests/powercut.sh 3
}

run_stage() {
  declare -F "stage_$1" >/dev/null || die "no stage called $1"
  step "$1"
  running_stage=$1
  # Not `stage || die`: that would switch off errexit inside the stage.
  trap 'printf "error: stage %s failed\n" "$running_stage" >&2' ERR
  install_for "$1"
  "stage_$1"
  trap - ERR
}

# run_lane STAGES [WRAPPER...] runs the stages of one lane, each in a process of its own, and prints the output of each
# when it has ended. The last lines of a stage that fails are kept in $FAILURES.
run_lane() {
  local stage output status
  for stage in $1; do
    output=$(mktemp)
    status=0
    WEFT_IS_BUILT=1 "${@:2}" tools/test.sh "$stage" >"$output" 2>&1 || status=$?
    # Whole blocks, although lanes end their stages at any time.
    flock "$LOGS" cat "$output"
    printf '%s: %s s after the start\n' "$stage" "$SECONDS"
    [ $status = 0 ] || tail -n 60 "$output" >"$FAILURES/$stage"
    rm -f "$output"
    [ $status = 0 ] || return $status
  done
}

if [ $# -gt 0 ]; then
  for stage in "$@"; do run_stage "$stage"; done
  exit
fi

# Meanwhile the build runs.
LOGS=$(mktemp)
FAILURES=$(mktemp -d)
trap 'rm -rf "$LOGS" "$FAILURES"' EXIT
(
  for lane in "scripts deny unit" "${LANES[@]}"; do
    for stage in $lane; do install_for "$stage"; done
  done
) >"$LOGS" 2>&1 &
installing=$!
run_stage format
step "build"
programs
wait $installing || { cat "$LOGS"; die "not everything that the tests need could be installed"; }
run_stage scripts
run_stage deny
# The tests leave the processors idle for much of their time. clippy and rustdoc get that time and no other. They begin
# when the tests have been listed, for which they need cargo's lock.
set -m   # a process group of its own: if `unit` fails, they must not go on and add their errors to the log
(sleep 10 && run_lane "lints rustdoc" chrt --idle 0) &
set +m
lanes=($!)
trap 'kill -- "-${lanes[0]}" 2>/dev/null || true; rm -rf "$LOGS" "$FAILURES"' EXIT
run_stage unit   # without the other stages: it needs the processors, and they have time limits
for lane in "${LANES[@]}"; do
  run_lane "$lane" &
  lanes+=($!)
done
failed=
for lane in "${lanes[@]}"; do wait "$lane" || failed=1; done
trap 'rm -rf "$LOGS" "$FAILURES"' EXIT   # the group has ended, and its number may be used again
if [ -n "$failed" ]; then
  # Other lanes have printed much since, and CI services often keep only the end of a log.
  for output in "$FAILURES"/*; do
    step "the last lines of the failed stage ${output##*/}"
    cat "$output"
  done
  die "failed stages: $(cd "$FAILURES" && echo *)"
fi
step "all stages passed"
