service {
  name = "api"
  port = 9000
  connect {
    sidecar_service {
      proxy {
        upstreams = [
          { destination_name = "payments", local_bind_port = 5000 },
          { destination_name = "stock", local_bind_port = 5001 },
          { destination_name = "currency", local_bind_port = 5002 },
        ]
      }
    }
  }
  check {
    http     = "http://127.0.0.1:9000/health"
    interval = "5s"
    timeout  = "2s"
  }
}
