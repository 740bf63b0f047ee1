#!/usr/bin/env bash
# Migrates a real Consul cluster to weft, host by host and under traffic, on machines with systemd. Needs root.
#   tests/migrate/run.sh WEFT CONSUL
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/lib.sh
. tools/machines.sh
. tests/migrate/consul.sh
[ $# = 2 ] || die "usage: tests/migrate/run.sh WEFT CONSUL"

finish() {
  local status=$? name
  for name in c1 w1 h1 h2; do
    [ $status != 0 ] || break
    echo "--- $name"
    machine $name sh -c 'journalctl -n 30 -o cat -u consul -u weft -u bridge; tail -n 20 ./*.log /var/lib/weft-host/*.log' 2>/dev/null | cut -c-300 || true
  done
  machines_down
}
trap finish EXIT

# expect DESCRIPTION CODE PATTERN COMMAND... checks that the command exits with CODE and that its output matches
# PATTERN.
expect() {
  has "${@:2}" || die "$1: expected exit code $2 and '$3' from '${*:4}'; got $(cat "$MACHINES/output")"
  echo "ok: $1"
}
has() {
  local code=0
  "${@:3}" >"$MACHINES/output" 2>&1 || code=$?
  echo "(exit code $code)" >>"$MACHINES/output"
  [ $code = "$1" ] && grep -qE -- "$2" "$MACHINES/output"
}
soon() { wait_for 60 has "${@:2}" || true; expect "$@"; }

from=-from=10.77.0.11:8500
start_bridge() { machine w1 systemd-run --quiet --collect --unit=bridge --setenv=CONSUL_HTTP_TOKEN=$MASTER weft migrate bridge $from; }
dns() { machine "$1" dig +short -p 8600 @127.0.0.1 "$2"; }

# Waits until the client on each host has made a new call to the `api` instances on both hosts.
calls_cross() {
  local host other since
  since=$(date +%s.%N)
  for host in h1 h2; do
    for other in h1 h2; do
      # shellcheck disable=SC2016  # the fields are awk's
      wait_for 60 machine $host awk -v since="$since" -v other=$other '$1 > since && $3 == other { found = 1 } END { exit !found }' /root/calls ||
        die "$1: $host does not reach api on $other: $(machine $host tail -5 /root/calls)"
    done
  done
  echo "ok: $1"
}

# switch HOST NAME COMMAND... runs a command that replaces the host's agent. It records the interval in which
# calls from that host may fail, which ends when calls reach both instances again.
switch() {
  local begun
  begun=$(date +%s.%N)
  "${@:3}"
  calls_cross "$2: calls go from each host to each host"
  echo "$begun $(date +%s.%N) $2" | machine "$1" sh -c 'cat >>switches'
}
move() { machine "$1" env CONSUL_HTTP_TOKEN="$MOVE_TOKEN" weft migrate host "${@:2}"; }

step "Consul runs"
machines_root
install -m 755 "$1" "$MACHINES/debian/usr/bin/weft"
cp tests/migrate/traffic.py "$MACHINES/debian/opt/"
install_consul "$MACHINES/debian" "$(realpath "$2")"
machine_up c1 10.77.0.11
machine_up w1 10.77.0.12
machine_up h1 10.77.0.21
machine_up h2 10.77.0.22
start_consul_server
start_host h1 systemd
start_host h2 shell
admin c1 consul acl policy create -name=move -rules='agent_prefix "" { policy = "write" } node_prefix "" { policy = "write" }
  service_prefix "" { policy = "read" } session_prefix "" { policy = "read" } key_prefix "weft/migrate/" { policy = "read" }' >/dev/null
MOVE_TOKEN=$(secret -policy-name=move)
for host in h1 h2; do
  soon "Consul has healthy proxies for $host" 0 '^2$' eval "api $host GET '/health/connect/api?passing' | jq length"
done
for host in h1 h2; do
  wait_for 60 has 0 'call h' machine $host python3 /opt/traffic.py once
  machine $host systemd-run --quiet --unit=calls --property=StandardOutput=file:/root/calls python3 /opt/traffic.py call
done
calls_cross "Consul's proxies call each other"
expect "scan finds nothing missing" 0 'same +prepared queries: 1' admin c1 weft migrate scan

step "import"
configure_server w1
machine w1 systemd-run --quiet --unit=weft --uid=consul --property=Type=notify weft agent -config-dir=/etc/consul.d
wait_for 60 api w1 GET /connect/ca/roots
admin w1 consul snapshot save -http-addr=10.77.0.11:8500 whole.snap >/dev/null
machine w1 sh -c 'head -c -200 whole.snap >truncated.snap'
expect "a truncated archive is refused" 1 'nothing was changed' admin w1 weft migrate import truncated.snap
expect "and has changed nothing" 1 'No key exists' admin w1 weft kv get app/color
expect "an archive is imported" 0 'mesh CA' admin w1 weft migrate import whole.snap
expect "the import can be repeated, from the running cluster" 0 'services come with' admin w1 weft migrate import $from
cat "$MACHINES/output"
expect "a token has its secret" 0 '"ServiceName": ?"web"' eval "TOKEN=$WEB_TOKEN api w1 GET /acl/token/self"
expect "a host does not move without a bridge" 1 'no bridge runs' move h1

step "bridge"
start_bridge
soon "the bridge runs" 0 'Hosts left in Consul: 3' admin w1 weft migrate status
expect "a second bridge is refused" 6 'already running' admin w1 weft migrate bridge $from
admin c1 consul kv put app/color green >/dev/null
expect "weft has the keys of Consul" 0 green admin w1 weft kv get app/color
machine c1 sh -c "CONSUL_HTTP_TOKEN=$MASTER setsid consul lock app/leader sleep 1000 </dev/null >lock.log 2>&1 &"
soon "and its locks" 0 '"Session"' api w1 GET /kv/app/leader/.lock
machine c1 pkill -f '^consul lock'
machine w1 ip route add unreachable 10.77.0.11/32
machine w1 systemctl kill --signal=KILL bridge
wait_for 60 start_bridge
expect "without Consul the bridge does not start" 1 'does not run' admin w1 weft migrate status
machine w1 ip route delete unreachable 10.77.0.11/32
wait_for 60 start_bridge
soon "a killed bridge can be started again" 0 'The bridge runs' admin w1 weft migrate status
machine w1 ip route add unreachable 10.77.0.11/32
soon "a bridge reports that it has lost Consul" 1 'the existing copies are kept' admin w1 weft migrate status
expect "and the copies stay" 0 '^2$' eval "api w1 GET '/health/connect/api?passing' | jq length"
machine w1 ip route delete unreachable 10.77.0.11/32
soon "and it recovers" 0 'The bridge runs' admin w1 weft migrate status
soon "a dry run shows the command" 0 'weft agent -config-dir=/etc/consul.d/ ' move h1 -dry-run
expect "a server does not move before the clients" 1 'still needs it' admin c1 weft migrate host
expect "a setting that weft refuses stops nothing" 78 'nothing was changed' move h1 -hcl='segment = "a"'

step "hosts"
consul_data() { machine h1 sh -c 'find /opt/consul -type f | sort | xargs sha256sum'; }
switch h1 "to weft, with systemd" expect "h1 moves" 0 'h1 runs weft; its 4 services' move h1
before=$(consul_data)
expect "status shows it" 0 'h1 +weft +client +alive +4' admin w1 weft migrate status
soon "a check from the API has kept its status" 0 '^passing$' eval "api h1 GET /agent/checks | jq -r .job.Status"
expect "a service without an agent resolves" 0 10.77.0.99 dns h1 db.service.consul
api c1 GET /connect/ca/roots | jq -r '.Roots[0].RootCert' | write h1 mesh-root.pem
soon "HTTPS has a certificate of Consul's mesh CA" 0 10.77.0.12 machine h1 curl -sS --cacert mesh-root.pem https://localhost:8501/v1/status/leader
admin c1 consul intention create -deny other api >/dev/null
soon "an intention follows" 0 '"SourceName": ?"other"' api h1 GET '/connect/intentions/match?by=destination&name=api'
[ "$(consul_data)" = "$before" ] || die "weft has written into Consul's data directory"
switch h1 "back to Consul" expect "h1 goes back" 0 'h1 runs Consul again' move h1 -undo
soon "status shows it" 0 'h1 +consul +client +alive +4' admin w1 weft migrate status

interrupt_and_repeat() {
  move h1 >/dev/null 2>&1 &
  wait_for 60 eval '! machine h1 pgrep -f "^/usr/bin/consul agent"'
  machine h1 pkill -KILL -f '^weft migrate host'
  wait $! || true
  expect "an interrupted switch is repeated" 0 'h1 runs weft' move h1
}
switch h1 "to weft, interrupted" interrupt_and_repeat
switch h2 "to weft, without systemd" expect "h2 moves" 0 'starts Consul at boot' move h2

step "the end"
expect "the move does not end while the bridge runs" 6 'still runs' admin w1 weft migrate bridge -finish
machine w1 systemctl stop bridge
expect "the move ends" 0 'The migration is finished' admin w1 weft migrate bridge -finish
expect "Consul's server moves" 0 'c1 runs weft' admin c1 weft migrate host -join=10.77.0.12
soon "and is a server of weft" 0 '^c1 ' admin w1 weft operator raft list-peers
calls_cross "calls work without Consul"
for host in h1 h2; do
  machine $host systemctl stop calls
  machine $host python3 /opt/traffic.py judge calls switches || die "the client on $host saw failures"
done
admin w1 weft intention delete web api >/dev/null
soon "intentions are enforced" 0 'call failed (empty|.*Connection reset by peer)' machine h1 python3 /opt/traffic.py once
