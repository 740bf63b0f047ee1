#!/usr/bin/env bash
# Tests how tools/test.sh records and resumes the long tier. The real runner runs stub stages in temporary
# repositories.
#   tests/runner.sh [CASE...]
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh

SOURCE=$PWD
WORK=$(mktemp -d)
trap 'rm -rf "$WORK"' EXIT
# The caller's settings and git configuration must not reach the runner under test.
unset "${!WEFT_@}" "${!GIT_@}" CARGO_TARGET_DIR
export GIT_CONFIG_NOSYSTEM=1 HOME=$WORK XDG_CONFIG_HOME=$WORK
export GIT_{AUTHOR,COMMITTER}_NAME=test GIT_{AUTHOR,COMMITTER}_EMAIL=test@example.com

ALL="first install package second third"

# Creates a repository and changes into it. Its stub stages log their names in $STATE, and run the hooks that a
# test case has written there.
create_repository() {
  export STATE=$WORK/$1/state
  mkdir -p "$STATE" "$WORK/$1/repository/tools"
  cd "$WORK/$1/repository"
  cp "$SOURCE"/tools/{test,lib,stage-record}.sh tools
  cat >tools/stages.sh <<'END'
DEFAULT=(unit) LINT=(format) IDLE=() ALONE=(first) OTHERS=(third) SYSTEM=(first third)
LONG_ALONE=(first install package) LONG_OTHERS=(second third) LONG=("${LONG_ALONE[@]}" "${LONG_OTHERS[@]}")
SCALE=${WEFT_LONG_SCALE:-1} TARGET=$PWD/target
declare -A PRODUCTS=([install]=program [package]=packages) CONSUMERS=([install]="package second" [package]=third)

hook() { [ ! -e "$STATE/$1" ] || . "$STATE/$1"; }
stand_in() { echo "$1" >>"$STATE/ran"; hook "$1.hook"; }
install_for() { echo "$1" >>"$STATE/installed"; hook "$1.install-hook"; }
for name in build programs unit format first second third; do eval "stage_$name() { stand_in $name; }"; done
stage_install() { mkdir -p target; git rev-parse HEAD >target/program; stand_in install; }
stage_package() { mkdir -p target/packages; cp target/program target/packages; stand_in package; }
journey_first() { stand_in journey; }
# The system tier must not need root, wait or lower its priority here.
id() { echo 0; }
sleep() { :; }
chrt() { :; }
END
  echo target >.gitignore
  echo 1 >source
  git init --quiet
  git add .
  git commit --quiet --message=first
  mkfifo "$STATE/started" "$STATE/release"
  exec 3<>"$STATE/started" 4<>"$STATE/release"
}

# hook STAGE COMMANDS
hook() { echo "$2" >"$STATE/$1.hook"; }
remove_hooks() { rm -f "$STATE"/*hook; }
commit_change() { echo change >>source && git commit --quiet --all --message=change; }

fail() {
  cat "$STATE"/output* >&2 || true
  die "$*"
}

# same_words DESCRIPTION ACTUAL EXPECTED compares two lists in any order, because stages run concurrently.
same_words() {
  [ "$(xargs -n 1 <<<"$2" | sort)" = "$(xargs -n 1 <<<"$3" | sort)" ] || fail "$1: got '$(xargs <<<"$2")', expected '$3'"
}

# expect_run CODE STAGES ARGUMENT... runs the runner, and checks its exit code and which stages ran. Build stages
# are ignored.
expect_run() {
  local code=0
  : >"$STATE/ran" 2>"$STATE/installed"
  tools/test.sh "${@:3}" >"$STATE/output" 2>&1 </dev/null || code=$?
  [ $code = "$1" ] || fail "test.sh ${*:3}: exit code $code, expected $1"
  same_words "stages of test.sh ${*:3}" "$(grep -vxE 'build|programs' "$STATE/ran")" "$2"
}

expect_output() { grep -qE -- "$1" "$STATE/output" || fail "no line of the output matches: $1"; }

expect_remaining() {
  if [ "$1" = none ]; then expect_run 0 "" long --status; else expect_run 1 "" long --status; fi
  expect_output "^remaining \([0-9]+\): $1\$"
}

# start_until STAGE starts the long tier in a process group of its own, as a terminal does, and returns while this stage runs.
# The stage exits with 0 on SIGINT, like a program that shuts down gracefully.
start_until() {
  hook "$1" "bash -c 'trap \"exit 0\" INT; echo >&3; read -rt 60 <&4'"
  set -m
  WEFT_STAGES_AT_ONCE=1 tools/test.sh long >"$STATE/output-background" 2>&1 </dev/null &
  set +m
  runner=$!
  trap 'kill -- "-$runner" 2>/dev/null || true' EXIT
  read -rt 60 <&3 || fail "the stage $1 has not started"
  remove_hooks
}

# stop_with SIGNAL signals the runner's process group, and waits until all stages have exited and the lock is
# released.
stop_with() {
  kill "-$1" -- "-$runner"
  ! wait "$runner" 2>/dev/null || fail "the runner has exited with 0 after SIG$1"
  flock --timeout 60 .git/weft-results true || fail "the lock is still held after SIG$1"
}

case_passed_stages_are_skipped() {
  expect_remaining "$ALL"
  expect_run 0 "$ALL" long
  [ -z "$(git status --porcelain)" ] || fail "the record has changed the working tree"
  rm -r target
  expect_run 0 "" long
  [[ ! -s $STATE/ran && ! -s $STATE/installed ]] || fail "a complete run has built or installed again"
  expect_remaining none
  expect_run 1 "" long --unknown
  expect_run 0 "$ALL" long --fresh
  commit_change
  expect_remaining "$ALL"
  git checkout --quiet HEAD~
  expect_remaining none
}

case_failed_stages_remain() {
  hook first false
  echo 'die "no such tool"' >"$STATE/second.install-hook"
  expect_run 1 "first install package third" long
  expect_output '^remaining \(2\): first second$'
  expect_output '^  first: FAILED$'
  expect_output '^  second: not run: no such tool$'
  remove_hooks
  expect_run 0 "first second" long
  same_words installations "$(cat "$STATE/installed")" "first second"
  expect_output '^passed \(3\): install package third$'
  expect_output '^third .* passed earlier$'
  expect_output '^remaining \(0\): none$'
}

case_interrupted_run_resumes() {
  start_until install
  stop_with INT
  grep -qx 'remaining (4): install package second third' "$STATE/output-background" || fail "Ctrl-C has not printed the record"
  start_until package
  stop_with KILL
  expect_remaining "package second third"
  start_until third
  stop_with TERM
  expect_run 0 third long
}

case_second_long_run_is_refused() {
  start_until package
  expect_run 1 "" long --fresh
  expect_output 'already running'
  expect_remaining "package second third"
  expect_run 0 second second
  echo >&4
  wait "$runner" || fail "the first run has failed"
  expect_remaining none
}

case_daemon_does_not_keep_the_lock() {
  hook first '(read -rt 60 <&4) >/dev/null 2>&1 &'
  expect_run 0 "$ALL" long
  expect_run 0 "" long
  echo >&4
}

case_uncommitted_changes_disable_the_record() {
  expect_run 0 first first
  echo change >>source
  expect_run 0 "$ALL" long
  expect_output 'uncommitted changes'
  expect_run 1 "" long --status
  git checkout --quiet source
  touch untracked
  expect_run 0 install install
  rm untracked
  expect_remaining "install package second third"
  rm -rf .git
  expect_run 0 first first
  expect_output 'not a git checkout'
}

case_commit_during_a_run_is_not_credited() {
  hook package 'git commit --quiet --allow-empty --message=second'
  expect_run 1 "$ALL" long
  expect_output 'result of package is not recorded'
  expect_remaining "$ALL"
  git checkout --quiet HEAD~
  expect_remaining "package second third"
}

case_reverted_change_is_not_credited() {
  # Backdate the file, because file timestamps may be too coarse to reveal a change within this test.
  touch --date=yesterday source
  hook first 'echo change >>source; git checkout --quiet source'
  expect_run 0 first first
  expect_remaining "$ALL"
}

case_new_file_during_a_run_is_named() {
  hook first 'touch leftover'
  expect_run 0 first first
  expect_output '^\?\? leftover$'
  rm leftover
  expect_remaining "$ALL"
}

case_settings_have_separate_records() {
  expect_run 0 first first
  WEFT_LONG_SCALE=10 expect_remaining "$ALL"
  WEFT_LONG_SCALE=1 WEFT_STAGES_AT_ONCE=1 expect_remaining "install package second third"
  WEFT_SEED=7 expect_run 0 install install
  WEFT_SEED=7 expect_remaining "first package second third"
  WEFT_SEED=8 expect_remaining "$ALL"
}

case_missing_or_stale_products_are_rebuilt() {
  hook third false
  expect_run 1 "$ALL" long
  rm target/program
  expect_remaining third
  rm -r target
  expect_run 1 "install package third" long
  commit_change
  expect_run 0 "install package" install package
  git checkout --quiet HEAD~
  remove_hooks
  expect_run 0 third third
  expect_output 'result of third is not recorded: the products of the stage package'
  expect_run 0 "install package third" long
  [ "$(cat target/packages/program)" = "$(git rev-parse HEAD)" ] || fail "the product is that of another commit"
}

case_consumers_need_their_producer() {
  hook install false
  expect_run 1 "first install" long
  expect_output '^third .* not run: the stage package has not passed$'
  hook install 'rm target/program'
  expect_run 0 install install
  expect_output 'result of install is not recorded: a product is missing'
  remove_hooks
  hook second 'echo other >target/program'
  expect_run 0 "install second" install second
  expect_remaining "install package second third"
}

case_named_stages_are_recorded_but_never_skipped() {
  expect_run 0 "first install" first install
  expect_remaining "package second third"
  hook first false
  echo false >"$STATE/install.install-hook"
  expect_run 1 first first install
  expect_remaining "first package second third"
}

case_other_tiers_ignore_the_record() {
  expect_run 0 "journey third" system
  expect_run 0 unit
  expect_run 0 format lint
  [ ! -e .git/weft-results ] || fail "another tier has written a record"
  expect_run 0 "$ALL" long
  expect_run 0 "journey third" system
}

# Checks that tools/stages.sh declares every stage that uses the installed binary. An undeclared stage could be
# recorded as passed after testing the binary of another commit.
case_real_declarations_are_complete() {
  local stage producer
  cd "$SOURCE"
  . tools/stages.sh
  . tools/stage-record.sh
  for stage in "${LONG[@]}"; do
    [[ $stage != install && $(declare -f "stage_$stage") =~ INSTALLED|long_test ]] || continue
    grep -qx install <<<"$(producers_of "$stage")" || die "add $stage to CONSUMERS[install] in tools/stages.sh"
  done
  for producer in "${!CONSUMERS[@]}"; do
    [[ -n ${PRODUCTS[$producer]:-} && " ${LONG_ALONE[*]} " = *" $producer "* ]] || die "$producer must be in PRODUCTS and LONG_ALONE"
    for stage in ${CONSUMERS[$producer]}; do
      [[ " ${LONG[*]} " = *" $producer"?(" "*)" $stage "* ]] || die "$stage must follow its producer $producer in LONG"
    done
  done
}

# Re-execute with the default SIGINT action. A background job starts with SIGINT ignored, and a shell cannot undo
# that.
if [ -n "$(trap -p INT)" ]; then
  rm -r "$WORK"
  exec env --default-signal=INT tests/runner.sh "$@"
fi
cases=("$@")
[ $# -gt 0 ] || mapfile -t cases < <(compgen -A function case_ | cut -c 6-)
for name in "${cases[@]}"; do
  (create_repository "$name"; "case_$name")
  echo "ok    $name"
done
