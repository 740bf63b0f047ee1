# The second cluster. Its only server also has the mesh gateway and the payments.
datacenter               = "away"
default_intention_policy = "deny"

service {
  name = "mesh-gateway"
  kind = "mesh-gateway"
  port = 8443
}

service {
  id   = "payments-1"
  name = "payments"
  port = 9001
  connect {
    sidecar_service {
      proxy { local_service_address = "127.31.177.41" }
    }
  }
  check {
    http     = "http://127.31.177.41:9001/health"
    interval = "5s"
    timeout  = "2s"
  }
}

service {
  id   = "payments-2"
  name = "payments"
  port = 9002
  connect {
    sidecar_service {
      proxy { local_service_address = "127.31.177.41" }
    }
  }
  check {
    http     = "http://127.31.177.41:9002/health"
    interval = "5s"
    timeout  = "2s"
  }
}
