#!/bin/sh
# Demonstrates the mesh on free ports of 127.0.0.1: two services discover and call each other, and a third is
# denied. Needs no root and installs nothing. On a terminal, it keeps running until Ctrl-C, unless --once is
# given.
#   try.sh [--once]         builds weft in a checkout, or uses the binaries beside it in a release tarball
#   WEFT=PROGRAM try.sh     uses a prebuilt weft, which must have weft-demo in the same folder
set -eu

# This script also runs on Alpine and macOS, so it uses only POSIX sh and options that the GNU, BusyBox and BSD
# tools share.
# It does not use lib.sh, which is not in the release tarball.
unset CDPATH
started=$(date +%s)
step() { printf '\n== %s  (%ss)\n' "$*" $(($(date +%s) - started)); }
die() { printf 'error: %s\n' "$*" >&2; exit 1; }

# wait_for SECONDS COMMAND... repeats the command until it succeeds.
wait_for() {
  deadline=$(($(date +%s) + $1))
  shift
  until "$@" >/dev/null 2>&1; do
    [ "$(date +%s)" -lt "$deadline" ] || return 1
    sleep 0.1
  done
}

# Prints the absolute path of a file, with symbolic links resolved. macOS before version 13 has no realpath.
resolve_path() (
  file=$1
  while cd -P -- "$(dirname -- "$file")" || exit; file=./${file##*/}; [ -L "$file" ]; do
    file=$(readlink "$file") || exit
  done
  printf '%s\n' "${PWD%/}/${file#./}"
)

case ${*:-} in
  "") [ -t 1 ] && once=false || once=true ;;
  --once) once=true ;;
  -h | --help) exec sed -n '2,/^[^#]/s/^# //p' "$0" ;;
  *) die "unknown argument $*; usage: $0 [--once]" ;;
esac

here=$(dirname "$(resolve_path "$0")")
[ ! -x "$here/weft" ] || WEFT=${WEFT:-$here/weft}
if [ -z "${WEFT:-}" ]; then
  command -v cargo >/dev/null || die "cargo is not on PATH: install Rust"
  step "building weft (a quick build, not for production; the first time takes some minutes)"
  cd "$here/.."
  # Both settings shorten the build. Only Linux has transparent huge pages.
  export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
  [ "$(uname -s)" != Linux ] || export MALLOC_CONF="${MALLOC_CONF:-thp:always,metadata_thp:always}"
  # Building an example enables the same dependency features as the tests do, so the tests can reuse this build.
  cargo build --locked --bin weft --bin weft-demo --example powercut
  WEFT=${CARGO_TARGET_DIR:-target}/debug/weft
fi
[ -x "$WEFT" ] || die "there is no program at $WEFT"
WEFT=$(resolve_path "$WEFT")
[ -x "${WEFT%/*}/weft-demo" ] || die "there is no weft-demo beside $WEFT: build it with cargo build --bin weft-demo"
PATH=${WEFT%/*}:$PATH

# Prints a command as a user would type it, and runs it.
show() {
  printf '$ %s\n' "$*"
  "$@"
}

weft() { "$WEFT" "$@"; }

# Unset variables that refer to another agent, and bypass the user's HTTP proxy.
# LC_ALL=C is needed because BSD sed fails on invalid UTF-8 in a UTF-8 locale.
for name in $(env | LC_ALL=C sed -nE 's/^((CONSUL|WEFT)_[A-Za-z0-9_]*)=.*/\1/p'); do unset "$name"; done
export no_proxy=127.0.0.1
ports=$(weft-demo free-ports 8500 8600 8300 8301 8302 9001 9002 9003 21000 21001 21002 9101 9102 9103)
read -r http dns rpc lan wan web api report web_proxy api_proxy report_proxy web_to_api api_to_web report_to_api <<END
$ports
END
export WEFT_HTTP_ADDR="127.0.0.1:$http"

clean_up() {
  # Ignore further signals, because a closing terminal sends more than one.
  trap '' HUP INT QUIT PIPE TERM
  trap - EXIT
  set +eu
  # A signal can arrive before the newest process, $!, has been added to the list.
  # shellcheck disable=SC2086  # a list of numbers
  kill $pids $! 2>/dev/null
  wait 2>/dev/null
  [ -z "$folder" ] || rm -rf "$folder"
}

# end_by_signal SIGNAL cleans up and then raises the signal, so that a calling shell sees the interruption and stops too.
end_by_signal() {
  clean_up
  trap - "$1"
  kill -s "$1" $$
  exit 1
}

folder='' pids=''
trap clean_up EXIT
# dash and BusyBox ash do not run the EXIT trap when a signal ends the shell.
trap 'end_by_signal HUP' HUP
trap 'end_by_signal INT' INT
trap 'end_by_signal PIPE' PIPE
trap 'end_by_signal TERM' TERM QUIT
folder=$(mktemp -d)
fail() { tail -n 20 "$folder/weft.log" >&2; die "$1; the end of the agent's log is above"; }

# service NAME PORT PROXY-PORT UPSTREAM UPSTREAM-PORT starts a small web server, and registers it with a proxy.
service() {
  weft-demo hello "127.0.0.1:$2" "$1" &
  pids="$pids $!"
  cat >"$folder/$1.hcl" <<END
service {
  name = "$1"
  port = $2
  check { http = "http://127.0.0.1:$2/" interval = "1s" }
  connect {
    sidecar_service {
      port = $3
      proxy { upstreams = [{ destination_name = "$4", local_bind_port = $5 }] }
    }
  }
}
END
  weft services register "$folder/$1.hcl"
}

# answers PORT STATUS succeeds if a request to this port gets a response with this status.
answers() { weft-demo get "http://127.0.0.1:$1/" | head -n 1 | grep -q "^$2 "; }
resolves() { weft-demo lookup "127.0.0.1:$dns" "$1.service.consul" | grep -q " $2 "; }
api_get() { weft-demo get "http://$WEFT_HTTP_ADDR/v1/$1"; }
# Succeeds if the agent on the HTTP port is the one that this script started. Another program may have taken the
# port, so this check precedes any write.
is_ours() { api_get health/node/demo | head -n 1 | grep -q "^200 " && api_get agent/self | grep -q "$id"; }
random_uuid() { od -An -N16 -tx1 /dev/urandom | tr -d ' \n' | sed -E 's/(.{8})(.{4})(.{4})(.{4})/\1-\2-\3-\4-/'; }

step "starting an agent: HTTP on 127.0.0.1:$http, DNS on 127.0.0.1:$dns"
id=$(random_uuid)
"$WEFT" agent -dev -node=demo -node-id="$id" -hcl='default_intention_policy = "deny"' \
  -hcl="ports { http = $http dns = $dns server = $rpc serf_lan = $lan serf_wan = $wan grpc = -1 grpc_tls = -1 }" \
  >"$folder/weft.log" 2>&1 &
agent=$!
pids="$pids $agent"
has_ended() { ! kill -0 "$agent" 2>/dev/null; }
wait_for 30 eval 'has_ended || is_ours' || fail "the agent did not start"
! has_ended || fail "the agent has ended. If another program has just taken its port, run this again"

step "registering three services, each with a health check and a proxy"
echo '{"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}' | weft config write - >/dev/null
service web "$web" "$web_proxy" api "$web_to_api"
service api "$api" "$api_proxy" web "$api_to_web"
service report "$report" "$report_proxy" api "$report_to_api"

step "web and api find each other by DNS"
for pair in "api $api" "web $web"; do
  wait_for 30 resolves "${pair% *}" "${pair#* }" || fail "DNS does not have ${pair% *}"
  show weft-demo lookup "127.0.0.1:$dns" "${pair% *}.service.consul"
done

step "they call each other on local ports, and their proxies carry the calls with mutual TLS"
show weft intention create web api
show weft intention create api web
for port in "$web_to_api" "$api_to_web"; do
  wait_for 30 answers "$port" 200 || fail "there is no response at port $port"
  show weft-demo get "http://127.0.0.1:$port/"
done
echo "The certificate of api's proxy is for $(api_get agent/connect/ca/leaf/api | grep -o 'spiffe://[^"]*')"
! weft-demo get "http://127.0.0.1:$api_proxy/" 2>/dev/null || fail "api's proxy has answered a caller without a certificate"
echo "A caller without a certificate gets no response at its port, $api_proxy."

step "an intention refuses report"
show weft intention create -deny report api
wait_for 30 answers "$report_to_api" 403 || fail "report was not refused"
show weft-demo get "http://127.0.0.1:$report_to_api/"

step "weft explain says why"
# Accept exit code 1, which means that the explained call would fail.
show weft explain call report api >"$folder/explained" || [ $? = 1 ]
cat "$folder/explained"
grep -q intention "$folder/explained" || fail "weft explain has not named the intention"

printf '\nIt works. The web UI is at http://%s/ui/\n' "$WEFT_HTTP_ADDR"
if $once; then
  echo "Stopping. On a terminal, and without --once, it keeps running."
  exit 0
fi
programs=${WEFT%/*}
case $programs in *" "*) programs="\"$programs\"" ;; esac
cat <<TEXT
Try from another terminal:
  export WEFT_HTTP_ADDR=$WEFT_HTTP_ADDR PATH=$programs:\$PATH no_proxy=127.0.0.1
  weft intention create -replace -allow -wait=10s report api
  weft-demo get http://127.0.0.1:$report_to_api/
  weft proxy status
Ctrl-C stops it.
TEXT
wait "$agent"
