# shellcheck shell=bash
# A development agent with the services web and db in the mesh. Unlike in web-db.sh, web has no upstream.
sample_agent && sample_http_server db 9090 "hello from db" || return
cat >services.hcl <<'END'
services {
  name = "db"
  port = 9090
  connect { sidecar_service {} }
}
services {
  name = "web"
  port = 8080
  connect { sidecar_service {} }
}
END

sample_db_is_healthy() {
  [[ $(curl -sf 'http://127.0.0.1:8500/v1/health/connect/db?passing') = *db-sidecar-proxy* ]]
}

weft services register services.hcl >/dev/null && sample_wait sample_db_is_healthy || return
echo "Registered web and db from services.hcl. Both have a sidecar, and neither has an upstream."
