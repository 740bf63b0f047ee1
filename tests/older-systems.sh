#!/usr/bin/env bash
# Tests a release on systems that are older or smaller than the build machine. Needs root.
#   tests/older-systems.sh RELEASE-FOLDER [SCENARIO...]     the folder that tools/release.sh has written; default: all scenarios
# Scenarios:
#   empty-root       the static programs in a root without any other file
#   container-root   the same with /proc and /dev, as in a container image that is built from scratch
#   debian-11        the deb on Debian 11 with systemd 247
#   systemd-239      the same, with the units reduced to the directives and system calls that systemd 239 (RHEL 8) supports
set -euo pipefail
release=${1:+$(realpath -m "$1")}
cd "$(dirname "$0")/.."
. tools/lib.sh
[ -d "$release" ] || die "usage: tests/older-systems.sh RELEASE-FOLDER [SCENARIO...]"
MACHINES_SUITE=bullseye
. tools/machines.sh
trap machines_down EXIT

main() {
  local scenarios=("$@") architecture
  [ $# -gt 0 ] || scenarios=(empty-root container-root debian-11 systemd-239)
  need_deb ip:iproute2 unshare:util-linux pgrep:procps python3:python3
  architecture=$(dpkg --print-architecture)
  programs=$MACHINES/programs
  mkdir "$programs"
  tar -C "$programs" --strip-components=1 -xf "$release"/weft-[0-9]*-linux-"$architecture".tar.gz
  deb=$(ls "$release"/weft_*_"$architecture".deb)
  for scenario in "${scenarios[@]}"; do
    [ "$(type -t "test_${scenario//-/_}")" = function ] || die "unknown scenario $scenario"
    step "$scenario"
    "test_${scenario//-/_}"
  done
}

# Runs a command on the scenario's machine, prefixed with the array `prefix`.
on() { machine "$scenario" "${prefix[@]}" "$@"; }

# expect DESCRIPTION COMMAND...
expect() {
  if ! "${@:2}" >"$MACHINES/output" 2>&1; then
    print_logs >&2 || true
    die "$scenario: $1: '${*:2}' failed: $(tail -n 20 "$MACHINES/output")"
  fi
  echo "ok: $1"
}

print_logs() {
  case $scenario in
    *-root) tail -n 30 "$MACHINES/$scenario.log" ;;
    *) on journalctl --no-pager --lines=40 --unit='weft*' ;;
  esac
}

# prints PATTERN COMMAND... checks that the command succeeds on the machine and that its output matches PATTERN.
prints() {
  local output status=0
  output=$(on "${@:2}" 2>&1) || status=$?
  echo "$output"
  [ "$status" = 0 ] && grep -qE -- "$1" <<<"$output"
}

# is_silent COMMAND... checks that the command succeeds on the machine and prints nothing.
is_silent() { on "$@" 2>&1 | diff /dev/null -; }

# eventually COMMAND... retries the command for 30 seconds. If it still fails, a last attempt shows its output.
eventually() { wait_for 30 "$@" || "$@"; }

services_config() {
  cat <<'END'
service {
  name = "api"
  port = 9001
  check { http = "http://127.0.0.1:9001/", interval = "1s" }
  connect { sidecar_service {} }
}
service {
  name = "web"
  port = 9002
  connect { sidecar_service { proxy { upstreams = [{ destination_name = "api", local_bind_port = 5000 }] } } }
}
END
}

start_api() { on weft-demo hello 127.0.0.1:9001 api >/dev/null 2>&1 & }
mesh_call() { prints '^200 ' weft-demo get http://127.0.0.1:5000/; }

# check_server DNS-PORT
check_server() {
  expect "KV returns the stored value" eventually prints '^blue$' weft kv get color
  expect "DNS resolves a service" eventually prints ' 9001 ' weft-demo lookup "127.0.0.1:$1" api.service.consul
  expect "a mesh call succeeds" eventually mesh_call
}

# Run the proxies in the agent's process, because a separate proxy process needs /proc and /dev/null.
test_empty_root() { check_static_programs true 'proxy { in_process = true }'; }

test_container_root() {
  check_static_programs 'mkdir proc dev && mount -t proc proc proc && cp -a /dev/{null,zero,random,urandom} dev'
}

# check_static_programs SETUP [SETTINGS] tests the static binaries in a chroot. The shell command SETUP first
# prepares the root folder, inside the machine's namespaces.
check_static_programs() {
  local root=$MACHINES/$scenario
  mkdir -p "$root/bin"
  cp "$programs"/weft{,-demo} "$root/bin"
  unshare --net --mount --pid --fork bash -ec "ip link set lo up; cd '$root'; $1; touch '$root.ready'; exec sleep infinity" \
    >>"$root.log" 2>&1 &
  echo $! >"$MACHINES/$scenario.pid"
  wait_for 30 test -e "$root.ready" || die "$scenario: the root was not set up: $(cat "$root.log")"
  prefix=(chroot "$root")

  expect "weft prints its version" prints 'v[0-9]' weft version
  expect "weft generates a key" prints '^.{43}=$' weft keygen
  expect "weft creates certificates" on weft init -acl=false -server=s1=127.0.0.1 -directory=/config -data-dir=/data
  { services_config; echo "${2:-}"; } >"$root/config/services.hcl"
  start_api
  start_agent
  expect "KV stores a value" eventually on weft kv put color blue
  check_server 8600
  expect "the API is available over TLS" prints s1 weft members -http-addr=https://127.0.0.1:8501 \
    -ca-file=/config/consul-agent-ca.pem -client-{cert=/config/dc1-cli-consul-0.pem,key=/config/dc1-cli-consul-0-key.pem}
  expect "a snapshot is saved" on weft snapshot save -verify /backup.snap
  expect "the snapshot is restored" on weft snapshot restore /backup.snap
  machine "$scenario" bash -c "kill $(cat "$root/agent.pid")"
  expect "the agent stops cleanly" wait "$agent"
  start_agent
  check_server 8600
  machine "$scenario" bash -c "kill $(cat "$root/agent.pid")"
  expect "the agent stops again" wait "$agent"
  on weft agent -dev -hcl='ports { http = 18500 }' >>"$MACHINES/$scenario.log" 2>&1 &
  expect "a development agent saves a snapshot without /tmp" eventually on weft snapshot save -http-addr=127.0.0.1:18500 /dev.snap
}

start_agent() {
  on weft agent -config-dir=/config -pid-file=/agent.pid >>"$MACHINES/$scenario.log" 2>&1 &
  agent=$!
}

test_debian_11() {
  install_package 10.77.0.11
  expect "systemd accepts the units without a warning" is_silent sh -c 'cd /usr/lib/systemd/system && systemd-analyze verify weft*'
  check_units
}

# Emulates systemd 239 by running downgraded units on systemd 247. Debian's regular mirrors have no release older
# than 11.
test_systemd_239() {
  install_package 10.77.0.12
  mkdir "$MACHINES/units"
  python3 -B -m tests.python.systemd --downgrade "$MACHINES/units"
  (cd "$MACHINES/units" && tar -c -- *) | on tar -C /etc/systemd/system -x
  on systemctl daemon-reload
  expect "newer directives are not in effect" prints '^ProtectClock=no$' systemctl show -p ProtectClock weft
  on systemctl show -p SystemCallFilter weft >"$MACHINES/filter"
  expect "old system calls are allowed" grep -w openat "$MACHINES/filter"
  expect "newer system calls are denied" test -z "$(grep -owE 'clone3|faccessat2|rseq' "$MACHINES/filter")"
  check_units
}

# install_package ADDRESS
install_package() {
  prefix=()
  machine_up "$scenario" "$1" --capability=CAP_NET_ADMIN   # for weft-capture.service
  on sh -c 'cat >weft.deb' <"$deb"
  on sh -c 'cat >/usr/bin/weft-demo && chmod +x /usr/bin/weft-demo' <"$programs/weft-demo"
  on systemctl --version | sed -n 1p
  expect "apt installs the package" on apt-get install -y ./weft.deb
}

# write_config NAME creates a file that the service can read only after its unit has corrected the permissions.
write_config() { on sh -c "umask 077; cat >/etc/weft.d/$1"; }

main_pid() { on systemctl show --value -p MainPID "$1"; }

# has_other_main_pid UNIT PID
has_other_main_pid() { [[ $(main_pid "$1") != @(0|"$2") ]]; }

check_units() {
  local proxy
  write_config server.hcl <<'END'
server                     = true
bootstrap_expect           = 1
bind_addr                  = "127.0.0.1"
enable_local_script_checks = true
check { name = "script", args = ["/bin/sh", "-c", "id -un"], interval = "1s" }
END
  expect "a server starts" on systemctl enable --now weft-http.socket weft-dns.socket weft-snapshot.timer weft
  expect "KV stores a value" eventually on weft kv put color blue
  expect "a script check runs" eventually prints '"Output": ?"weft' weft-demo get http://127.0.0.1:8500/v1/agent/checks
  start_api
  services_config | on sh -c 'cat >/etc/weft.d/services.hcl'
  expect "a reload succeeds" on systemctl reload weft
  check_server 53
  expect "weft-proxy.service runs the proxies" on systemctl is-active weft-proxy.service
  check_sandbox weft
  check_sandbox weft-proxy

  proxy=$(main_pid weft-proxy)
  expect "the agent stops" on systemctl stop weft-http.socket weft-dns.socket weft
  expect "a mesh call succeeds without the agent" mesh_call
  expect "the agent starts" on systemctl start weft-http.socket weft-dns.socket weft
  expect "the agent restarts" on systemctl restart weft
  check_server 53
  expect "the proxy process has not restarted" test "$(main_pid weft-proxy)" = "$proxy"
  # Reinstalling the binary counts as an upgrade, so a new proxy process takes over and sends MAINPID= to systemd.
  expect "apt reinstalls the package" on apt-get install -y --reinstall ./weft.deb
  expect "the main process of weft-proxy.service changes" eventually has_other_main_pid weft-proxy "$proxy"
  expect "the previous proxy process exits" eventually on test ! -e "/proc/$proxy"
  expect "a mesh call succeeds" mesh_call
  expect "the proxies restart" on systemctl restart weft-proxy
  on journalctl --sync
  expect "systemd has waited for the proxy process to exit" test -z "$(on journalctl --unit=weft-proxy | grep -E 'SIGKILL|Failed')"
  expect "a mesh call succeeds" eventually mesh_call

  expect "the snapshot service succeeds" on systemctl start weft-snapshot
  expect "the snapshot exists" prints 'Z.snap$' ls /var/backups/weft
  expect "the helper for containers starts" on systemctl start weft-capture
  expect "the agent has not restarted after a failure" prints '^0$' systemctl show --value -p NRestarts weft

  expect "apt removes the package" on apt-get remove -y weft
  expect "no unit is active or has failed" is_silent systemctl list-units --no-legend --state=active,failed 'weft*'
  expect "apt purges the package" on apt-get purge -y weft
  expect "the configuration and the state are deleted" on test ! -e /etc/weft.d -a ! -e /var/lib/weft
}

# check_sandbox UNIT checks the sandbox settings that must be in effect even without the directives that systemd
# 239 lacks.
check_sandbox() {
  local process
  process=/proc/$(main_pid "$1")
  expect "$1 has no capabilities" prints '^CapBnd:\s0+$' cat "$process/status"
  expect "$1 cannot gain privileges" prints '^NoNewPrivs:\s1$' cat "$process/status"
  expect "$1 has its own user namespace" prints '^ +0 +0 +1$' cat "$process/uid_map"
  expect "$1 has a private /dev" prints ' /dev ro,' cat "$process/mountinfo"
  expect "$1 has a read-only root" prints ' / / ro,' cat "$process/mountinfo"
}

main "${@:2}"
