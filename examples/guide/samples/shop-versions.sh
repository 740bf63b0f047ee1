# shellcheck shell=bash
# A development agent with two versions of the service shop, and the service web, which calls shop.
sample_agent && sample_http_server shop-v1 9001 "shop v1" && sample_http_server shop-v2 9002 "shop v2" || return
cat >services.hcl <<'END'
services {
  id   = "shop-1"
  name = "shop"
  port = 9001
  meta = { version = "v1" }
  connect { sidecar_service {} }
}
services {
  id   = "shop-2"
  name = "shop"
  port = 9002
  meta = { version = "v2" }
  connect { sidecar_service {} }
}
services {
  name = "web"
  port = 8080
  connect {
    sidecar_service {
      proxy { upstreams = [{ destination_name = "shop", local_bind_port = 5000 }] }
    }
  }
}
END

# sample_shop_responds_with TEXT
sample_shop_responds_with() {
  [ "$(curl -sf http://127.0.0.1:5000/)" = "$1" ]
}

weft services register services.hcl >/dev/null || return
sample_wait sample_shop_responds_with "shop v1" && sample_wait sample_shop_responds_with "shop v2" || return
echo "Registered web and two versions of shop from services.hcl. A request to 127.0.0.1:5000 is a call from web to shop."
