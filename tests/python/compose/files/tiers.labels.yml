services:
  proxy:
    labels: [weft.mesh=true, weft.public=80]
  app:
    labels: [weft.mesh=true, weft.protocol=http, weft.allow=proxy]
  migrate:
    labels: [weft.mesh=true]
  worker:
    labels: [weft.mesh=true]
  db:
    labels: [weft.mesh=true, weft.port=5432, "weft.allow=app,migrate,worker,proxy"]
  session_store:
    labels: [weft.mesh=true, weft.allow=app]
