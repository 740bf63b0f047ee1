service {
  name = "web"
  port = 8080
  connect {
    sidecar_service {
      proxy {
        upstreams = [
          { destination_name = "api", local_bind_port = 5000 },
          { destination_name = "stock", local_bind_port = 5001 },
        ]
      }
    }
  }
  check {
    http     = "http://127.0.0.1:8080/health"
    interval = "5s"
    timeout  = "2s"
  }
}
