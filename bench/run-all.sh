#!/usr/bin/env bash
# Runs the weft-bench and weft-sim commands of RESULTS.md in sequence.
#   bench/run-all.sh PROGRAMS OUT [STEP...]
# PROGRAMS is a folder with weft, weft-bench, weft-sim and examples/pair, such as target/dist. OUT must be on a
# real disk. Each step writes its table to OUT/STEP.md and its progress to OUT/STEP.log. A failed step does not
# stop the others.
set -euo pipefail
# shellcheck source=../tools/lib.sh
. "$(dirname "$0")/../tools/lib.sh"

# The name of each step, and its command.
STEPS='fleet bench fleet --rounds 1
fleet-200 bench fleet --rounds 1 --agents 200 --peers=
fleet-200-mesh bench fleet --rounds 1 --agents 200 --mesh
change bench change --rounds 1
servers bench idle kv get health dns register --rounds 2 --seconds 2
agents bench agent production --rounds 2 --seconds 2 --peers consul
specialists bench specialists --rounds 2 --seconds 2
memory bench idle agent mesh gateway --rows idle,rss --rounds 1 --beside envoy,haproxy --variants=
failover bench start restart failover --rounds 1 --peers consul
keys bench keys --rounds 2 --seconds 2 --peers etcd
watch bench watch --rounds 1 --seconds 2 --peers=
scale bench scale --rounds 1 --seconds 1
members bench members streams --rounds 1
mesh bench mesh --rounds 1 --seconds 2 --beside envoy,haproxy --variants=
delay bench delay --rounds 1
gateway bench gateway --rounds 1 --seconds 2 --beside envoy
membership sim --agents 1000 --seed 1 --samples 20 --minutes 2'

bench() { "$programs/weft-bench" "$@" --weft "$programs/weft" --data "$out/data" --no-save; }
sim() { "$programs/weft-sim" "$@"; }

names=()
declare -A commands
while read -r name line; do
  names+=("$name")
  commands[$name]=$line
done <<<"$STEPS"

[ $# -ge 2 ] || die "usage: bench/run-all.sh PROGRAMS OUT [STEP...]; the steps are: ${names[*]}"
programs=$(realpath -e "$1") out=$(realpath -m "$2")
shift 2
[ $# -gt 0 ] || set -- "${names[@]}"
for name; do
  [ -n "${commands[$name]:-}" ] || die "unknown step '$name'; the steps are: ${names[*]}"
done
for program in weft weft-bench weft-sim examples/pair; do
  [ -x "$programs/$program" ] || die "$programs/$program is missing: bench/README.md says how to build it"
done
ulimit -n 20000
mkdir -p "$out"

failed=()
for name; do
  step "$name"
  read -ra words <<<"${commands[$name]}"
  "${words[@]}" >"$out/$name.md" 2>"$out/$name.log" || failed+=("$name")
done
step "the results are in $out"
[ ${#failed[@]} -eq 0 ] || die "these steps failed, see their logs: ${failed[*]}"
