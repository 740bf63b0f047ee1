#!/usr/bin/env bash
# Runs failure scenarios against the demo shop of docker-compose.yml. Each scenario prints its steps, places
# orders, and fails if the shop does not behave as expected.
#   ./demo.sh deny            deny calls from the API to payments, then allow them again
#   ./demo.sh kill-leader     kill the Raft leader
#   ./demo.sh servers-down    stop all servers for a while
#   ./demo.sh rotate-ca       rotate the root certificate of the mesh
#   ./demo.sh lose-node       kill one of the two payments containers
#   ./demo.sh lose-home       kill both, and fail over to a second cluster (docker compose --profile peers up)
#   ./demo.sh all             run all scenarios in sequence
set -euo pipefail
cd "$(dirname "$0")"

SHOP=${SHOP:-http://127.0.0.1:8080}
API=${API:-http://127.0.0.1:8500}
orders=$(mktemp)
shopper=
undo=   # command that restores the shop if this script exits early
trap 'closed; rm -f "$orders"; [ -z "$undo" ] || { say "putting the shop in order"; $undo; }' EXIT

say() { printf '\n==> %s\n' "$*"; }
well() { printf '    ok: %s\n' "$*"; }
die() { printf '    FAILED: %s\n' "$*" >&2; exit 1; }

# Runs the Compose plugin, or falls back to the standalone docker-compose.
compose() {
  if docker compose version >/dev/null 2>&1; then docker compose "$@"; else docker-compose "$@"; fi
}
quietly() { compose "$@" >/dev/null 2>&1 || die "docker compose $*"; }
weft() { compose exec -T agent /weft "$@"; }
# Places an order, and prints the HTTP status and the response body on one line.
order() {
  local answer
  answer=$(curl -s -m 15 -w ' %{http_code}' "$SHOP/order") || true
  echo "${answer##* } ${answer% *}" | tr -d '\n'
  echo
}

# until_true SECONDS COMMAND... retries the command until it succeeds or the time is up. On success, it sets $took
# to the elapsed seconds.
until_true() {
  local start=$SECONDS patience=$1; shift
  until "$@"; do
    [ $((SECONDS - start)) -lt "$patience" ] || return 1
    sleep 0.2
  done
  took=$((SECONDS - start))
}

# Places orders continuously in the background until `closed` is called.
open() {
  : >"$orders"
  while :; do order >>"$orders"; sleep 0.05; done &
  shopper=$!
}
closed() {
  [ -z "$shopper" ] || { kill "$shopper"; wait "$shopper" || true; } 2>/dev/null
  shopper=
}
failed() { grep -vc '^200 ' "$orders" || true; }
failures() { grep -v '^200 ' "$orders" | tail -n 3; }
has_orders() { [ "$(wc -l <"$orders")" -gt 20 ]; }
none_failed() {
  until_true 20 has_orders || die "hardly an order came in"
  closed
  [ "$(failed)" = 0 ] || die "$(failed) of $(wc -l <"$orders") orders failed: $(failures)"
  well "$(wc -l <"$orders") orders came in meanwhile, none failed"
}

is_answered() { [[ $(order) = "$1 "* ]]; }
leader() { curl -sf -m 5 "$API/v1/status/leader" | grep -o '[0-9][0-9.]*:' | tr -d :; }
leads_another() { local now; now=$(leader) && [ "$now" != "$1" ]; }
root() { curl -sf -m 5 "$API/v1/connect/ca/roots" | grep -o '"ActiveRootID": *"[^"]*"'; }
has_new_root() { local now; now=$(root) && [ "$now" != "$1" ]; }
is_written() { curl -s -m 5 -X PUT -d "$1" "$API/v1/kv/demo" | grep -q true; }
servers_are_well() { curl -s -m 5 "$API/v1/operator/autopilot/health" | grep -q '"FailureTolerance": *1'; }
payments() { curl -s -m 5 "$API/v1/health/service/payments?passing" | grep -o '"version": *"v[12]"' | sort -u | wc -l; }
takers_are() { [ "$(payments)" = "$1" ]; }
has_peer() { curl -s -m 5 "$API/v1/health/service/payments?peer=away&passing" | grep -q PeerName; }
# is_paid_by PATTERN places an order, and succeeds if the payments version that handled it matches the glob PATTERN.
is_paid_by() { [[ $(order) = 200*\"version\":\"$1\"* ]]; }

deny() {
  say "the API may not ask for payments any more"
  undo="weft intention create -replace api payments"
  weft intention create -deny -replace api payments
  until_true 10 is_answered 502 || die "orders go on after 10 s"
  well "orders are refused: $(curl -s "$SHOP/order" | grep -o '"payments":{[^}]*}')"
  say "and now it may"
  weft intention create -replace api payments
  until_true 10 is_answered 200 || die "orders are refused after 10 s"
  undo=
  well "orders go through again"
}

kill_leader() {
  local old name
  old=$(leader) || die "no server leads"
  name=server-${old##*.1}
  say "$name leads; it is killed"
  open
  undo="quietly start $name"
  quietly kill "$name"
  until_true 20 leads_another "$old" || die "no server leads after 20 s"
  well "$(leader) leads after $took s"
  until_true 5 is_written "after $name" || die "the key-value store takes no writes"
  well "the key-value store takes writes"
  say "$name comes back"
  quietly start "$name"
  undo=
  until_true 60 servers_are_well || die "$name has not caught up after 60 s"
  none_failed
}

servers_down() {
  say "all three servers are stopped"
  open
  undo="quietly start server-1 server-2 server-3"
  quietly stop server-1 server-2 server-3
  sleep 10
  curl -sf -m 5 "$API/v1/health/service/payments?cached" | grep -q payments || die "the agent does not know the services any more"
  well "the agents answer from what they know"
  say "they come back"
  quietly start server-1 server-2 server-3
  undo=
  until_true 60 leads_another none || die "no server leads after 60 s"
  until_true 60 is_written "after all" || die "the key-value store takes no writes"
  until_true 60 servers_are_well || die "a server has not caught up after 60 s"
  none_failed
}

rotate_ca() {
  local old
  old=$(root) || die "the agent does not name the mesh's root"
  say "the mesh gets a new root"
  open
  weft ca rotate || die "weft ca rotate"
  has_new_root "$old" || die "the agent does not name a new root"
  sleep 5
  none_failed
}

lose_node() {
  say "the container of payments v1 is killed"
  open
  undo="quietly start payments-v1"
  quietly kill payments-v1
  until_true 30 takers_are 1 || die "its payments still count as well after 30 s"
  well "the catalog knows after $took s"
  sleep 10
  none_failed
  say "it comes back"
  quietly start payments-v1
  undo=
  until_true 60 takers_are 2 || die "its payments are not well after 60 s"
  well "both take payments after $took s"
}

lose_home() {
  has_peer || die "there is no second cluster: docker compose --profile peers up -d"
  say "all payments of the shop are lost"
  open
  undo="quietly start payments-v1 payments-v2"
  quietly kill payments-v1 payments-v2
  until_true 20 is_paid_by away || die "the second cluster takes no payments after 20 s: $(order)"
  well "the second cluster takes payments after $took s"
  until_true 30 takers_are 0 || die "payments of the shop still count as well after 30 s"
  sleep 3
  say "they come back"
  quietly start payments-v1 payments-v2
  undo=
  until_true 60 is_paid_by "v[12]" || die "the second cluster still takes the payments after 60 s"
  well "the shop takes payments again after $took s"
  none_failed
  well "the second cluster took $(grep -c '"version":"away"' "$orders") of them"
}

case ${1:-} in
  deny) deny ;;
  kill-leader) kill_leader ;;
  servers-down) servers_down ;;
  rotate-ca) rotate_ca ;;
  lose-node) lose_node ;;
  lose-home) lose_home ;;
  all) deny; kill_leader; servers_down; rotate_ca; lose_node; ! has_peer || lose_home ;;
  *) sed -n '2,/^set/p' "$0" | sed -n 's/^# \{0,1\}//p' >&2; exit 2 ;;
esac
say "the shop is open as before"
