# shellcheck shell=bash
# A development agent with two services in the mesh: web calls the HTTP service db.
sample_agent && sample_use_http db || return
sample_http_server db 9090 "hello from db" && sample_http_server web 8080 "hello from web" || return
cat >db.hcl <<'END'
service {
  name = "db"
  port = 9090
  connect { sidecar_service {} }
}
END
cat >web.hcl <<'END'
service {
  name = "web"
  port = 8080
  connect {
    sidecar_service {
      proxy { upstreams = [{ destination_name = "db", local_bind_port = 5000 }] }
    }
  }
}
END

sample_db_is_healthy() {
  [[ $(curl -s 'http://127.0.0.1:8500/v1/health/connect/db?passing') = *db-sidecar-proxy* ]]
}

# web starts after db is healthy, so that the statistics contain no failed calls.
weft services register db.hcl >/dev/null && sample_wait sample_db_is_healthy || return
weft services register web.hcl >/dev/null && sample_wait curl -sf http://127.0.0.1:5000/ || return
echo "Registered web and db from web.hcl and db.hcl. A request to 127.0.0.1:5000 is a call from web to db."
