#!/usr/bin/env bash
# Runs tools/try.sh while another agent occupies the default ports. Then checks that the script cleans up after a
# signal.
#   tests/try.sh WEFT
#   tests/try.sh --busybox WEFT   gives the script only BusyBox's shell and applets, as on Alpine
set -euo pipefail
busybox=false
[ "${1:-}" != --busybox ] || { busybox=true; shift; }
weft=$(realpath "${1:?usage: $0 [--busybox] WEFT}")
cd "$(dirname "$0")/.."
. tools/lib.sh
unset "${!CONSUL_@}" "${!WEFT_@}"

read -r http next_http dns rpc lan wan < <("$weft-demo" free-ports 8500 8500 8600 8300 8301 8302)
"$weft" agent -dev -node=other \
  -hcl="ports { http = $http dns = $dns server = $rpc serf_lan = $lan serf_wan = $wan grpc = -1 grpc_tls = -1 }" >/dev/null 2>&1 &
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$work"' EXIT

# Recreate the layout of a release tarball in a path with a space. The script is started through a relative
# symbolic link.
mkdir "$work/unpacked release" "$work/temporary files"
cp tools/try.sh "$work/unpacked release"
printf '#!/usr/bin/env sh\nexec %q "$@"\n' "$weft" >"$work/unpacked release/weft"
# DNS lookups fail with this weft-demo, so the script waits at that step and cannot finish before a signal arrives.
# shellcheck disable=SC2016  # for the generated script
printf '#!/usr/bin/env sh\n[ "$1" != lookup ] && exec %q "$@"\n' "$weft-demo" >"$work/unpacked release/weft-demo"
chmod +x "$work/unpacked release"/weft{,-demo}
ln -s "unpacked release/try.sh" "$work/link"

launcher=(env) shell=() signals=(TERM)
if $busybox; then
  program=$(type -P busybox) || die "busybox is not on PATH: install the package busybox"
  mkdir "$work/applets"
  "$program" --install -s "$work/applets"
  # A shell cannot trap a signal that was ignored when the shell started, as SIGINT is in a background job.
  # The option needs coreutils 8.31, which the default test cannot assume.
  launcher=(env --default-signal "PATH=$work/applets") shell=(sh) signals=(HUP INT TERM)
fi
# The token file does not exist, so a command that inherits one of these variables fails or reaches the other agent.
launcher+=("TMPDIR=$work/temporary files" "CONSUL_HTTP_ADDR=127.0.0.1:$http" {CONSUL,WEFT}"_HTTP_TOKEN_FILE=$work/missing")

# other_has PATH JSON
other_has() { [ "$("$weft-demo" get "http://127.0.0.1:$http/v1/$1" | tail -n +2 | tr -d ' \n')" = "$2" ]; }

# expect_clean EVENT checks that the script has left no files or processes. Its processes are identified by their
# TMPDIR.
expect_clean() {
  local files processes
  files=$(ls -A "$work/temporary files")
  [ -z "$files" ] || die "after $1, tools/try.sh has left files: $files"
  processes=$(grep -lszxF "TMPDIR=$work/temporary files" /proc/[0-9]*/environ | cut -d/ -f3 || true)
  [ -z "$processes" ] || die "after $1, tools/try.sh has left processes: $processes"
}

wait_for 60 other_has catalog/services '{"consul":[]}' || die "the other agent did not start"
output=$("${launcher[@]}" WEFT="$weft" "${shell[@]}" tools/try.sh) || die "tools/try.sh has failed after: $output"
echo "$output"
for text in demo.node.dc1.consul. "hello from api" "hello from web" /svc/api "403 Forbidden" intention.deny "127.0.0.1:$next_http/ui/"; do
  [[ $output = *"$text"* ]] || die "tools/try.sh has not shown: $text"
done
expect_clean "a complete run"

mkfifo "$work/output"
for signal in "${signals[@]}"; do
  "${launcher[@]}" "${shell[@]}" "$work/link" >"$work/output" &
  script=$!
  # Keep the pipe open until the script has exited. Otherwise, SIGPIPE could arrive before the signal under test.
  {
    grep -q "find each other" || die "tools/try.sh has not started the services"
    kill -s "$signal" "$script"
    wait "$script" 2>/dev/null && status=0 || status=$?
  } <"$work/output"
  [ "$status" = $((128 + $(kill -l "$signal"))) ] || die "after SIG$signal, tools/try.sh has the exit code $status"
  expect_clean "SIG$signal"
  echo "ok: nothing is left after SIG$signal"
done

other_has catalog/services '{"consul":[]}' || die "the other agent has a new service"
other_has connect/intentions '[]' || die "the other agent has an intention"
