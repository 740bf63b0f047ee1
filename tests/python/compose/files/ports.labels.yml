services:
  forge:
    labels: [weft.mesh=true, weft.port=3000, weft.protocol=http, "weft.public=22,3000", weft.allow=client]
  broker:
    labels: [weft.mesh=true, "weft.allow=client,logs"]
  logs:
    labels: [weft.mesh=true, weft.public=5000, weft.allow=forge]
  down:
    labels: [weft.mesh=true, weft.protocol=http, "weft.allow=*"]
  client:
    labels: [weft.mesh=true]
