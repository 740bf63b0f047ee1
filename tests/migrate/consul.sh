# shellcheck shell=bash
# Sets up a Consul cluster according to Consul's deployment guide: gossip encryption, TLS with auto_encrypt,
# default-deny ACLs, and a mesh. The server is c1. The hosts h1 and h2 each run the services `api` and `web`, and
# `web` calls `api`. Consul runs under systemd on h1, and without systemd on h2.

MASTER=7d3b1c52-0a9e-4f61-8b27-5c6d4e3f2a10

# admin MACHINE COMMAND... runs a command on a machine with the management token.
admin() { machine "$1" env CONSUL_HTTP_TOKEN=$MASTER "${@:2}"; }
secret() { admin c1 consul acl token create -format=json "$@" | jq -r .SecretID; }
write() { machine "$1" sh -c "cat >$2"; }

# Installs Consul in the root file system that all machines share.
install_consul() {
  local root=$1 consul=$2
  cp "$consul" "$root/usr/bin/consul"
  useradd --root "$root" --system consul
  install -d "$root/etc/consul.d" "$root/opt/consul"
  chroot "$root" chown consul: /opt/consul
  (cd "$root/etc/consul.d" && "$consul" tls ca create && "$consul" tls cert create -server && rm consul-agent-ca-key.pem && chmod 644 ./*) >/dev/null
  cat >"$root/etc/consul.d/consul.hcl" <<END
datacenter             = "dc1"
data_dir               = "/opt/consul"
encrypt                = "$("$consul" keygen)"
bind_addr              = "{{ GetInterfaceIP \"eth0\" }}"
client_addr            = "0.0.0.0"
ca_file                = "/etc/consul.d/consul-agent-ca.pem"
verify_outgoing        = true
verify_server_hostname = true
disable_update_check   = true
ports { https = 8501 }
connect { enabled = true }
acl {
  enabled                  = true
  default_policy           = "deny"
  enable_token_persistence = true
}
# Other tests run beside this one, and may delay a probe for seconds.
gossip_lan { suspicion_mult = 30 }
END
  cat >"$root/etc/systemd/system/consul.service" <<'END'
[Service]
Type=notify
User=consul
Group=consul
ExecStart=/usr/bin/consul agent -config-dir=/etc/consul.d/
ExecReload=/bin/kill --signal HUP $MAINPID
KillMode=process
KillSignal=SIGTERM
Restart=on-failure
END
}

configure_server() {
  write "$1" /etc/consul.d/server.hcl <<END
server              = true
bootstrap_expect    = 1
verify_incoming_rpc = true
cert_file           = "/etc/consul.d/dc1-server-consul-0.pem"
key_file            = "/etc/consul.d/dc1-server-consul-0-key.pem"
auto_encrypt { allow_tls = true }
acl { tokens { master = "$MASTER", agent = "$MASTER" } }
END
}

start_consul_server() {
  configure_server c1
  # Remove Type=notify, because Consul notifies systemd only after it has joined another agent.
  machine c1 sh -c 'sed -i /^Type=/d /etc/systemd/system/consul.service && systemctl daemon-reload && systemctl start consul'
  wait_for 60 admin c1 consul kv put app/color red || die "Consul does not answer: $(machine c1 journalctl -u consul -n 20)"
  wait_for 60 admin c1 consul acl policy create -name=dns -rules='node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }'
  admin c1 consul intention create web api >/dev/null
  echo '{"Kind": "service-defaults", "Name": "api", "Protocol": "tcp"}' | admin c1 consul config write - >/dev/null
  api c1 POST /query '{"Name": "nearest-api", "Service": {"Service": "api"}}' >/dev/null
  api c1 PUT /catalog/register '{"Node": "hosted", "Address": "10.77.0.99", "Service": {"Service": "db", "Port": 5432}}' >/dev/null
  DNS_TOKEN=$(secret -policy-name=dns)
  API_TOKEN=$(secret -service-identity=api)
  WEB_TOKEN=$(secret -service-identity=web)
}

# api MACHINE METHOD PATH [BODY]
api() {
  machine "$1" curl -sS --fail-with-body --max-time 20 -H "X-Consul-Token: ${TOKEN:-$MASTER}" -X "$2" "127.0.0.1:8500/v1$3" ${4:+-d "$4"}
}

# start_host NAME systemd|shell
start_host() {
  local host=$1 service token
  write "$host" /etc/consul.d/client.hcl <<END
retry_join = ["10.77.0.11"]
auto_encrypt { tls = true }
acl { tokens { agent = "$(secret -node-identity="$host:dc1")" } }
service {
  name  = "api"
  port  = 9000
  token = "$API_TOKEN"
  check { tcp = "127.0.0.1:9000", interval = "1s", timeout = "10s" }
  connect { sidecar_service {} }
}
END
  machine "$host" systemd-run --quiet python3 /opt/traffic.py serve
  if [ "$2" = systemd ]; then
    machine "$host" systemctl start consul
  else
    machine "$host" sh -c 'setsid consul agent -config-dir=/etc/consul.d </dev/null >consul.log 2>&1 &'
  fi
  # Set a token and register a service through the API, so that they exist only in Consul's data directory.
  wait_for 60 admin "$host" consul acl set-agent-token default "$DNS_TOKEN" || die "Consul does not answer on $host"
  TOKEN=$WEB_TOKEN api "$host" PUT /agent/service/register \
    '{"Name": "web", "Port": 8080, "Connect": {"SidecarService": {"Proxy": {"Upstreams": [{"DestinationName": "api", "LocalBindPort": 5000}]}}}}'
  TOKEN=$WEB_TOKEN api "$host" PUT /agent/check/register '{"Name": "job", "ServiceID": "web", "TTL": "1h"}'
  TOKEN=$WEB_TOKEN api "$host" PUT /agent/check/pass/job
  for service in api web; do
    if [ $service = api ]; then token=$API_TOKEN; else token=$WEB_TOKEN; fi
    if [ "$2" = systemd ]; then
      printf '[Service]\nUser=consul\nExecStart=/usr/bin/consul connect proxy -sidecar-for=%s -token=%s\n[Install]\nWantedBy=multi-user.target\n' \
        $service "$token" | write "$host" /etc/systemd/system/$service-proxy.service
      machine "$host" systemctl --quiet enable --now $service-proxy
    else
      machine "$host" sh -c "setsid consul connect proxy -sidecar-for=$service -token=$token </dev/null >$service-proxy.log 2>&1 &"
    fi
  done
}
