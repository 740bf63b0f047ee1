services:
  wiki:
    image: stub
    container_name: wiki
    command: stub serve http:80
    expose: [80]
    networks: [front, default]
  blog:
    image: stub
    command: stub serve http:2368
    networks:
      front: {aliases: [blog, news]}
  # The proxy has no network in common with this service, and calls its published port.
  admin:
    image: stub
    command: stub serve http:9000 tcp:9001
    ports: ["9900:9000", "9901:9001"]

networks:
  front: {external: true}
