# shellcheck shell=bash
# A development agent with the HTTP services orders and orders-next, and a certificate for a gateway in front of them.
sample_agent || return
sample_http_server orders 9001 "your orders" && sample_use_http orders || return
sample_http_server orders-next 9002 "your new orders" && sample_use_http orders-next || return
cat >services.hcl <<'END'
services {
  name = "orders"
  port = 9001
  connect { sidecar_service {} }
}
services {
  name = "orders-next"
  port = 9002
  connect { sidecar_service {} }
}
END

# sample_is_healthy SERVICE
sample_is_healthy() {
  [[ $(curl -sf "http://127.0.0.1:8500/v1/health/connect/$1?passing") = *sidecar-proxy* ]]
}

weft services register services.hcl >/dev/null || return
sample_wait sample_is_healthy orders && sample_wait sample_is_healthy orders-next || return
echo "Registered the HTTP services orders and orders-next from services.hcl."

weft tls ca create -domain shop >tls.log 2>&1 &&
  weft tls cert create -server -domain shop -additional-dnsname api.shop.example >>tls.log 2>&1 &&
  mv shop-agent-ca.pem shop-ca.pem && mv dc1-server-shop-0.pem shop.pem && mv dc1-server-shop-0-key.pem shop-key.pem || return
echo "Created shop.pem and shop-key.pem for api.shop.example. The certificate of their CA is shop-ca.pem."
