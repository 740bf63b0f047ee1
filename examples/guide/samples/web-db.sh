# shellcheck shell=bash
# A development agent with two services in the mesh: web calls the HTTP service db.
sample_agent && sample_http_server db 9090 "hello from db" && sample_use_http db || return
cat >services.hcl <<'END'
services {
  name = "db"
  port = 9090
  connect { sidecar_service {} }
}
services {
  name = "web"
  port = 8080
  connect {
    sidecar_service {
      proxy { upstreams = [{ destination_name = "db", local_bind_port = 5000 }] }
    }
  }
}
END
weft services register services.hcl >/dev/null && sample_wait curl -sf http://127.0.0.1:5000/ || return
echo "Registered web and db from services.hcl. A request to 127.0.0.1:5000 is a call from web to db."
