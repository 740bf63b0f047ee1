#!/usr/bin/env bash
# The README's first command, while another agent has the port that it would take.
#   tests/try.sh WEFT
set -euo pipefail
weft=$(realpath "${1:?usage: $0 WEFT}")
cd "$(dirname "$0")/.."
. tools/lib.sh
unset "${!CONSUL_@}" "${!WEFT_@}"

read -r http next_http dns rpc lan wan < <("$weft-demo" free-ports 8500 8500 8600 8300 8301 8302)
"$weft" agent -dev -node=other \
  -hcl="ports { http = $http dns = $dns server = $rpc serf_lan = $lan serf_wan = $wan grpc = -1 grpc_tls = -1 }" >/dev/null 2>&1 &
other=$!
trap 'kill $other; wait' EXIT

# other_has PATH JSON
other_has() { [ "$("$weft-demo" get "http://127.0.0.1:$http/v1/$1" | tail -n +2 | tr -d ' \n')" = "$2" ]; }

wait_for 60 other_has catalog/services '{"consul":[]}' || die "the other agent did not start"
output=$(WEFT=$weft CONSUL_HTTP_ADDR=127.0.0.1:$http tools/try.sh) || die "tools/try.sh has failed after: $output"
echo "$output"
for text in demo.node.dc1.consul. "hello from api" "hello from web" /svc/api "403 Forbidden" intention.deny "127.0.0.1:$next_http/ui/"; do
  [[ $output = *"$text"* ]] || die "tools/try.sh has not shown: $text"
done
other_has catalog/services '{"consul":[]}' || die "the other agent has a new service"
other_has connect/intentions '[]' || die "the other agent has an intention"
