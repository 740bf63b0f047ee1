#!/usr/bin/env bash
# Generates the fixtures of one data format version. `tests/e2e/cluster/formats.rs` checks that later versions can
# read them.
#   tests/data/make.sh WEFT tests/data/v1        WEFT is the binary of the release
# Needs `unshare`, `curl`, `openssl`, `python3`, `jq`, `dig`, `vault` and `tar`. For each log store, the script
# fills a server with every kind of data, and saves its data directory and its API responses. It also saves one
# snapshot.
# Since format 4, make_production.sh adds a cluster with a production configuration.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
weft=$(realpath "$1")
mkdir -p "$2"
out=$(realpath "$2")
# Run in a new network namespace, in which the default ports are free.
[ -n "${MAKE_INSIDE:-}" ] || MAKE_INSIDE=1 exec unshare --net --pid --fork --mount-proc --kill-child bash "$0" "$weft" "$out"
ip link set lo up

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
api=http://127.0.0.1:8500

put() { curl -sS --fail-with-body -X PUT "$api$1" -d "$2"; }
until_ok() { for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; echo "not in 30 s: $*" >&2; exit 1; }

start() {
  "$weft" agent -server -node=s1 -bootstrap-expect=1 -data-dir="$1" -bind=127.0.0.1 -client=127.0.0.1 "-hcl=raft_logstore { backend = \"$2\" } raft_snapshot_threshold = 12 raft_snapshot_interval = \"1s\"" >"$1.log" 2>&1 &
  server=$!
  until_ok curl -sf "$api/v1/health/node/s1?passing"
  until_ok "$weft" ca status
}

# Writes every kind of data. Earlier writes end up in a Raft snapshot, and later writes in the log after it.
fill() {
  local session
  put "/v1/kv/app/color?flags=7" red
  put /v1/kv/app/gone x
  curl -sSf -X DELETE "$api/v1/kv/app/gone"
  session=$(put /v1/session/create '{"Name": "holder", "LockDelay": "5s", "Behavior": "release"}' | sed 's/.*: *"\(.*\)".*/\1/')
  put "/v1/kv/app/lock?acquire=$session" held
  put /v1/catalog/register '{"Node": "db1", "Address": "10.0.0.7", "NodeMeta": {"rack": "r2"}, "Service": {"Service": "db", "Port": 5432, "Tags": ["primary"], "Meta": {"v": "15"}}, "Check": {"CheckID": "db", "Name": "alive", "Status": "passing"}}'
  put /v1/config '{"Kind": "service-defaults", "Name": "web", "Protocol": "http"}'
  put /v1/config '{"Kind": "service-resolver", "Name": "web", "Subsets": {"v1": {"Filter": "Service.Meta.version == v1"}, "v2": {}}, "DefaultSubset": "v1"}'
  put /v1/config '{"Kind": "service-splitter", "Name": "web", "Splits": [{"Weight": 90, "ServiceSubset": "v1"}, {"Weight": 10, "ServiceSubset": "v2"}]}'
  put /v1/config '{"Kind": "service-intentions", "Name": "web", "Sources": [{"Name": "shop", "Action": "allow"}, {"Name": "*", "Action": "deny"}]}'
  put /v1/config '{"Kind": "proxy-defaults", "Name": "global", "Config": {"local_connect_timeout_ms": 900}}'
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout edge.key -out edge.pem -days 3650 -subj /CN=edge -addext subjectAltName=DNS:api.example.com 2>/dev/null
  put /v1/config "$(python3 -c 'import json; print(json.dumps({"Kind": "inline-certificate", "Name": "edge", "Certificate": open("edge.pem").read(), "PrivateKey": open("edge.key").read()}))')"
  put /v1/config '{"Kind": "api-gateway", "Name": "edge", "Listeners": [{"Name": "tls", "Port": 8443, "Protocol": "http", "TLS": {"Certificates": [{"Kind": "inline-certificate", "Name": "edge"}]}}]}'
  put /v1/config '{"Kind": "http-route", "Name": "web", "Hostnames": ["api.example.com"], "Parents": [{"Name": "edge"}], "Rules": [{"Services": [{"Name": "web"}]}]}'
  put /v1/config '{"Kind": "jwt-provider", "Name": "corp", "Issuer": "https://id.example.com", "JSONWebKeySet": {"Remote": {"URI": "https://id.example.com/keys"}}}'
  curl -sSf -X POST "$api/v1/query" -d '{"Name": "near-db", "Service": {"Service": "db", "OnlyPassing": true}}'
  put /v1/txn '[{"KV": {"Verb": "set", "Key": "app/txn", "Value": "MQ=="}}]'
  put /v1/operator/autopilot/configuration '{"CleanupDeadServers": false}'
  put '/v1/connect/intentions/exact?source=report&destination=web' '{"Action": "allow"}'
  curl -sSf -X DELETE "$api/v1/connect/intentions/exact?source=shop&destination=web"
  put /v1/txn/config '[{"Verb": "set", "Entry": {"Kind": "service-defaults", "Name": "login", "Protocol": "http"}},
    {"Verb": "set", "Entry": {"Kind": "http-route", "Name": "orders", "Hostnames": ["orders.example.com"], "Parents": [{"Name": "edge"}],
      "Rules": [{"Services": [{"Name": "web"}], "Filters": {"ExtAuthz": {"HttpService": {"Target": {"Service": {"Name": "login"}}}},
        "RequestMirrors": [{"Service": "login", "Percent": 5}], "TimeoutFilter": {"PerTryTimeout": "2s"},
        "RateLimits": [{"RequestsPerMinute": 600, "ByClientAddress": true}]}}]}}]'
  put /v1/catalog/register '{"Node": "no-address", "SkipNodeUpdate": true, "Service": {"Service": "db", "Address": "10.0.0.8", "Port": 5432}}'
  put /v1/agent/service/register '{"Name": "web", "ID": "web1", "Port": 80, "Tags": ["v1"], "Meta": {"version": "v1"}, "EnableTagOverride": true, "Check": {"CheckID": "alive", "TTL": "24h", "Status": "passing"}, "Connect": {"SidecarService": {"Proxy": {"Upstreams": [{"DestinationName": "db", "LocalBindPort": 9191}]}}}}'
  put /v1/namespace '{"Name": "store", "Description": "a project", "Meta": {"team": "blue"}}'
  put /v1/catalog/register '{"Node": "db1", "SkipNodeUpdate": true, "Service": {"Service": "db", "Namespace": "store", "Port": 5433}}'
  put /v1/config '{"Kind": "service-intentions", "Name": "db", "Namespace": "store", "Sources": [{"Name": "web", "Namespace": "default", "Action": "allow"}, {"Name": "*", "Namespace": "*", "Action": "deny"}]}'
  until_ok curl -sf "$api/v1/catalog/service/web-sidecar-proxy?near=s1"
}

# Prints the API responses that the test compares, one `PATH BODY` per line. The test is responsible for ignoring
# indexes and values that the agent renews.
answers() {
  local path
  for path in "/v1/kv/?recurse" /v1/session/list /v1/catalog/service/db /v1/catalog/service/web /v1/health/service/web \
    "/v1/config/service-defaults" "/v1/config/service-resolver" "/v1/config/service-splitter" "/v1/config/service-intentions" \
    "/v1/config/proxy-defaults" "/v1/config/inline-certificate" "/v1/config/api-gateway" "/v1/config/http-route" \
    "/v1/config/jwt-provider" /v1/query /v1/operator/autopilot/configuration /v1/connect/ca/roots /v1/agent/services \
    /v1/namespaces "/v1/catalog/service/db?ns=store" "/v1/config/service-intentions?ns=store"; do
    printf '%s %s\n' "$path" "$(curl -sSf "$api$path" | tr -d '\n')"
  done
}

for store in wal sled; do
  start "$store" "$store"
  fill >/dev/null
  sleep 1   # wait until the agent has synced its own registration
  answers >"$out/$store.answers"
  [ "$store" = sled ] || "$weft" snapshot save "$out/snapshot.tgz"
  kill "$server"; wait "$server" || true
  rm -f "$store/proxy/control.sock"
  tar --sort=name --owner=0 --group=0 -czf "$out/$store.tar.gz" -C "$store" .
done
"$here/make_production.sh" "$weft" "$out"
