# Each function of scenarios.py starts some of these.
x-server: &server
  image: stub
  command: stub serve tcp:5432 udp:5432
  expose: [5432]

services:
  db:
    <<: *server
    labels: [weft.mesh=true, "weft.allow=web,job,checks-mesh-name,vpn"]
  web: {image: stub, labels: [weft.mesh=true]}
  job: {image: stub, labels: [weft.mesh=true]}
  internal-job: {image: stub, networks: [internal], labels: [weft.mesh=true]}
  vpn:
    <<: *server
    labels: [weft.mesh=true, weft.allow=web]
  few-ports:
    image: stub
    sysctls: {net.ipv4.ip_local_port_range: 40000 41000}
    labels: [weft.mesh=true]
  plain: *server
  published:
    <<: *server
    ports: ["8080:5432"]
  late:
    image: stub
    expose: [6000]
    labels: [weft.mesh=true, weft.allow=job]
  unchecked:
    <<: *server
    healthcheck: {test: exit 0, interval: 1h}
    labels: [weft.mesh=true, weft.service=ledger, "weft.allow=web,internal-job,vpn"]
  checks-itself:
    <<: *server
    healthcheck: {test: stub call tcp checks-itself 5432, interval: 3s, retries: 1}
    labels: [weft.mesh=true]
  checks-mesh-name:
    <<: *server
    healthcheck: {test: stub call tcp db.virtual.consul 5432, interval: 3s, retries: 1}
    labels: [weft.mesh=true]
  isolated:
    <<: *server
    networks: [isolating]
    labels: [weft.mesh=true, weft.allow=isolated]

networks:
  internal: {internal: true}
  isolating:
    driver_opts: {com.docker.network.bridge.enable_icc: "false"}
    enable_ipv6: true
    ipam: {config: [{subnet: 172.29.1.0/24}, {subnet: "fd00:29::/64"}]}
  default:
    ipam: {config: [{subnet: 172.29.0.0/24}]}
