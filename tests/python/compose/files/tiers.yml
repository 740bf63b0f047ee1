# A network for each store, an order of starts, a job, a worker without a port, and a database without root or an exposed port.
services:
  proxy:
    image: stub
    command: stub serve http:80
    ports: ["80:80"]
    networks: [front]
  app:
    image: stub
    command: sh -c "stub call tcp db 5432 && exec stub serve http:3000"
    expose: [3000]
    links: ["session_store:sessions"]
    depends_on:
      migrate: {condition: service_completed_successfully}
    networks: [front, data, sessions]
  migrate:
    image: stub
    command: stub call tcp db 5432
    depends_on:
      db: {condition: service_healthy}
    networks: [data]
  worker:
    image: stub
    restart: always
    networks: [data, sessions]
  db:
    image: stub
    command: stub serve tcp:5432
    user: "999"
    read_only: true
    cap_drop: [ALL]
    healthcheck: {test: stub call tcp db 5432, interval: 3s}
    networks: [data]
  session_store:
    image: stub
    command: stub serve tcp:6379
    expose: [6379]
    healthcheck: {test: stub call tcp localhost 6379}
    networks: [sessions]

networks:
  front:
  data: {internal: true}
  sessions:
