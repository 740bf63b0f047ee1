#!/usr/bin/env bash
# Generates the fixtures of a production cluster for make.sh. The cluster has the files of `weft init`, sealed
# secrets, client agents that joined with node and group tokens, restricted ACL tokens, every kind of gateway, a
# namespace, a peer, and revoked machines. Another cluster uses Vault as its CA.
# All keys and tokens in the output are for this test only.
#   tests/data/make_production.sh WEFT FOLDER
set -euo pipefail
weft=$(realpath "$1")
out=$(realpath "$2")
[ "${3:-}" = inside ] || exec unshare --net --mount --pid --fork --mount-proc --kill-child bash "$0" "$weft" "$out" inside

# The test must use the same paths and addresses, because the generated files and certificates contain them.
mount -t tmpfs tmpfs /run
mkdir /run/weft-data
cd /run/weft-data
ip link set lo up
for host in 1 2 3 11 12 13; do ip address add "10.77.0.$host/32" dev lo; done
umask 077
# Certificates are valid for 20 years, so that the fixtures do not expire.
DAYS=7300
agents=()

until_ok() { for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; tail /run/*.log >&2; echo "not in 30 s: $*" >&2; exit 1; }
# use NODE SERVER sends later commands to the agent NODE, with the initial token of SERVER's cluster.
use() { export WEFT_HTTP_ADDR=10.77.0.${1#?}:8500 WEFT_HTTP_TOKEN_FILE=$PWD/$2.token; }
api() { curl -sS --fail-with-body -H "X-Consul-Token: ${token:-$(cat "$WEFT_HTTP_TOKEN_FILE")}" "http://$WEFT_HTTP_ADDR$1" "${@:2}"; }
has() { api "$1" | grep -q "$2"; }
resolves() { dig +short -p 8600 "@${WEFT_HTTP_ADDR%:*}" "$1" | grep -q '^10\.77\.'; }
entry() { api /v1/config -X PUT -d "$1"; }
secret() { "$weft" acl token create "$@" | awk '/^SecretID/ {print $2}'; }
# register DEFINITION TOKEN-OPTION... registers a service with a new token that is created with these options.
register() { token=$(secret "${@:2}") api /v1/agent/service/register -X PUT -d "$1"; }

# start NODE ARGUMENT...
start() {
  mkdir -p "$1/etc"
  "$weft" keygen >"$1/sealing.key"
  cat >"$1/etc/zz-machine.hcl" <<END
sealing_key_file   = "$PWD/$1/sealing.key"
allow_open_http    = true
leave_on_terminate = false
proxy { in_process = true }
END
  "$weft" agent -config-dir="$1/etc" -data-dir="$PWD/$1/data" -bind="10.77.0.${1#?}" -client="10.77.0.${1#?}" "${@:2}" >"/run/$1.log" 2>&1 &
  agents+=($!)
  until_ok has "/v1/health/node/$1" passing
}

# server NODE DATACENTER ARGUMENT...
server() {
  "$weft" init -directory="$1/etc" -datacenter="$2" -server="$1=10.77.0.${1#?}" -days=$DAYS -token-sink-file="$1.token"
  mv "$1/etc/consul-agent-ca-key.pem" /run/ca-key.pem
  echo "join_tokens { certificate_ttl = \"$((DAYS * 24 - 24))h\" }" >"$1/etc/zz-join.hcl"
  echo "acl { readable_secrets = true }" >"$1/etc/zz-secrets.hcl"
  use "$1" "$1"
  start "$1" "${@:3}"
  until_ok "$weft" ca status
}

# Starts a server that uses Vault as its CA. Vault's data is not saved, so the server must later start and return
# its root certificates without Vault.
fill_with_vault() {
  env -i "$(command -v vault)" server -dev -dev-root-token-id=test -dev-no-store-token >/run/vault.log 2>&1 &
  agents+=($!)
  until_ok curl -sf -H 'X-Vault-Token: test' http://127.0.0.1:8200/v1/sys/mounts
  server s3 west '-hcl=connect { ca_provider = "vault" ca_config { address = "http://127.0.0.1:8200" token = "test"
    root_pki_path = "mesh-root" intermediate_pki_path = "mesh-west" root_cert_ttl = "350400h" intermediate_cert_ttl = "175200h" } }'
  until_ok has /v1/connect/ca/configuration vault
}

# Joins two machines with a group token, and revokes one of them. The revoked machine's ACL token is saved for the
# test.
add_group() {
  local node
  "$weft" join-token create -node-prefix=c -uses=5 -service=worker -ttl=8760h >group.token
  for node in c12 c13; do start $node -node=$node -join-token-file=group.token; done
  api /v1/acl/tokens | jq -er '.[] | select(.NodeIdentities[0].NodeName == "c13").SecretID' >c13.token
  kill "${agents[-1]}"
  wait "${agents[-1]}" || true
  unset 'agents[-1]'
  until_ok "$weft" revoke c13
}

# Adds the namespace `shop`. shop/cart may call shop/db, but a wildcard intention denies its calls to web.
add_namespace() {
  "$weft" namespace create -name=shop -description="a project"
  "$weft" acl policy create -name=shop -rules='namespace "shop" { service_prefix "" { policy = "read" } }'
  "$weft" acl token update -accessor-id="$own" -append-policy-name=shop
  secret -policy-name=shop >shop.token
  entry '{"Kind": "service-defaults", "Name": "db", "Namespace": "shop", "Protocol": "http"}'
  "$weft" intention create shop/cart shop/db
  "$weft" intention create -deny '*/*' '*/*'
  register '{"Name": "db", "Namespace": "shop", "Port": 8090, "Connect": {"SidecarService": {}}}' -for-service=shop/db
  register '{"Name": "cart", "Namespace": "shop", "Port": 8091, "Connect": {"SidecarService": {"Proxy": {"Upstreams": [
    {"DestinationName": "db", "LocalBindPort": 9190},
    {"DestinationName": "web", "DestinationNamespace": "default", "LocalBindPort": 9191}]}}}}' -for-service=shop/cart
  until_ok resolves db.service.shop.ns.consul
}

fill() {
  server s2 east
  register '{"Name": "orders", "Port": 8080}' -for-service=orders
  until_ok "$weft" peering generate-token -name=home
  peering=$("$weft" peering generate-token -name=home)
  "$weft" services export -name=orders -consumer-peers=home

  server s1 dc1
  until_ok "$weft" peering establish -name=east -peering-token="$peering"
  # The servers store the cluster's CA only after it has been changed once.
  "$weft" tls ca signer -ca=s1/etc/consul-agent-ca.pem -key=/run/ca-key.pem
  add_group
  "$weft" join-token create -node=c11 -service=cache -gateway=edge >/run/join.token
  use c11 s1
  start c11 -join-token-file=/run/join.token

  "$weft" kv put app/color red
  "$weft" kv put secret hidden
  "$weft" acl policy create -name=app -rules='key_prefix "app/" { policy = "write" }'
  "$weft" acl role create -name=apps -policy-name=app
  secret -role-name=apps >app.token
  api /v1/catalog/register -X PUT -d '{"Node": "lost", "Address": "10.77.0.98", "Service": {"Service": "ledger", "Port": 80, "Connect": {"Native": true}}}'
  "$weft" revoke lost
  entry '{"Kind": "acme-certificate", "Name": "shop", "Hostnames": ["shop.example.com"], "Directory": "https://127.0.0.1:14000/dir", "Profile": "shortlived"}'

  # The agent needs this permission to read the gateway's routes.
  "$weft" acl policy create -name=mesh -rules='mesh = "read"'
  own=$(api /v1/acl/tokens | jq -r '.[] | select(.NodeIdentities[0].NodeName == "c11").AccessorID')
  "$weft" acl token update -accessor-id="$own" -append-policy-name=mesh
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout /run/edge.key -out /run/edge.pem -days $DAYS \
    -subj /CN=edge -addext subjectAltName=DNS:api.example.com 2>/dev/null
  entry "$(jq -n --rawfile c /run/edge.pem --rawfile k /run/edge.key '{Kind: "inline-certificate", Name: "edge", Certificate: $c, PrivateKey: $k}')"
  entry '{"Kind": "service-defaults", "Name": "web", "Protocol": "http"}'
  entry '{"Kind": "api-gateway", "Name": "edge", "Listeners": [{"Name": "web", "Port": 8081, "Protocol": "http"},
    {"Name": "tls", "Port": 8443, "Protocol": "http", "TLS": {"Certificates": [{"Kind": "inline-certificate", "Name": "edge"}]}}]}'
  entry '{"Kind": "http-route", "Name": "web", "Parents": [{"Name": "edge"}], "Rules": [{"Services": [{"Name": "web"}]}]}'
  entry '{"Kind": "ingress-gateway", "Name": "front", "Listeners": [{"Port": 8082, "Protocol": "http", "Services": [{"Name": "web"}]}]}'
  entry '{"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "bank"}]}'
  api /v1/catalog/register -X PUT -d '{"Node": "bank", "Address": "10.77.0.99", "Service": {"Service": "bank", "Port": 443}}'
  "$weft" intention create edge web
  "$weft" intention create front web
  register '{"Name": "web", "Port": 8080, "Connect": {"SidecarService": {}}}' -for-service=web
  register '{"Name": "edge", "Kind": "api-gateway", "Port": 8081}' -for-service=edge
  register '{"Name": "front", "Kind": "ingress-gateway", "Port": 8082}' -for-service=front
  register '{"Name": "out", "Kind": "terminating-gateway", "Port": 8444}' -service-identity=out -service-identity=bank
  register '{"Name": "mesh-gateway", "Kind": "mesh-gateway", "Port": 8445}' -for-service=mesh-gateway
  add_namespace
  until_ok resolves web.service.consul
  until_ok has /v1/catalog/services mesh-gateway
  until_ok has "/v1/health/service/orders?peer=east&cached" 8080
  until_ok has "/v1/health/service/web?cached" 8080
  # Wait until the agent has written its views and leaf certificates to disk.
  sleep 12
}

# answer PATH [JQ-FILTER] prints the path and its API response. The filter removes fields that change over time.
answer() {
  local body
  body=$(api "$1")
  # Use jq only if there is a filter, because jq rounds large numbers.
  [ $# = 1 ] || body=$(jq -c "$2" <<<"$body")
  printf '%s %s\n' "$1" "${body//$'\n'/}"
}

fill_with_vault >/dev/null
{
  answer /v1/connect/ca/configuration
  answer /v1/connect/ca/roots
} >"$out/vault.answers"
fill >/dev/null
{
  for path in "/v1/kv/?recurse" /v1/acl/{policies,roles,tokens} /v1/config/{inline-certificate,api-gateway,http-route} \
    /v1/config/{ingress-gateway,terminating-gateway,service-intentions} /v1/connect/ca/roots /v1/agent/services \
    /v1/catalog/services /v1/imported-services "/v1/catalog/service/orders?peer=east" /v1/operator/revoked /v1/namespaces \
    "/v1/catalog/services?ns=shop" "/v1/config/service-intentions?ns=*" /v1/operator/machine-services/c1{1,2}; do
    answer "$path"
  done
  answer /v1/config/acme-certificate 'del(.[].Status)'
} >"$out/production.answers"
"$weft" snapshot save snapshot.tgz
kill "${agents[@]}"
wait
tar --sort=name --owner=0 --group=0 -czf "$out/production.tar.gz" .
chmod 644 "$out"/*
