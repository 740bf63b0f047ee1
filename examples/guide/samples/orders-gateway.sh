# shellcheck shell=bash
# A development agent with the HTTP service orders, and the API gateway edge, which has no routes yet.
# The response of orders is long enough for the gateway to compress it.
sample_agent && sample_http_server orders 9001 "$(seq -f 'order %g' 200)" && sample_use_http orders || return
cat >services.hcl <<'END'
services {
  name = "orders"
  port = 9001
  connect { sidecar_service {} }
}
services {
  kind    = "api-gateway"
  name    = "edge"
  address = "127.0.0.1"
  port    = 8080
}
END
cat >edge.hcl <<'END'
Kind      = "api-gateway"
Name      = "edge"
Listeners = [{ Name = "web", Port = 8080, Protocol = "http" }]
END

sample_orders_is_healthy() {
  [[ $(curl -sf 'http://127.0.0.1:8500/v1/health/connect/orders?passing') = *orders-sidecar-proxy* ]]
}

weft config write edge.hcl >/dev/null && weft services register services.hcl >/dev/null || return
sample_wait sample_orders_is_healthy && sample_wait curl -s http://127.0.0.1:8080/ || return
echo "Registered the HTTP service orders, and the API gateway edge at 127.0.0.1:8080. The gateway has no routes yet."
