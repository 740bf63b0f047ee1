services:
  wiki:
    labels: [weft.mesh=true, weft.allow=edge/proxy]
  blog:
    labels: [weft.mesh=true, "weft.allow=edge/proxy,wiki"]
  admin:
    labels: [weft.mesh=true, weft.allow=edge/proxy]
