# The shop's part of the mesh: who may call whom, and the way in from outside.
intention "web" "db" {}
intention "edge" "web" {}

service_defaults "web" { protocol = "http" }

api_gateway "edge" {
  listeners = [{ name = "http", port = 8000, protocol = "http" }]
}

http_route "shop" {
  parents = [{ name = "edge" }]
  rules   = [{ services = [{ name = "web" }] }]
}
