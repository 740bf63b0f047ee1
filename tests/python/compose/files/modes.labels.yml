services:
  tunnel:
    labels: [weft.mesh=true]
  downloader:
    labels: [weft.mesh=true, weft.public=8112, weft.allow=library]
  index:
    labels: [weft.mesh=true, weft.allow=downloader]
  library:
    labels: [weft.mesh=true, weft.allow=tunnel]
  media:
    labels: [weft.mesh=true]
  legacy:
    labels: [weft.mesh=true, weft.public=8000, weft.allow=library]
