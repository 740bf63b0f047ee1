#!/usr/bin/env bash
# Runs the tutorial and the commands of README.md on simulated machines (Linux namespaces) and checks the results. Needs root.
#   ./local.sh BUILD-FOLDER                        a folder with a built weft, such as ../../target/debug
#   ./local.sh BUILD-FOLDER COMMAND...             runs a command before the machines are removed, for example `bash`
#   ./local.sh --empty BUILD-FOLDER [COMMAND...]   only boots the tutorial's seven machines, and runs the command; default: bash
set -euo pipefail
empty=false
[ "${1:-}" != --empty ] || { empty=true; shift; }
[ $# -ge 1 ] && [ -x "$1/weft" ] || { sed -n '2,5s/^# //p' "$0" >&2; exit 2; }
[ "$(id -u)" = 0 ] || { echo "error: this script needs root; run it with sudo" >&2; exit 2; }
build=$(realpath "$1"); shift
cd "$(dirname "$0")/../.."
tree=$PWD
. tools/lib.sh
MACHINES_REBOOT=yes
. tools/machines.sh
trap machines_down EXIT

step "seven machines boot"
machines_root
install -m 755 "$build/weft" "$MACHINES/debian/usr/local/bin/weft"
install -D -m 644 -t "$MACHINES/debian/srv/shop" examples/vm-cluster/shop/*
for machine in s1=10.0.0.11 s2=10.0.0.12 s3=10.0.0.13 vm1=10.0.0.21 vm2=10.0.0.22 vm3=10.0.0.23 vm4=10.0.0.24; do
  machine_up "${machine%=*}" "${machine#*=}"
done
machines_workstation 10.0.0.2 "$MACHINES/debian/usr/local/bin"
here=$MACHINES/tree/examples/vm-cluster
mkdir -p "$here"
cd "$here"

if $empty; then
  echo "The machines are up. To run a command from another terminal, as root: $MACHINES/workstation COMMAND..."
  "$MACHINES/workstation" "${@:-bash}"
  exit
fi

"$MACHINES/workstation" "$tree/tests/vm-cluster.sh"
PATH=$MACHINES/bin:$PATH
cp -r "$tree"/examples/vm-cluster/. .
ln -s "$tree/deploy" "$MACHINES/tree/deploy"

step "the package, and three machines without weft"
QUICK=yes "$tree/tools/package.sh" "$build" "$MACHINES/packages"
cp "$MACHINES"/packages/*.deb weft.deb
for machine in vm5=10.0.0.25 vm6=10.0.0.26 west=10.0.0.31; do
  machine_up "${machine%=*}" "${machine#*=}"
  machine "${machine%=*}" rm /usr/local/bin/weft
done

step "the other cluster"
"$build/weft" init -directory=west -datacenter=west -install-directory=/etc/weft.d -token-sink-file=west.token -server=w1=10.0.0.31 >/dev/null
./install.sh 10.0.0.31 weft.deb west/w1
ssh 10.0.0.31 'cat >first.token' <west.token

step "the commands of README.md"
# Run the blocks as one script with errexit; joining them with `&&` would hide failures.
{ echo 'set -euo pipefail; PS4="\$ "; set -x'; sed -n '/^```sh$/,/^```$/{/^```/!p}' README.md; } >steps.sh
"$MACHINES/workstation" bash steps.sh

step "the results"
says() { grep -q -- "$1" <<<"$("${@:2}" 2>&1)"; }
# expect TEXT COMMAND...: waits until the command prints the text.
expect() {
  wait_for 30 says "$@" || die "'${*:2}' does not print '$1' but: $("${@:2}" 2>&1 | tail -20)"
  echo "ok: ${*:2} | $1"
}
weft="CONSUL_HTTP_TOKEN=$(cat first.token) weft"
expect 'at port 8002' "$MACHINES/workstation" curl -s --cacert mesh-ca.pem --resolve shop.example:8443:10.0.0.24 'https://shop.example:8443/?[1-20]'
expect '^/usr/lib/systemd/system/weft.service$' ssh 10.0.0.25 'realpath $(systemctl show --value -p FragmentPath weft)'
expect 'requests to app go to v2' ssh 10.0.0.11 "$weft canary status app"
ssh 10.0.0.31 'cat >report.hcl; weft services register -token-file=first.token report.hcl' <<'END'
service {
  name = "report"
  port = 9000
  connect { sidecar_service { proxy { upstreams = [{ destination_name = "app", destination_peer = "shop", local_bind_port = 5000 }] } } }
}
END
expect '^visit' ssh 10.0.0.31 curl -s http://127.0.0.1:5000/
expect 'refused' ssh 10.0.0.23 redis-cli -h 10.0.0.21 ping
expect 'vm3 .*alive' ssh 10.0.0.13 "$weft members"
expect 's3 .*true' ssh 10.0.0.11 "$weft operator raft list-peers"
[ "$(ssh 10.0.0.13 "$weft members -status=alive" | grep -c ':8301')" = 8 ] || die "not all eight are alive"
expect 'weft-.*Z.snap' ssh 10.0.0.12 'systemctl start weft-snapshot && ls /var/backups/weft'
# Query the three resolvers that README.md configures, in the same way as programs on the machines.
expect '^10.0.0.21$' ssh 10.0.0.21 dig +short @127.0.0.1 redis.service.consul
expect '^10.0.0.21$' ssh 10.0.0.22 dig +short @127.0.0.1 redis.service.consul
expect '6379 vm1.node.dc1.weft' ssh 10.0.0.22 dig +short @127.0.0.1 redis.service.weft SRV
expect '10.0.0.21' ssh 10.0.0.23 resolvectl query redis.service.consul
for machine in 11 21 25; do
  report=$(ssh 10.0.0.$machine "$weft check" || true)
  grep -q ' checks' <<<"$report" && ! grep -E 'agent\.secrets|dns\.resolver' <<<"$report" || die "the tutorial leaves a warning: $report"
done

expect '^{}$' ssh 10.0.0.21 "systemctl stop shop-redis; curl -s -H 'X-Consul-Token: $(cat first.token)' 127.0.0.1:8500/v1/agent/services"

step "a machine that joins with cloud-init"
ssh 10.0.0.26 'mkdir -p /var/lib/cloud/seed/nocloud; cat >/var/lib/cloud/seed/nocloud/user-data' <vm6.yaml
# Run the same stages as Debian's cloud-init units at the first boot.
ssh 10.0.0.26 'set -e; rm /etc/cloud/cloud-init.disabled
  echo "instance-id: vm6" >/var/lib/cloud/seed/nocloud/meta-data
  echo "{ datasource_list: [NoCloud], network: { config: disabled }, locale: false, ssh_genkeytypes: [] }" >/etc/cloud/cloud.cfg.d/99-here.cfg
  cloud-init schema --config-file /var/lib/cloud/seed/nocloud/user-data
  for stage in "init --local" init "modules --mode=config" "modules --mode=final"; do cloud-init $stage; done' >vm6.log 2>&1 ||
  die "cloud-init: $(tail -30 vm6.log)"
expect 'vm6 .*alive' ssh 10.0.0.11 "$weft members"
expect 'weft sealed' ssh 10.0.0.26 head -1 /var/lib/weft/identity/agent-key.pem

step "all of it works"
[ $# = 0 ] || "$MACHINES/workstation" "$@"
