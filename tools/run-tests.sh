#!/usr/bin/env bash
# Runs the test binaries of `cargo test` in parallel, with each end-to-end test in a separate process. Kills tests
# that hang, prints the output of failed tests, and lists the slowest tests.
#   tools/run-tests.sh [FILTER...]             runs tests whose name, such as raft/log_faults::power_cuts, contains a FILTER
#   tools/run-tests.sh --ignored [FILTER...]   runs, as root, only the tests that need root, namespaces or other programs
#   tools/run-tests.sh --portable [FILTER...]  enables the feature `portable`, and skips the tests in tests/linux-only.txt
# WEFT_TEST_JOBS is the number of concurrent processes, and WEFT_TEST_SECONDS is the time limit of each process.
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh

JOBS=${WEFT_TEST_JOBS:-$(($(nproc) > 4 ? 12 : 3 * $(nproc)))}
LIMIT_SECONDS=${WEFT_TEST_SECONDS:-600}
# These slow tests start first, so that they do not delay the end of the run.
SLOW='machines::|rotation::|cut_off::|through_gateways::|chaos::|crashes::|^(sim|catalog) .integration'

selection=() runner=(env) features=() excluded=
case ${1:-} in
  -h | --help) usage ;;
  --ignored) selection=(--ignored) runner=(as_root) && shift ;;
  --portable) features=(--features weft/portable) excluded=$(sed '/^#/d; /^$/d' tests/linux-only.txt) && shift ;;
esac
filters=$(printf '%s\n' "$@")
work=$(mktemp -d)

# Kills the running tests. Ctrl-C does not reach them, because `timeout` puts each test in a separate process
# group.
clean_up() {
  local pids
  pids=$(cat "$work"/*.pid 2>/dev/null) || true
  # Follow up with SIGKILL, because a test that is PID 1 of a namespace ignores SIGTERM.
  [ -z "$pids" ] || "${runner[@]}" bash -c "kill ${pids//$'\n'/ }; sleep 1; kill -KILL -- -${pids//$'\n'/ -}" 2>/dev/null || true
  wait
  rm -rf "$work"
}
trap clean_up EXIT

# Builds the test binaries, and prints the package folder and the path of each.
build() {
  cargo test --locked --tests --no-run "${features[@]}" --quiet --message-format=json-render-diagnostics |
    sed -n 's|.*"manifest_path":"\([^"]*\)/Cargo.toml".*"profile":{[^}]*"test":true}.*"executable":"\([^"]*\)".*|\1\t\2|p'
}

without_excluded() {
  if [ -n "$excluded" ]; then grep -vF "$excluded" || true; else cat; fi
}

# selected_tests PROGRAM PREFIX
selected_tests() {
  "$1" --list --format=terse "${selection[@]}" | sed -n "s|^\(.*\): test\$|$2/\1|p" |
    { grep -F "$filters" || true; } | without_excluded | sed 's|.*/||'
}

# Reads the output of `build`, and prints a line for each process: name, folder, program and tests.
plan() {
  local folder program name prefix tests test
  while IFS=$'\t' read -r folder program; do
    name=${program##*/} name=${name%-*} prefix=${folder##*/}
    [ ! "$folder" -ef . ] || prefix=$name
    tests=$(selected_tests "$program" "$prefix")
    if [ "$name" = e2e ]; then
      for test in $tests; do printf '%s\t%s\t%s\t%s\n' "e2e/$test" "$folder" "$program" "$test"; done
    elif [ -n "$tests" ]; then
      printf '%s\t%s\t%s\t%s\n' "$prefix ($name)" "$folder" "$program" "${tests//$'\n'/ }"
    fi
  done
}

# run LOG NAME FOLDER PROGRAM TESTS runs tests as cargo does, in the folder of their package.
run() {
  local log=$1 name=$2 tests result=ok seconds user system TIMEFORMAT='%0R %0U %0S'
  read -ra tests <<<"$5"
  cd "$3"
  # shellcheck disable=SC2016  # for the inner shell
  local limited=(sh -c 'echo $$ >"$0"; exec timeout "$@"' "$log.pid" "$LIMIT_SECONDS")
  { time "${runner[@]}" "${limited[@]}" "$4" --test-threads=2 --exact "${selection[@]}" "${tests[@]}" >"$log" 2>&1; } 2>"$log.time" ||
    result=FAILED
  rm -f "$log.pid"
  read -r seconds user system < <(tail -n 1 "$log.time")
  [ "$seconds" -lt "$LIMIT_SECONDS" ] || echo "error: not finished within $LIMIT_SECONDS seconds" >>"$log"
  if [ $result = FAILED ]; then
    cat "$log"
  elif grep -q '^test result: ok. 0 passed' "$log"; then
    result=ignored
  fi
  printf '%-7s %4d s, CPU %3d s  %s\n' $result "$seconds" $((user + system)) "$name" | tee -a "$work/results"
}

# total RESULT prints the number of tests with this result, such as `passed`.
total() {
  local terms
  terms=$(sed -n "s/^test result:.* \([0-9]*\) $1;.*/+\1/p" "$work"/*.log)
  echo $((terms))
}

# Sorts the slow tests first, and the rest by the checksum of their name. This order is deterministic, and mixes
# CPU-bound tests with tests that mostly wait.
in_order() {
  local line name
  while IFS= read -r line; do
    name=${line%%$'\t'*}
    if [[ $name =~ $SLOW ]]; then printf '0\t%s\n' "$line"; else printf '%s\t%s\n' "$(cksum <<<"$name")" "$line"; fi
  done | sort -n | cut -f 2-
}

build >"$work/programs"
plan <"$work/programs" | in_order >"$work/plan"
[ -s "$work/plan" ] || die "no test has such a name"
started=0
while IFS=$'\t' read -r name folder program tests; do
  while [ "$(jobs -rp | wc -l)" -ge "$JOBS" ]; do wait -n || true; done
  started=$((started + 1))
  run "$work/$started.log" "$name" "$folder" "$program" "$tests" </dev/null &
done <"$work/plan"
wait

printf '\nThe slowest:\n'
sort -k 2,2nr "$work/results" | sed -n 1,10p
printf '\n%s passed, %s failed, %s skipped\n' "$(total passed)" "$(total failed)" "$(total ignored)"
! grep ^FAILED "$work/results" || exit 1
[ "$(wc -l <"$work/results")" = $started ] || die "not all of the $started processes have a result"
