# shellcheck shell=bash
# Two independent clusters of one server each: east has the HTTP server orders in its mesh, and west has no services.
sample_start_cluster() {
  weft agent -server -bootstrap-expect=1 -datacenter="$1" -node="$1" -bind="$2" -client="$2" -data-dir="$1" \
    -hcl='default_intention_policy = "deny"' >"$1.log" 2>&1 &
}
sample_start_cluster east 127.0.0.1
sample_start_cluster west 127.0.1.1
sample_wait weft connect ca get-config && sample_wait weft connect ca get-config -http-addr=127.0.1.1:8500 || return
sample_http_server orders 8080 "orders of east" || return
cat >orders.hcl <<'HCL'
service {
  name = "orders"
  port = 8080
  connect { sidecar_service {} }
}
HCL
weft services register orders.hcl >/dev/null || return
echo "Started the clusters east at 127.0.0.1:8500 and west at 127.0.1.1:8500; their logs are east.log and west.log."
echo "Registered orders in east. Both clusters deny calls that no intention allows."
