#!/usr/bin/env bash
# Tests the packages on Debian 12 with systemd. Builds and lints the deb, installs it, upgrades it under mesh
# traffic, and removes and purges it. Needs root. The first run creates the Debian root file system (see
# tools/machines.sh).
#   tests/packages.sh target/debug
set -euo pipefail
cd "$(dirname "$0")/.."
. tools/lib.sh
. tools/machines.sh
[ $# = 1 ] || die "usage: tests/packages.sh BUILD-FOLDER"
trap machines_down EXIT
need_deb lintian:lintian rpm:rpm

packages=$MACHINES/packages
on() { machine one "$@"; }
# expect DESCRIPTION COMMAND... checks that the command succeeds.
expect() {
  local what=$1; shift
  "$@" >"$MACHINES/said" 2>&1 || die "$what: '$*' failed: $(tail -20 "$MACHINES/said")"
  echo "ok: $what"
}
# expect_text TEXT DESCRIPTION COMMAND... checks that the command prints exactly TEXT.
expect_text() {
  local text=$1 what=$2 said; shift 2
  said=$("$@" 2>&1) || true
  [ "$said" = "$text" ] || die "$what: expected '$text', '$*' printed '$said'"
  echo "ok: $what"
}

# guide N prints the Nth `sh machine` code block of the installation guide.
guide() {
  awk -v n="$1" '/^```/ { if (inside) inside = 0; else if (/^```sh machine/) inside = ++seen; next } inside == n' docs/src/how-to/install.md
}
# says PATTERN COMMAND... checks the command's output. It avoids `grep -q`, whose early exit could kill the
# command with SIGPIPE.
says() { "${@:2}" 2>&1 | grep -- "$1" >/dev/null; }

step "packages are made"
COMPRESS=no tools/package.sh "$1" "$packages/old"
QUICK=yes VERSION=99.0.0 tools/package.sh "$1" "$packages/new"
expect "lintian finds no error, and no warning without a reason" \
  lintian --allow-root --fail-on error,warning "$packages"/old/*.deb

step "installed"
machine_up one 10.77.0.11
cp -r "$packages" "$MACHINES/debian/packages"   # into the lower layer of the machine's overlay
on sh -c 'cp /packages/old/*.deb weft.deb'
expect "apt installs it, as the guide says" on bash -ec "$(guide 1)"
expect_text weft "the user is there" on id -un weft
expect_text "750 root weft" "weft reads its settings, others do not" on stat -c '%a %U %G' /etc/weft.d
expect_text "700 weft weft" "weft's state is weft's alone" on stat -c '%a %U %G' /var/lib/weft
expect_text inactive "it does not start by itself" on systemctl is-active weft
units=(weft.service weft-proxy.service weft-snapshot.service)
expect "systemd has nothing to say of the units" on sh -c 'cd /usr/lib/systemd/system && systemd-analyze verify weft*'
for unit in "${units[@]}"; do
  expect "$unit exposes 1.5 of 10 at most" on systemd-analyze security --offline=true --threshold=15 --no-pager "$unit"
done

step "a first server"
expect "it starts as the guide says" on bash -ec "$(guide 2)"
expect_text /usr/lib/systemd/system/weft.service "weft setup uses the package's unit" \
  on sh -c 'systemctl show --value -p FragmentPath weft | xargs realpath'
expect "and is a server" wait_for 30 says true on weft operator raft list-peers
expect "a snapshot of it can be restored" says 'weft-.*Z.snap' on bash -ec "$(guide 3)"

step "upgraded while a service is called through the mesh"
on sh -c 'cat >/etc/weft.d/services.hcl; mkdir site; head -c 100M /dev/urandom >site/large; echo hello >site/small' <<'END'
service {
  name = "db"
  port = 9090
  connect { sidecar_service {} }
}
service {
  name = "web"
  port = 8080
  connect { sidecar_service { proxy { upstreams = [{ destination_name = "db", local_bind_port = 5000 }] } } }
}
END
on python3 -m http.server 9090 --bind 127.0.0.1 --directory site >/dev/null 2>&1 &
expect "weft takes its services" on systemctl reload weft
expect "web reaches db" wait_for 30 on curl -sf -m 2 http://127.0.0.1:5000/small
agent=$(on systemctl show --value -p MainPID weft)
# Start one download that is read slowly until the upgrade has finished, and a loop of short calls.
slowly='until [ -e upgraded ]; do dd bs=10K count=1 iflag=fullblock status=none; sleep 0.1; done'
on bash -o pipefail -c "curl -sS http://127.0.0.1:5000/large | { $slowly; cat; } >fetched" &
long=$!
on sh -c 'while ! [ -e enough ]; do curl -sf -m 5 http://127.0.0.1:5000/small || echo failed; done' >"$MACHINES/calls" &
calls=$!
expect "the long call has begun" wait_for 30 on test -s fetched
expect "apt upgrades it" on sh -c 'apt-get install -y /packages/new/*.deb'
expect "weft runs after it" wait_for 30 on curl -sf http://127.0.0.1:8500/v1/health/service/db?passing
[ "$agent" != "$(on systemctl show --value -p MainPID weft)" ] || die "the agent was not restarted by the upgrade"
# Check that the download is still in progress. The socket buffers hold far less than the remaining 50 MB.
[ "$(on stat -c %s fetched)" -lt 50000000 ] || die "the long call was nearly over before the upgrade was: this test shows nothing"
on touch upgraded
expect "a call that was open ends well" wait $long
expect "and nothing of it is lost" on cmp site/large fetched
on touch enough
wait $calls
grep -q hello "$MACHINES/calls" || die "no call was made"
! grep -c failed "$MACHINES/calls" || die "calls failed during the upgrade"
echo "ok: $(wc -l <"$MACHINES/calls") calls meanwhile, none failed"

step "removed, and purged"
expect "apt removes it" on apt-get remove -y weft
expect_text "" "nothing of it runs" on pgrep -u weft
expect "its settings stay" on ls /etc/weft.d/server.hcl /etc/weft.d/00-defaults.hcl /var/lib/weft/node-id
expect "apt purges it, as the guide says, and snapshots stay" says 'weft-.*Z.snap' on bash -ec "$(guide 4)"
expect_text "" "nothing else is left" on sh -c 'ls -d /etc/weft* /var/lib/weft* /var/log/weft* /usr/lib/systemd/system/weft* 2>/dev/null'
