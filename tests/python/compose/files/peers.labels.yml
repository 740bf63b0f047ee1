services:
  node1:
    labels: [weft.mesh=true, weft.service=storage, weft.protocol=http, "weft.allow=storage,balancer"]
  node2:
    labels: [weft.mesh=true, weft.service=storage, weft.protocol=http, "weft.allow=storage,balancer"]
  queue:
    labels: [weft.mesh=true, "weft.allow=queue,storage"]
  balancer:
    labels: [weft.mesh=true]
