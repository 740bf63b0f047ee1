# shellcheck shell=bash
# Two joined datacenters of one server each, with one mesh: web in dc1 calls the HTTP server db in dc2.
sample_start_datacenter() {
  weft agent -server -bootstrap-expect=1 -datacenter="$1" -node="$1" -bind="$2" -client="$2" -data-dir="$1" \
    -hcl='primary_datacenter = "dc1"' "${@:3}" >"$1.log" 2>&1 &
}
sample_start_datacenter dc1 127.0.0.1
sample_wait weft connect ca get-config || return
sample_start_datacenter dc2 127.0.0.2 -retry-join-wan=127.0.0.1
sample_http_server db 9090 "hello from db in dc2" || return
cat >db.hcl <<'HCL'
service {
  name = "db"
  port = 9090
  connect { sidecar_service {} }
}
HCL
cat >web.hcl <<'HCL'
service {
  name = "web"
  port = 8080
  connect {
    sidecar_service {
      proxy { upstreams = [{ destination_name = "db", datacenter = "dc2", local_bind_port = 5000 }] }
    }
  }
}
HCL
sample_wait weft services register -http-addr=127.0.0.2:8500 db.hcl && weft services register web.hcl >/dev/null || return
sample_wait curl -sf http://127.0.0.1:5000/ || return
echo "Started the datacenters dc1 at 127.0.0.1:8500 and dc2 at 127.0.0.2:8500; their logs are dc1.log and dc2.log."
echo "A request to 127.0.0.1:5000 is a call from web in dc1 to db in dc2."
