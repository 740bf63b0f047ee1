services:
  proxy:
    labels: [weft.mesh=true, weft.public=80]
