# A shop in a mesh: three servers, one agent for this host, six containers with labels, and a customer.
#   docker compose up      then http://localhost:8080; ./demo.sh has things to try
#   docker compose --profile observability up      as well: dashboards at http://localhost:3000, Prometheus at 9090, and
#                                                  traces of one request in ten at 16686
#   docker compose --profile peers up              as well: a second cluster, whose payments replace those of the shop when it
#                                                  has none; see ./demo.sh lose-home
# The agents listen only on loopback addresses of this host, so they need no keys. Services use mutual TLS all the same.
# For machines that matter: `weft init`, and examples/vm-cluster.

x-weft: &weft
  image: ${WEFT_IMAGE:-weft}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: ["/tmp"]
  restart: unless-stopped

x-local: &local
  <<: *weft
  network_mode: host
  userns_mode: host

x-server: &server
  <<: *local
  healthcheck: { test: ["CMD", "/weft", "check", "-only=servers.leader"], interval: 2s, timeout: 5s, retries: 30 }

# As in deploy/compose/weft.yml.
x-host: &host
  <<: *local
  user: "0"

x-options: &options >-
  default_intention_policy = "deny" leave_on_terminate = false
  retry_join = ["127.31.177.11", "127.31.177.12", "127.31.177.13"] retry_interval = "1s"

x-healthy: &healthy { condition: service_healthy }
x-started: &started { condition: service_started }

x-service: &service
  <<: *weft
  entrypoint: ["/weft-demo"]
  networks: [shop]
  depends_on: { agent: *healthy }

x-observer: &observer
  profiles: [observability]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped

services:
  server-1:
    <<: *server
    command: ["agent", "-server", "-node=server-1", "-bootstrap-expect=3", "-data-dir=/data", "-bind=127.31.177.11", "-client=127.31.177.11", "-hcl", *options]
    volumes: ["server-1:/data"]
    environment: ["WEFT_HTTP_ADDR=127.31.177.11:8500"]
  server-2:
    <<: *server
    command: ["agent", "-server", "-node=server-2", "-bootstrap-expect=3", "-data-dir=/data", "-bind=127.31.177.12", "-client=127.31.177.12", "-hcl", *options]
    volumes: ["server-2:/data"]
    environment: ["WEFT_HTTP_ADDR=127.31.177.12:8500"]
  server-3:
    <<: *server
    command: ["agent", "-server", "-node=server-3", "-bootstrap-expect=3", "-data-dir=/data", "-bind=127.31.177.13", "-client=127.31.177.13", "-hcl", *options]
    volumes: ["server-3:/data"]
    environment: ["WEFT_HTTP_ADDR=127.31.177.13:8500"]

  # One agent for the host. It makes services of the containers below by their labels.
  agent:
    <<: *host
    command: ["agent", "-node=host", "-data-dir=/var/lib/weft", "-bind=127.31.177.21", "-client=127.0.0.1 127.31.177.21", "-ui", "-hcl", *options,
              "-hcl=docker { enabled = true } proxy { socket = \"/run/weft-capture/proxy.sock\" }"]
    volumes: ["agent:/var/lib/weft", "sockets:/run/weft-capture", "/var/run/docker.sock:/var/run/docker.sock"]
    depends_on: { server-1: *healthy, server-2: *healthy, server-3: *healthy, proxy: *started, capture: *started }
    healthcheck: { test: ["CMD", "/weft", "connect", "ca", "get-config"], interval: 2s, timeout: 5s, retries: 30 }
  proxy:
    <<: *host
    command: ["proxy", "run", "-socket", "/run/weft-capture/proxy.sock"]
    volumes: ["sockets:/run/weft-capture"]
  capture:
    <<: *host
    command: ["capture"]
    cap_add: [SYS_ADMIN, NET_ADMIN, NET_RAW]
    volumes: ["sockets:/run/weft-capture", "/var/run/docker/netns:/run/docker/netns:ro,rslave"]

  web:
    <<: *service
    command: ["web", "0.0.0.0:8080", "api:9000", "stock:9002"]
    ports: ["127.0.0.1:8080:8080"]
    labels: [weft.mesh=true, weft.port=8080, weft.public=8080]
  api:
    <<: *service
    command: ["api", "0.0.0.0:9000", "payments:9001", "stock:9002", "currency:9003"]
    labels: [weft.mesh=true, weft.port=9000]
  payments-v1:
    <<: *service
    command: ["payments", "0.0.0.0:9001", "v1"]
    labels: [weft.mesh=true, weft.port=9001, weft.service=payments, weft.meta.version=v1]
  payments-v2:
    <<: *service
    command: ["payments", "0.0.0.0:9001", "v2"]
    labels: [weft.mesh=true, weft.port=9001, weft.service=payments, weft.meta.version=v2]
  stock:
    <<: *service
    command: ["stock", "0.0.0.0:9002"]
    labels: [weft.mesh=true, weft.port=9002]
  currency:
    <<: *service
    command: ["currency", "0.0.0.0:9003"]
    labels: [weft.mesh=true, weft.port=9003]

  customer:
    <<: *service
    command: ["customer", "web:8080"]
    depends_on: { welcome: { condition: service_completed_successfully } }
  welcome:
    <<: *local
    entrypoint: ["/weft-demo"]
    command: ["welcome", "127.0.0.1:8500", "127.0.0.1:8080"]
    depends_on: { agent: *healthy }
    restart: "no"

  # A second cluster, with the profile `peers`. Its server is the machine of its services, too.
  away:
    <<: *server
    profiles: [peers]
    command: ["agent", "-server", "-node=away", "-bootstrap-expect=1", "-data-dir=/data", "-bind=127.31.177.41", "-client=127.31.177.41", "-config-file=/services.hcl"]
    volumes: ["away:/data", "./examples/demo/config/away.hcl:/services.hcl:ro"]
    environment: ["WEFT_HTTP_ADDR=127.31.177.41:8500"]
  payments-away-1:
    <<: *local
    profiles: [peers]
    entrypoint: ["/weft-demo"]
    command: ["payments", "127.31.177.41:9001", "away"]
  payments-away-2:
    <<: *local
    profiles: [peers]
    entrypoint: ["/weft-demo"]
    command: ["payments", "127.31.177.41:9002", "away"]
  # Peers the clusters, after `welcome` has set the rules of the shop.
  peering:
    <<: *local
    profiles: [peers]
    entrypoint: ["/weft-demo"]
    command: ["peer", "127.31.177.21:8500", "127.31.177.41:8500"]
    volumes: ["./examples/demo/config/peering:/peering:ro"]
    depends_on: { welcome: { condition: service_completed_successfully }, away: { condition: service_healthy } }
    restart: "no"

  # Who watches the shop, with the profile `observability`.
  prometheus:
    <<: *observer
    image: prom/prometheus:v2.55.1
    command: ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus", "--storage.tsdb.retention.time=1d",
              "--web.listen-address=127.0.0.1:9090"]
    volumes: ["./deploy/prometheus:/etc/prometheus:ro"]
    network_mode: host
    extra_hosts: ["agent:127.0.0.1"]
  grafana:
    <<: *observer
    image: grafana/grafana:11.6.0
    environment:
      GF_SERVER_HTTP_ADDR: 127.0.0.1
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/weft-mesh.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
    volumes:
      - "./deploy/grafana/provisioning/datasources.yml:/etc/grafana/provisioning/datasources/weft.yml:ro"
      - "./deploy/grafana/provisioning/dashboards.yml:/etc/grafana/provisioning/dashboards/weft.yml:ro"
      - "./deploy/grafana/dashboards:/etc/grafana/dashboards:ro"
    network_mode: host
    extra_hosts: ["prometheus:127.0.0.1", "jaeger:127.0.0.1"]
  jaeger:
    <<: *observer
    image: jaegertracing/all-in-one:1.62.0
    command: ["--collector.otlp.http.host-port=:4318", "--memory.max-traces=10000"]
    networks: { shop: { ipv4_address: 172.31.177.33 } }
    ports: ["127.0.0.1:16686:16686"]
  # Tells the proxies of Jaeger, after `welcome` has set the rules: those of a start without this profile know nothing of it.
  tracing:
    <<: *local
    profiles: [observability]
    command: ["config", "write", "/tracing.json"]
    volumes: ["./examples/demo/config/tracing.json:/tracing.json:ro"]
    depends_on: { welcome: { condition: service_completed_successfully } }
    restart: "no"

networks:
  shop:
    ipam: { config: [{ subnet: 172.31.177.0/24, ip_range: 172.31.177.128/25 }] }

volumes:
  away:
  server-1:
  server-2:
  server-3:
  agent:
  sockets:
