#!/usr/bin/env bash
# Runs a tier of the tests. tests/STAGES.md describes each stage, and tools/stages.sh defines them.
#   tools/test.sh              the tests that need only Rust, gcc and git: any Linux, no root, nothing is installed
#   tools/test.sh lint         format, scripts, licences and clippy; needs Python 3.11 with venv, but no root
#   tools/test.sh system       one journey with each platform and real program; needs Debian 12, and root or sudo
#   tools/test.sh long         their other scenarios, upgrades and long forms; needs the same
#     long --status            prints which long stages have passed on this commit and which remain; runs nothing
#     long --fresh             discards the recorded results of this commit first
#   tools/test.sh lint system  both at once, which is faster
#   tools/test.sh unit docs    only these stages, with all their scenarios
# Stages install what they need: Debian packages, and other tools into a cache outside the tree. One that cannot run here is
# reported at once and listed at the end, and the others run. The exit code is 0 only if all have passed.
# `long` resumes: it skips the stages that have passed on this commit with the same settings, including stages run by name.
# With uncommitted changes, no result is recorded and no stage is skipped.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh
. tools/stages.sh
. tools/stage-record.sh

# Stages that run side by side. Most of them wait more than they compute.
STAGES_AT_ONCE=${WEFT_STAGES_AT_ONCE:-3}
# Whether a stage with several scenarios runs only its journey.
only_journeys=false
# Whether the script prints the record of long stages when it ends, which includes an interruption.
ends_with_record=false

# The files in here are the state of a stage: STAGE.result, STAGE.log and STAGE.time.
RESULTS=$(mktemp -d)
groups=()
clean_up() {
  local group
  for group in "${groups[@]}"; do kill -- "-$group" 2>/dev/null || true; done
  rm -rf "$RESULTS"
  if $ends_with_record; then print_record; fi
}
trap clean_up EXIT

# Starts a command in a process group of its own, which ends with this script. Unlike a plain `&`, that leaves SIGINT
# working for the tests.
in_background() {
  set -m
  "$@" </dev/null &
  set +m
  groups+=($!)
}

# checked COMMAND... runs it with errexit, and sets $status. `COMMAND || status=$?` would turn errexit off inside it.
# The command does not inherit the lock of the records, which a daemon that outlives its stage would keep.
checked() {
  set +e
  (set -e; exec 8<&-; "$@")
  status=$?
  set -e
}

# Installs for one stage after the other. A stage whose installation fails gets its result now.
install_all() {
  local stage
  for stage in "$@"; do
    checked install_for "$stage" >"$RESULTS/$stage.log" 2>&1
    if [ "$status" != 0 ]; then
      set_not_run "$stage" "$(sed -n '$s/^\(error: \)\?//p' "$RESULTS/$stage.log")"
      print_block "$stage cannot run" "$RESULTS/$stage.log"
    fi
  done
}

# set_not_run STAGE REASON
set_not_run() {
  echo "not run: $2" >"$RESULTS/$1.result"
  record_not_run "$1" "not run: $2"
}

# print_block TITLE FILE prints both at once, because stages end at any time.
print_block() {
  { step "$1"; cat "$2"; } | flock "$RESULTS" cat
}

# Runs a stage unless it has a result already, and prints its output as it comes.
run_stage() {
  local stage=$1 result=$RESULTS/$1.result TIMEFORMAT='%0R %0U %0S'
  [ ! -e "$result" ] || return 0
  local command=stage_$stage producer reason
  for producer in $(producers_of "$stage"); do
    # After a failed producer, the products would be missing or those of an earlier commit.
    if grep -qsv '^passed' "$RESULTS/$producer.result"; then
      set_not_run "$stage" "the stage $producer has not passed"
      cat "$result"
      return
    fi
  done
  if $only_journeys && declare -F "journey_$stage" >/dev/null; then command=journey_$stage; fi
  reason=$(reason_not_to_record "$stage")
  # A test may handle Ctrl-C and exit with 0. An interrupted stage must not get a result.
  trap 'exit 130' INT
  { time checked "$command" 2>&1; } 2>"$RESULTS/$stage.time"
  if [ "$status" = 0 ]; then echo passed; else echo FAILED; fi >"$result"
  record_result "$stage" "$(cat "$result")" "$(tail -n 1 "$RESULTS/$stage.time")" "$reason"
}

# Runs stages one after the other.
in_order() {
  local stage
  for stage in "$@"; do
    [ ! -e "$RESULTS/$stage.result" ] || continue
    step "$stage"
    run_stage "$stage" | tee "$RESULTS/$stage.log"
  done
}

# Runs each of these stages that no other worker has begun, and prints its output when it has ended.
worker() {
  local stage
  for stage in "$@"; do
    [ ! -e "$RESULTS/$stage.result" ] || continue
    mkdir "$RESULTS/$stage.claim" 2>/dev/null || continue
    run_stage "$stage" >"$RESULTS/$stage.log"
    print_block "$stage" "$RESULTS/$stage.log"
  done
}

side_by_side() {
  local workers=()
  while [ ${#workers[@]} -lt "$STAGES_AT_ONCE" ]; do
    in_background worker "$@"
    workers+=($!)
  done
  wait "${workers[@]}"
}

# Runs stages in the time that the tests leave the processors idle, and in no other.
when_idle() {
  # The tests are listed first, for which they need cargo's lock.
  sleep 10
  chrt --idle --pid 0 "$BASHPID"
  worker "$@"
}

# Builds while the installations run. Nothing can be tested without the build.
prepare() {
  local build=$1; shift
  in_background install_all "$@"
  local installing=$!
  in_order "$build"
  wait "$installing"
  [ "$(cat "$RESULTS/$build.result")" = passed ] || report "$build"
}

# Prints the last error messages of a stage. Its last lines are often those of a log that it has printed afterwards.
print_errors() {
  grep -aE '^ *(FAIL|[A-Za-z.]*[Ee]rror\b|differs|thread .* panicked)' "$RESULTS/$1.log" | tail -n 4 | cut -c -300 | sed "s/^ */$1: /" || true
}

# Prints the result of each stage. Ends the script unless all have passed.
report() {
  local stage result seconds user system code=0
  for stage in "$@"; do
    grep -q '^FAILED' "$RESULTS/$stage.result" || continue
    # Other stages have printed much since, and CI services often keep only the end of a log.
    step "the last lines of $stage"
    tail -n 40 "$RESULTS/$stage.log"
  done
  step "results"
  printf '%-14s %8s %8s  %s\n' stage seconds CPU result
  for stage in "$@"; do
    result=$(cat "$RESULTS/$stage.result")
    read -r seconds user system < <(cat "$RESULTS/$stage.time" 2>/dev/null || echo 0 0 0)
    printf '%-14s %8s %8s  %s\n' "$stage" "$seconds" "$((user + system))" "$result"
    [[ $result = passed* ]] || code=1
  done
  for stage in "$@"; do
    ! grep -q '^FAILED' "$RESULTS/$stage.result" || print_errors "$stage"
  done
  [ $code = 0 ] || die "not all stages have passed"
  if $ends_with_record && [ -n "$(remaining_stages)" ]; then die "not all results could be recorded for $record_title"; fi
  echo "all stages passed"
}

# Ends with the script even after SIGKILL, and does not keep the lock of the records until then.
keep_sudo() {
  exec 8<&-
  while sleep 60 && kill -0 $$ 2>/dev/null; do sudo -n true; done
}

# Asks for the password now, once: installations and tests run without the terminal.
request_root() {
  if [ "$(id -u)" != 0 ] && has_root; then in_background keep_sudo; fi
}

default_tier() {
  prepare build
  in_order "${DEFAULT[@]}"
  step "left to the other tiers"
  echo "tools/test.sh lint     ${LINT[*]}"
  echo "tools/test.sh system   ${SYSTEM[*]}"
  echo "tools/test.sh long     ${LONG[*]}"
  echo "The stage privileged has the skipped tests, which need root, network namespaces or other programs."
  report build "${DEFAULT[@]}"
}

# system_tier [STAGE...] also runs these stages, while the processors are idle.
system_tier() {
  only_journeys=true
  request_root
  has_root || die "the tier system needs root or sudo"
  prepare programs "$@" "${SYSTEM[@]}"
  in_background when_idle "$@" "${IDLE[@]}"
  local idle=$!
  in_order "${ALONE[@]}"
  side_by_side "${OTHERS[@]}"
  wait "$idle"
  report programs "$@" "${SYSTEM[@]}"
}

# long_tier [--fresh]
long_tier() {
  local stage remaining
  open_record
  lock_records
  [ $# = 0 ] || delete_record
  print_record
  read -ra remaining < <(remaining_stages)
  if [ ${#remaining[@]} = 0 ]; then
    echo "all stages passed earlier; to repeat them, run: tools/test.sh long --fresh"
    return
  fi
  for stage in "${LONG[@]}"; do
    [[ " ${remaining[*]} " != *" $stage "* ]] || continue
    echo "passed earlier" >"$RESULTS/$stage.result"
    recorded_times "$stage" >"$RESULTS/$stage.time"
  done
  [ -z "$record" ] || ends_with_record=true
  request_root
  prepare programs "${remaining[@]}"
  in_order "${LONG_ALONE[@]}"
  side_by_side "${LONG_OTHERS[@]}"
  report programs "${LONG[@]}"
}

# Exits with 0 only if no stage remains.
long_status() {
  open_record
  print_record
  [ -z "$(remaining_stages)" ]
}

named() {
  local stage build='' has_long_stage=false
  for stage in "$@"; do
    declare -F "stage_$stage" >/dev/null ||
      die "there is no stage $stage. The tiers are lint, system and long, and the stages: $(compgen -A function stage_ | cut -c 7- | xargs)"
    if [[ " ${DEFAULT[*]} " = *" $stage "* ]]; then
      build=${build:-build}
    elif [[ " build programs rustdoc ${LINT[*]} " != *" $stage "* ]]; then
      build=programs
    fi
    [[ " ${LONG[*]} " != *" $stage "* ]] || has_long_stage=true
  done
  if $has_long_stage; then open_record; fi
  [ "$build" != programs ] || request_root
  step "installing what is missing"
  install_all "$@"
  [ -z "$build" ] || prepare "$build"
  in_order "$@"
  report "$@"
}

case $* in
  -h | --help) usage ;;
  "long --status") long_status; exit ;;
esac
type -P cargo >/dev/null || die "cargo is not on PATH: install Rust"
case $* in
  "") default_tier ;;
  lint) named "${LINT[@]}" ;;
  system) system_tier ;;
  "lint system" | "system lint") system_tier "${LINT[@]}" ;;
  long | "long --fresh") long_tier "${@:2}" ;;
  "long "*) die "unknown arguments: ${*:2}. Use long, long --status or long --fresh" ;;
  *) named "$@" ;;
esac
