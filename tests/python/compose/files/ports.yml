# Several ports in a container: HTTP beside another protocol, a listener that is not exposed, and each way to publish a port.
services:
  forge:
    image: stub
    command: stub serve http:3000 greet:22 http:6060
    ports: ["3000:3000", "2222:22"]
  broker:
    image: stub
    hostname: broker1
    command: stub serve tcp:9092 tcp:19092 tcp:0.0.0.0:9999
    ports: ["9092:9092"]
  logs:
    image: stub
    container_name: log_collector
    command: stub serve tcp:5000 udp:5000 udp:5140 udp:8125 http:9600
    ports: ["5000:5000", "5000:5000/udp", "5140:5140/udp", "127.0.0.1:8125:8125/udp", "127.0.0.1::9600"]
  down:
    image: stub
    expose: [80]
  client:
    image: stub
  neighbour:
    image: stub
    command: stub serve http:80
    ports: ["8080:80"]
