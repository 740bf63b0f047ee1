# Scrapes the agents of all machines that have a service in the catalog, which includes all servers. One agent provides the
# list. The labels `instance` (the name of the node) and `datacenter` are needed by the alerts and dashboards.
# docker-compose.yml uses this file unchanged (profile `observability`). For your own machines change `server`, and the port
# if `ports.http` is another one.
global:
  scrape_interval: 5s   # short, so that the demo shows changes soon; 15s is enough in production
  evaluation_interval: 5s

rule_files: [weft.rules.yml]

scrape_configs:
- job_name: weft
  metrics_path: /v1/agent/metrics
  params: {format: [prometheus]}
  # Servers that were set up with `weft init` accept other machines only with TLS, on port 8501, and require a client
  # certificate (`weft tls cert create -cli`). For them, uncomment these lines, add both settings to consul_sd_configs too,
  # and replace 8500 with 8501 below.
  # scheme: https
  # tls_config: {ca_file: consul-agent-ca.pem, cert_file: dc1-cli-consul-0.pem, key_file: dc1-cli-consul-0-key.pem}
  # Their requests also need a token (`weft acl token create -policy-name=builtin/global-read-only`). Uncomment this line, and
  # add `token: SECRET_ID` to consul_sd_configs.
  # bearer_token: SECRET_ID
  consul_sd_configs:
  - server: agent:8500
    refresh_interval: 5s
  # A machine with five services is listed five times. With the same labels, these entries become one target.
  relabel_configs:
  - {source_labels: [__meta_consul_address], target_label: __address__, replacement: "${1}:8500"}
  - {source_labels: [__meta_consul_node], target_label: instance}
  - {source_labels: [__meta_consul_dc], target_label: datacenter}
