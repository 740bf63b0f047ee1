# A reverse proxy in a project of its own. Applications in other projects join its network.
services:
  proxy:
    image: stub
    command: stub serve http:80
    ports: ["8000:80"]
    extra_hosts: ["host.docker.internal:host-gateway"]
    networks: [front]

networks:
  front: {name: front}
