# For clients outside the mesh.
services {
  name = "edge"
  kind = "api-gateway"
}

# For services of other clusters.
services {
  name = "mesh-gateway"
  kind = "mesh-gateway"
  port = 8443
}
