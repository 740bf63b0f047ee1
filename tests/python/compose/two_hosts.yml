# two_hosts.py starts this file on two hosts, as the same project.
x-server: &server
  image: stub
  command: stub serve tcp:5432
  expose: [5432]
  environment: {STUB_NAME: $HOST_NAME}

services:
  web: {image: stub, labels: [weft.mesh=true]}
  db:
    <<: *server
    labels: [weft.mesh=true, weft.allow=web]
  cache:
    <<: *server
    labels: [weft.mesh=true, weft.allow=web, weft.scope=failover]
  api:
    <<: *server
    labels: [weft.mesh=true, weft.allow=web, weft.scope=cluster]
