# Exports app to the service `report` of the cluster `west`.
exported_services "default" {
  services = [{ name = "app", consumers = [{ peer = "west" }] }]
}

intention "report" "app" { peer = "west" }
