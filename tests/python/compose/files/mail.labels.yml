services:
  resolver:
    labels: [weft.mesh=true, "weft.allow=smtp,webmail"]
  smtp:
    labels: [weft.mesh=true, weft.public=25, weft.allow=webmail]
  webmail:
    labels: [weft.mesh=true]
  filter:
    labels: [weft.mesh=true, weft.allow=resolver]
