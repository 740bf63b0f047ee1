# shellcheck shell=bash
# A single server that reads its configuration from weft.d, and stores its data in data.
mkdir weft.d
cat >weft.d/server.hcl <<'END'
server           = true
bootstrap_expect = 1
node_name        = "demo"
bind_addr        = "127.0.0.1"
data_dir         = "data"
END

sample_start_server() {
  weft agent -config-dir=weft.d >>weft.log 2>&1 &
  SAMPLE_SERVER=$!
  sample_wait weft connect ca get-config
}

restart_server() {
  kill "$SAMPLE_SERVER" || true
  wait "$SAMPLE_SERVER" || true
  sample_start_server
}

sample_start_server || return
echo "Started the server demo at 127.0.0.1:8500, with its configuration in weft.d. To restart it, run restart_server."
