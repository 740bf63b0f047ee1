# Who may call whom.
intention "edge" "nginx" {}
intention "nginx" "app" {}
intention "app" "redis" {}

service_defaults "nginx" { protocol = "http" }
service_defaults "app" { protocol = "http" }

# The way in from outside.
api_gateway "edge" {
  listeners = [{ name = "http", port = 8888, protocol = "http" }]
}

http_route "shop" {
  parents = [{ name = "edge" }]
  rules   = [{ services = [{ name = "nginx" }] }]
}

# What the cluster `west` may call.
exported_services "default" {
  services = [{ name = "app", consumers = [{ peer = "west" }] }]
}

intention "report" "app" { peer = "west" }
