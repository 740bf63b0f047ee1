# Containers without a network of the project: in that of another container, of the host, and in Docker's default one.
services:
  tunnel:
    image: stub
    command: stub serve tcp:1080
    ports: ["8112:8112"]
    expose: [1080]
  downloader:
    image: stub
    command: stub serve http:8112 udp:6881 tcp:127.0.0.1:5800
    network_mode: service:tunnel
  index:
    image: stub
    command: stub serve tcp:9117 udp:9117
    expose: [9117]
  library:
    image: stub
    command: stub serve tcp:8989
    expose: [8989]
  media:
    image: stub
    command: stub serve http:32400
    network_mode: host
  legacy:
    image: stub
    command: stub serve tcp:8000
    ports: ["8000:8000"]
    network_mode: bridge
