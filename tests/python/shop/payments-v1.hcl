service {
  name = "payments"
  port = 9001
  meta = { version = "v1" }
  connect {
    sidecar_service {}
  }
  check {
    http     = "http://127.0.0.1:9001/health"
    interval = "5s"
    timeout  = "2s"
  }
}
