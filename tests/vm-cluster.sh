#!/usr/bin/env bash
# Tests `weft setup` and the tutorial for virtual machines on seven machines that have only the weft binary. Needs
# root.
#   examples/vm-cluster/local.sh --empty target/debug "$PWD/tests/vm-cluster.sh"
set -euo pipefail
tree=$(cd "$(dirname "$0")/.." && pwd)
# shellcheck source=../tools/lib.sh
WEFT_KEEP_PATH=yes . "$tree/tools/lib.sh"
[[ $(command -v ssh) = */bin/ssh && -x $(dirname "$(command -v ssh)")/../workstation ]] ||
  die "this test needs the simulated machines: run it with examples/vm-cluster/local.sh --empty"

main() {
  step "refused setups"
  test_refusals
  step "the tutorial"
  PYTHONPATH=$tree python3 -B -m tests.python.docs.vm_cluster
  step "TLS, ACLs and sealing"
  test_security
  step "repeated setups"
  test_repetition
  step "upgrade"
  test_upgrade
  step "removal, and a refused token"
  test_removal
  step "reboot"
  test_reboot
}

# on NUMBER COMMAND... runs a shell command on the machine 10.0.0.NUMBER.
# shellcheck disable=SC2029  # the arguments are a command for the machine's shell
on() { ssh "root@10.0.0.$1" "${@:2}"; }

operator() { on 11 WEFT_HTTP_TOKEN_FILE=first.token weft "$@"; }

visit() { curl -sS --fail --max-time 5 --cacert mesh-ca.pem --resolve shop.example:8443:10.0.0.24 https://shop.example:8443/; }

# prints PATTERN COMMAND... succeeds if the command's output matches PATTERN. It stores the exit code in `status`.
prints() {
  status=0
  output=$("${@:2}" 2>&1) || status=$?
  grep -qE -- "$1" <<<"$output"
}

# expect DESCRIPTION EXIT-CODE PATTERN COMMAND...
expect() {
  if ! prints "${@:3}" || [ "$status" != "$2" ]; then
    die "$1: expected exit code $2 and '$3', but '${*:4}' exited with $status and printed: $output"
  fi
  echo "ok: $1"
}

# eventually DESCRIPTION PATTERN COMMAND...
eventually() {
  wait_for 60 prints "${@:2}" || die "$1: expected '$2', but '${*:3}' printed: $output"
  echo "ok: $1"
}

# guide HEADING prints the commands in that section of docs/src/how-to/systemd.md.
# shellcheck disable=SC2016  # the backticks are Markdown
guide() { sed -n "/^## $1/,/^## /p" "$tree/docs/src/how-to/systemd.md" | sed -n '/^```bash$/,/^```$/{/^```/!p}'; }

test_refusals() {
  weft init -directory=other -server=s1=10.0.0.11 -server=s2=10.0.0.12 >/dev/null
  scp -r other root@10.0.0.11:/srv
  expect "another server's directory is refused" 78 'for s2 at 10.0.0.12' on 11 weft setup /srv/other/s2
  expect "a user other than root gets the command for the foreground" 4 'requires root' on 11 runuser -u nobody weft setup
  expect "a program that the sandbox hides is refused" 78 'install -m 755 /root/weft /usr/local/bin/weft' \
    on 11 'touch weft; unshare --mount sh -c "mount --bind /usr/local/bin/weft weft; ./weft setup /srv/other/s1"'
  on 11 'rm weft; systemd-run -q -u listener python3 -m http.server 8500 --bind 127.0.0.1 -d /srv/shop'
  wait_for 30 on 11 curl -s 127.0.0.1:8500 || die "the listener has not started"
  expect "a port that is in use is refused" 78 'listening on 127.0.0.1:8500' on 11 weft setup /srv/other/s1
  on 11 systemctl stop listener
  expect "a dry run lists the files" 0 '^create +/etc/weft.d/sealing.key' on 11 weft setup -dry-run /srv/other/s1
  expect "-dns=false omits the resolver" 1 '^0$' on 11 'weft setup -dry-run -dns=false /srv/other/s1 | grep -c resolved'
  expect "nothing was changed" 1 '^0$' on 11 'ls /etc /etc/systemd/system /var/lib | cat - /etc/passwd | grep -c weft'
}

test_security() {
  expect "all seven agents are alive" 0 '^7$' on 11 'weft members -status=alive -token-file=first.token | grep -c :8301'
  expect "the gateway's certificate is not publicly trusted" 60 certificate \
    curl -sS --resolve shop.example:8443:10.0.0.24 https://shop.example:8443/
  expect "the setup has caused no warning about gossip keys" 1 '^0$' on 11 "journalctl -u weft | grep -c 'gossip key'"
  expect "gossip is encrypted" 0 'encrypted = true' operator info
  expect "the HTTPS API requires a client certificate" 0 'refused' \
    on 11 'curl -s --cacert s1/consul-agent-ca.pem https://127.0.0.1:8501/v1/status/leader || echo refused'
  expect "Redis is not reachable outside the mesh" 1 refused on 23 redis-cli -h 10.0.0.21 ping
  for machine in 12 21; do
    expect "a write without a token is denied on $machine" 4 'denied' on $machine weft kv put color red
  done
  expect "a machine cannot register another machine's service" 4 denied on 21 weft services register -name=app
  expect "a call without an intention is denied" 1 'closed the connection|reset by peer' \
    on 23 weft run -service nginx -id probe -drain 0s -upstream redis:6390 -- redis-cli -p 6390 ping
  expect "the same call with an intention succeeds" 0 PONG \
    on 22 weft run -service app -id probe -drain 0s -upstream redis:6390 -- redis-cli -p 6390 ping
  expect "a server's key is sealed" 0 '^weft sealed' on 12 head -1 /var/lib/weft/raft/server-key.pem
  expect "a client agent's key is sealed" 0 '^weft sealed' on 21 head -1 /var/lib/weft/identity/agent-key.pem
  expect "only root and weft can read the configuration" 0 '^750 root weft 640 root weft$' \
    on 12 "stat -c '%a %U %G' /etc/weft.d /etc/weft.d/* | uniq | xargs"
  expect "systemd accepts the units" 0 '^0$' on 21 'systemd-analyze verify /etc/systemd/system/weft* 2>&1 | wc -l'
  eventually "the machine resolves service names" '^10.0.0.21 ' on 23 getent hosts redis.service.consul
}

test_repetition() {
  local state='cat /etc/weft.d/* /etc/systemd/system/weft* | sha256sum; systemctl show -p MainPID weft' before
  on 12 'echo "# edited" | tee -a /etc/weft.d/weft.hcl >>/etc/systemd/system/weft.service'
  before=$(on 12 "$state"; on 21 "$state")
  expect "a server keeps edited files" 0 'Kept your version of /etc/weft.d/weft.hcl' on 12 weft setup s2
  expect "a used token is accepted again" 0 '"state": "ready"' on 21 weft setup -o json -join-token-file=- <vm1.token
  expect "another machine's token is refused" 78 'joined as vm1' on 21 weft setup -join-token-file=- <vm2.token
  [ "$before" = "$(on 12 "$state"; on 21 "$state")" ] || die "a repeated setup has changed a file or restarted an agent"
  expect "another cluster's directory is refused" 78 'another cluster' on 11 weft setup /srv/other/s1
}

test_upgrade() {
  local before
  before=$(on 22 systemctl show -p MainPID weft)
  on 22 'cd /usr/local/bin; cp weft weft.new; mv weft.new weft'
  expect "the guide's commands succeed" 0 'vm2 is ready' on 22 "set -e; $(guide Upgrade)"
  [ "$before" != "$(on 22 systemctl show -p MainPID weft)" ] || die "the agent was not restarted"
  expect "the application still responds" 0 '^visit' visit
}

test_removal() {
  expect "the guide's commands succeed" 0 '' on 24 "set -e; cp -l /usr/local/bin/weft /srv; $(guide Remove)"
  expect "nothing is left" 0 '^0$' on 24 '{ find /etc /var/lib /usr/local -name "weft*"; pgrep weft; } | wc -l'
  on 24 mv /srv/weft /usr/local/bin
  expect "a failed start shows the cause from the journal" 1 'join_token\.' on 24 weft setup -join-token-file=- <vm4.token
  operator join-token create -node=vm4 -gateway=edge >vm4.token 2>/dev/null
  expect "a new token completes the setup" 0 'vm4 is ready' on 24 weft setup -join-token-file=- <vm4.token
  on 24 weft services register -kind=ingress-gateway -name=edge
  eventually "the gateway responds" '^visit' visit
}

test_reboot() {
  # A shutdown stops and continues all processes of the machine, including the commands below that wait for the boot.
  # shellcheck disable=SC2016  # for the machine's shell
  expect "a command that is stopped and continued returns its exit code" 7 '^continued$' timeout 30 ssh root@10.0.0.13 \
    '(while sleep 0.2 && kill -CONT $$; do :; done) &>/dev/null & kill -STOP $$; echo continued; exit 7'
  for machine in 13 24; do on $machine 'touch /run/before-reboot; systemctl --no-block reboot' || true; done
  for machine in 13 24; do
    eventually "$machine starts weft at boot" '^active$' on $machine 'test ! -e /run/before-reboot && systemctl is-active weft'
  done
  eventually "the server follows a leader" '"10.0.0.1[123]:8300"' on 13 curl -s 127.0.0.1:8500/v1/status/leader
  eventually "the gateway responds after the reboot" '^visit' visit
}

main
