# The demo's shop on five machines, for a test that has no Docker to read labels from. It replaces services of docker-compose.yml.
x-options: &options >-
  allow_unencrypted = true allow_open_http = true default_intention_policy = "deny" leave_on_terminate = false
  retry_join = ["172.31.177.11", "172.31.177.12", "172.31.177.13"] retry_interval = "1s"

x-service: &service
  entrypoint: ["/weft-demo"]

services:
  server-1:
    command: ["agent", "-server", "-node=server-1", "-bootstrap-expect=3", "-data-dir=/data", "-bind=172.31.177.11", "-client=0.0.0.0", "-hcl", *options]
    volumes: ["server-1:/data"]
    networks: { shop: { ipv4_address: 172.31.177.11 } }
  server-2:
    command: ["agent", "-server", "-node=server-2", "-bootstrap-expect=3", "-data-dir=/data", "-bind=172.31.177.12", "-client=0.0.0.0", "-hcl", *options]
    volumes: ["server-2:/data"]
    networks: { shop: { ipv4_address: 172.31.177.12 } }
  server-3:
    command: ["agent", "-server", "-node=server-3", "-bootstrap-expect=3", "-data-dir=/data", "-bind=172.31.177.13", "-client=0.0.0.0", "-hcl", *options]
    volumes: ["server-3:/data"]
    networks: { shop: { ipv4_address: 172.31.177.13 } }
  agent:
    command: ["agent", "-node=web", "-data-dir=/data", "-bind=172.31.177.21", "-client=0.0.0.0", "-ui", "-config-file=/services.hcl", "-hcl", *options]
    volumes: ["agent:/data", "./tests/python/shop/web.hcl:/services.hcl:ro"]
    networks: { shop: { ipv4_address: 172.31.177.21 } }
  agent-api:
    command: ["agent", "-node=api", "-data-dir=/data", "-bind=172.31.177.22", "-client=0.0.0.0", "-config-file=/services.hcl", "-hcl", *options]
    volumes: ["agent-api:/data", "./tests/python/shop/api.hcl:/services.hcl:ro"]
    networks: { shop: { ipv4_address: 172.31.177.22 } }
  agent-payments-1:
    command: ["agent", "-node=payments-1", "-data-dir=/data", "-bind=172.31.177.23", "-client=0.0.0.0", "-config-file=/services.hcl", "-hcl", *options]
    volumes: ["agent-payments-1:/data", "./tests/python/shop/payments-v1.hcl:/services.hcl:ro"]
    networks: { shop: { ipv4_address: 172.31.177.23 } }
  agent-payments-2:
    command: ["agent", "-node=payments-2", "-data-dir=/data", "-bind=172.31.177.24", "-client=0.0.0.0", "-config-file=/services.hcl", "-hcl", *options]
    volumes: ["agent-payments-2:/data", "./tests/python/shop/payments-v2.hcl:/services.hcl:ro"]
    networks: { shop: { ipv4_address: 172.31.177.24 } }
  agent-back:
    command: ["agent", "-node=back", "-data-dir=/data", "-bind=172.31.177.25", "-client=0.0.0.0", "-config-file=/services.hcl", "-hcl", *options]
    volumes: ["agent-back:/data", "./tests/python/shop/back.hcl:/services.hcl:ro"]
    networks: { shop: { ipv4_address: 172.31.177.25 } }

  web:
    <<: *service
    command: ["web", "0.0.0.0:8080", "127.0.0.1:5000", "127.0.0.1:5001"]
    network_mode: "service:agent"
  api:
    <<: *service
    command: ["api", "127.0.0.1:9000", "127.0.0.1:5000", "127.0.0.1:5001", "127.0.0.1:5002"]
    network_mode: "service:agent-api"
  payments-v1:
    <<: *service
    command: ["payments", "127.0.0.1:9001", "v1"]
    network_mode: "service:agent-payments-1"
  payments-v2:
    <<: *service
    command: ["payments", "127.0.0.1:9001", "v2"]
    network_mode: "service:agent-payments-2"
  stock:
    <<: *service
    command: ["stock", "127.0.0.1:9002"]
    network_mode: "service:agent-back"
  currency:
    <<: *service
    command: ["currency", "127.0.0.1:9003"]
    network_mode: "service:agent-back"

  customer:
    <<: *service
    command: ["customer", "127.0.0.1:8080"]
    network_mode: "service:agent"
  welcome:
    <<: *service
    command: ["welcome", "127.0.0.1:8500", "127.0.0.1:8080"]
    network_mode: "service:agent"
