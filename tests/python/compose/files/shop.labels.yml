services:
  shop.test:
    labels: [weft.mesh=true, "weft.public=80,443"]
  api:
    labels: [weft.mesh=true, weft.protocol=http, "weft.allow=shop-test,exporter"]
  db:
    labels: [weft.mesh=true, weft.allow=api]
  exporter:
    labels: [weft.mesh=true]
  cache:
    labels: [weft.mesh=true, weft.allow=api]
