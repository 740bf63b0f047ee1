# Instances that call each other: replicas, and two Compose services that are one service. One is unhealthy, and one not checked yet.
x-node: &node
  image: stub
  command: stub serve http:9000 tcp:9001 udp:7946
  expose: [9000, 9001]
  networks:
    default: {aliases: [nodes]}

services:
  node1:
    <<: *node
    hostname: first.storage.test
    healthcheck: {test: exit 1, interval: 3s, retries: 1}
  node2:
    <<: *node
    healthcheck: {test: exit 0, interval: 1h}
  queue:
    image: stub
    command: stub serve greet:4222 tcp:6222 udp:6222
    expose: [4222]
    deploy: {replicas: 3}
  balancer:
    image: stub
