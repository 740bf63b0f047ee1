# The most common structures in one file: two tiers, an internal network, IPv6, replicas, a sidecar, a neighbour without labels.
services:
  shop.test:
    image: stub
    command: stub serve http:80 udp:443 tcp:9000
    ports: ["8080:80", "8443:443/udp"]
    extra_hosts: ["host.docker.internal:host-gateway"]
    networks: [front]
  api:
    image: stub
    command: stub serve http:8000 greet:8001 udp:8125
    expose: [8000]
    deploy: {replicas: 2}
    networks:
      front: {aliases: [backend]}
      back:
  db:
    image: stub
    container_name: database
    hostname: primary
    command: stub serve greet:3306 tcp:33060 tcp:127.0.0.1:33062
    expose: [3306, 3307]
    healthcheck: {test: exit 0, interval: 1h}
    networks: [back]
  exporter:
    image: stub
    command: stub serve tcp:9104
    network_mode: service:db
  cache:
    image: stub
    command: stub serve tcp:6379
    ports: ["127.0.0.1:6379:6379"]
    networks: [front]
  neighbour:
    image: stub
    command: stub serve greet:25 udp:514
    networks: [front, back]

networks:
  front: {enable_ipv6: true}
  back: {internal: true}
