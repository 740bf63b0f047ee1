service {
  name = "stock"
  port = 9002
  connect {
    sidecar_service {}
  }
  check {
    http     = "http://127.0.0.1:9002/health"
    interval = "5s"
    timeout  = "2s"
  }
}

service {
  name = "currency"
  port = 9003
  connect {
    sidecar_service {}
  }
  check {
    tcp      = "127.0.0.1:9003"
    interval = "5s"
    timeout  = "2s"
  }
}
