# shellcheck shell=bash
# A development agent in whose mesh shop calls the HTTP service orders, and an issuer of JSON Web Tokens.
sample_require openssl && sample_agent && sample_http_server orders 9001 "three orders" && sample_use_http orders || return
echo healthy >orders/health
cat >services.hcl <<'END'
services {
  name = "orders"
  port = 9001
  connect { sidecar_service {} }
}
services {
  name = "shop"
  port = 8080
  connect {
    sidecar_service {
      proxy { upstreams = [{ destination_name = "orders", local_bind_port = 5000 }] }
    }
  }
}
END
weft services register services.hcl >/dev/null && sample_wait curl -sf http://127.0.0.1:5000/ || return
echo "Registered shop and orders from services.hcl. A request to 127.0.0.1:5000 is a call from shop to orders."

sample_http_server issuer 9000 "sample issuer" && python3 "$SAMPLE_SOURCE/programs/issue_jwts.py" issuer/keys.json || return
echo "Wrote the tokens buyer.jwt and guest.jwt. Their issuer publishes its keys at http://127.0.0.1:9000/keys.json."
