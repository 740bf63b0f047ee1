# promtool test rules weft.rules.test.yml
# One case for each alert of weft.rules.yml. The alert fires for datacenter `ill`, and not for `well`, which stays just below
# the limit. Each case expects the complete list of firing alerts, so it also fails if another alert fires.
rule_files: [weft.rules.yml]
evaluation_interval: 1m
tests:

# All servers respond, but there is no leader.
- interval: 1m
  input_series:
  - {series: 'up{job="weft", datacenter="well", instance="s1"}', values: '1+0x10'}
  - {series: 'up{job="weft", datacenter="ill", instance="s1"}', values: '1+0x10'}
  - {series: 'weft_raft_is_leader{datacenter="well", instance="s1"}', values: '0+0x10'}
  - {series: 'weft_raft_is_leader{datacenter="well", instance="s2"}', values: '1+0x10'}
  - {series: 'weft_raft_is_leader{datacenter="ill", instance="s1"}', values: '0+0x10'}
  - {series: 'weft_raft_is_leader{datacenter="ill", instance="s2"}', values: '0+0x10'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="WeftNoLeader", datacenter="ill"}', value: 1}]

# All servers are down, so no series shows a leader.
- interval: 1m
  input_series:
  - {series: 'up{job="weft", datacenter="ill", instance="a1"}', values: '1+0x10'}
  - {series: 'weft_raft_is_leader{datacenter="ill", instance="s1"}', values: '1 1 1 stale'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="WeftNoLeader", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'up{job="weft", datacenter="well", instance="s1"}', values: '1 1 1 1 0 1 1 1 1 1 1'}
  - {series: 'up{job="weft", datacenter="ill", instance="s1"}', values: '1 1 1 1 0 0 0 0 0 0 0'}
  - {series: 'weft_raft_term{datacenter="well", instance="s1"}', values: '7 7 7 7 stale 7+0x5'}
  - {series: 'weft_raft_term{datacenter="ill", instance="s1"}', values: '7 7 7 7 stale'}
  - {series: 'weft_raft_is_leader{datacenter="well", instance="s2"}', values: '1+0x10'}
  - {series: 'weft_raft_is_leader{datacenter="ill", instance="s2"}', values: '1+0x10'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="WeftServerDown", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_raft_leader_changes_total{datacenter="well", instance="s1"}', values: '0 0 1 2 3+0x11'}
  - {series: 'weft_raft_leader_changes_total{datacenter="ill", instance="s1"}', values: '0 0 1 2 3 4+0x10'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 15m
    exp_samples: [{labels: '{alertname="WeftLeaderChanges", datacenter="ill"}', value: 1}]

# Writes that take longer than half a second: 2 in 100 in `ill`, 1 in 200 in `well`.
- interval: 1m
  input_series:
  - {series: 'weft_raft_commit_duration_seconds_bucket{datacenter="well", instance="s1", le="0.4"}', values: '0+199x20'}
  - {series: 'weft_raft_commit_duration_seconds_bucket{datacenter="well", instance="s1", le="0.8"}', values: '0+200x20'}
  - {series: 'weft_raft_commit_duration_seconds_bucket{datacenter="well", instance="s1", le="+Inf"}', values: '0+200x20'}
  - {series: 'weft_raft_commit_duration_seconds_bucket{datacenter="ill", instance="s1", le="0.4"}', values: '0+98x20'}
  - {series: 'weft_raft_commit_duration_seconds_bucket{datacenter="ill", instance="s1", le="0.8"}', values: '0+100x20'}
  - {series: 'weft_raft_commit_duration_seconds_bucket{datacenter="ill", instance="s1", le="+Inf"}', values: '0+100x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftSlowWrites", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_disk_available_bytes{datacenter="well", instance="s1"}', values: '6000000000+0x10'}
  - {series: 'weft_disk_reserve_bytes{datacenter="well", instance="s1"}', values: '4294967296+0x10'}
  - {series: 'weft_disk_reserve_bytes{datacenter="ill", instance="s1"}', values: '4294967296+0x10'}
  - {series: 'weft_disk_available_bytes{datacenter="ill", instance="s1"}', values: '5000000000+0x10'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="WeftDiskNearlyFull", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_server_state_mismatch_total{datacenter="well", instance="s1"}', values: '1+0x10'}
  - {series: 'weft_server_state_mismatch_total{datacenter="ill", instance="s1"}', values: '0 0 1+0x8'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="WeftStateMismatch", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'up{job="weft", datacenter="well", instance="a1"}', values: '1 1 1 1 0 1 1 1 1 1 1'}
  - {series: 'up{job="weft", datacenter="ill", instance="a1"}', values: '1 1 1 1 0 0 0 0 0 0 0'}
  - {series: 'weft_raft_is_leader{datacenter="well", instance="s1"}', values: '1+0x10'}
  - {series: 'weft_raft_is_leader{datacenter="ill", instance="s1"}', values: '1+0x10'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="WeftAgentDown", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_autonomy_seconds{datacenter="well", instance="a1"}', values: '0 0 0 20 0'}
  - {series: 'weft_autonomy_seconds{datacenter="ill", instance="a1"}', values: '0 0 0 20 80'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 4m
    exp_samples: [{labels: '{alertname="WeftAgentWithoutServers", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_agent_out_of_sync{datacenter="well", instance="a1"}', values: '1 1 0 1 1 1 1 0 1 1 1'}
  - {series: 'weft_agent_out_of_sync{datacenter="ill", instance="a1"}', values: '1+0x10'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="WeftOutOfSync", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_http_requests_total{datacenter="well", instance="s1", class="2xx"}', values: '0+96x20'}
  - {series: 'weft_http_requests_total{datacenter="well", instance="s1", class="5xx"}', values: '0+4x20'}
  - {series: 'weft_http_requests_total{datacenter="ill", instance="s1", class="2xx"}', values: '0+94x20'}
  - {series: 'weft_http_requests_total{datacenter="ill", instance="s1", class="5xx"}', values: '0+6x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftRequestsFail", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_gossip_clock_skew_seconds{datacenter="well", instance="a1"}', values: '1.5+0x10'}
  - {series: 'weft_gossip_clock_skew_seconds{datacenter="ill", instance="a1"}', values: '2.5+0x10'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="WeftClockSkew", datacenter="ill"}', value: 1}]

# The proxy of the called service counts the same requests again; the alert must ignore these (`inbound`).
- interval: 1m
  input_series:
  - {series: 'weft_proxy_requests_total{datacenter="well", direction="outbound", source="web", destination="db", status="2xx"}', values: '0+96x20'}
  - {series: 'weft_proxy_requests_total{datacenter="well", direction="outbound", source="web", destination="db", status="5xx"}', values: '0+4x20'}
  - {series: 'weft_proxy_requests_total{datacenter="well", direction="inbound", source="web", destination="db", status="5xx"}', values: '0+9x20'}
  - {series: 'weft_proxy_requests_total{datacenter="ill", direction="outbound", source="web", destination="db", status="2xx"}', values: '0+94x20'}
  - {series: 'weft_proxy_requests_total{datacenter="ill", direction="outbound", source="web", destination="db", status="5xx"}', values: '0+3x20'}
  - {series: 'weft_proxy_requests_total{datacenter="ill", direction="outbound", source="web", destination="db", status="none"}', values: '0+3x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftCallsFail", datacenter="ill"}', value: 1}]

# A connection that was closed because it was idle is no reason for an alert.
- interval: 1m
  input_series:
  - {series: 'weft_proxy_refusals_total{datacenter="well", direction="outbound", source="web", destination="db", reason="proxy.idle"}', values: '0+1x20'}
  - {series: 'weft_proxy_refusals_total{datacenter="ill", direction="outbound", source="web", destination="db", reason="proxy.no_endpoint"}', values: '0+1x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftServiceUnreachable", datacenter="ill"}', value: 1}]

# One denied call in `well`, repeated ones in `ill`.
- interval: 1m
  input_series:
  - {series: 'weft_proxy_refusals_total{datacenter="well", direction="inbound", source="web", destination="db", reason="intention.deny"}', values: '0 0 1+0x18'}
  - {series: 'weft_proxy_refusals_total{datacenter="ill", direction="inbound", source="web", destination="db", reason="intention.deny"}', values: '0+1x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftCallsDenied", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_proxy_handshakes_refused_total{datacenter="well", destination="db", reason="tls.not_tls"}', values: '0 0 1+0x18'}
  - {series: 'weft_proxy_handshakes_refused_total{datacenter="ill", destination="db", reason="tls.not_tls"}', values: '0+1x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftCallersUnproven", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_proxy_faults{datacenter="well", instance="a1"}', values: '1 1 0+0x8'}
  - {series: 'weft_proxy_faults{datacenter="ill", instance="a1"}', values: '1+0x10'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 10m
    exp_samples: [{labels: '{alertname="WeftProxyFaults", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_proxy_process_restarts_total{datacenter="well", instance="a1"}', values: '0 0 1+0x28'}
  - {series: 'weft_proxy_process_restarts_total{datacenter="ill", instance="a1"}', values: '0 0 1 1 2+0x26'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 30m
    exp_samples: [{labels: '{alertname="WeftProxyRestarts", datacenter="ill"}', value: 1}]

# In `well` the service was deregistered: its certificate expires, and no renewal fails.
- interval: 1m
  input_series:
  - {series: 'weft_agent_leaf_expires_seconds{datacenter="well", instance="a1"}', values: '80000-60x30'}
  - {series: 'weft_agent_leaves_made_total{datacenter="well", instance="a1", result="made"}', values: '5+0x30'}
  - {series: 'weft_agent_leaf_expires_seconds{datacenter="ill", instance="a1"}', values: '80000-60x30'}
  - {series: 'weft_agent_leaves_made_total{datacenter="ill", instance="a1", result="failed"}', values: '0+1x30'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 30m
    exp_samples: [{labels: '{alertname="WeftLeafNotRenewed", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_tls_certificate_expires_seconds{datacenter="well", instance="s1", interface="https"}', values: '1300000+0x20'}
  - {series: 'weft_tls_certificate_expires_seconds{datacenter="ill", instance="s1", interface="https"}', values: '1200000+0x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftTlsCertificateExpires", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_tls_ca_expires_seconds{datacenter="well", instance="s1"}', values: '7900000+0x20'}
  - {series: 'weft_tls_ca_expires_seconds{datacenter="ill", instance="s1"}', values: '7700000+0x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftClusterCaExpires", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_gateway_certificate_expires_seconds{datacenter="well", instance="s1", gateway="edge", source="inline-certificate shop"}', values: '1300000+0x20'}
  - {series: 'weft_gateway_certificate_expires_seconds{datacenter="ill", instance="s1", gateway="edge", source="inline-certificate shop"}', values: '1200000+0x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftGatewayTlsExpires", datacenter="ill"}', value: 1}]

# Servers that are not the leader report 0.
- interval: 1m
  input_series:
  - {series: 'weft_ca_root_expires_seconds{datacenter="well", instance="s1"}', values: '0+0x20'}
  - {series: 'weft_raft_is_leader{datacenter="well", instance="s1"}', values: '0+0x20'}
  - {series: 'weft_ca_root_expires_seconds{datacenter="well", instance="s2"}', values: '2700000-60x20'}
  - {series: 'weft_raft_is_leader{datacenter="well", instance="s2"}', values: '1+0x20'}
  - {series: 'weft_ca_root_expires_seconds{datacenter="ill", instance="s1"}', values: '2500000-60x20'}
  - {series: 'weft_raft_is_leader{datacenter="ill", instance="s1"}', values: '1+0x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftRootExpires", datacenter="ill"}', value: 1}]

# Certificates of 160 hours, of 90 days and of one hour. In the last datacenter, an upgraded server leads after ten minutes.
- interval: 1m
  input_series:
  - {series: 'weft_acme_certificate_expires_seconds{datacenter="short-lived", instance="s1", certificate="shop"}', values: '576000-60x20'}
  - {series: 'weft_acme_renewal_overdue_seconds{datacenter="short-lived", instance="s1", certificate="shop"}', values: '0+0x20'}
  - {series: 'weft_acme_certificate_expires_seconds{datacenter="retrying", instance="s1", certificate="shop"}', values: '192000-60x20'}
  - {series: 'weft_acme_renewal_overdue_seconds{datacenter="retrying", instance="s1", certificate="shop"}', values: '0+60x20'}
  - {series: 'weft_acme_certificate_expires_seconds{datacenter="short-lived-overdue", instance="s1", certificate="shop"}', values: '188000-60x20'}
  - {series: 'weft_acme_renewal_overdue_seconds{datacenter="short-lived-overdue", instance="s1", certificate="shop"}', values: '4000+60x20'}
  - {series: 'weft_acme_certificate_expires_seconds{datacenter="overdue", instance="s1", certificate="shop"}', values: '2588000-60x20'}
  - {series: 'weft_acme_renewal_overdue_seconds{datacenter="overdue", instance="s1", certificate="shop"}', values: '4000+60x20'}
  - {series: 'weft_acme_certificate_expires_seconds{datacenter="one-hour-overdue", instance="s1", certificate="shop"}', values: '600-60x10 0+0x9'}
  - {series: 'weft_acme_renewal_overdue_seconds{datacenter="one-hour-overdue", instance="s1", certificate="shop"}', values: '600+60x20'}
  - {series: 'weft_acme_certificate_expires_seconds{datacenter="never-issued", instance="s1", certificate="shop"}', values: '0+0x20'}
  - {series: 'weft_acme_renewal_overdue_seconds{datacenter="never-issued", instance="s1", certificate="shop"}', values: '0+60x20'}
  - {series: 'weft_acme_certificate_expires_seconds{datacenter="upgraded", instance="s1", certificate="shop"}', values: '1800000-60x10 stale'}
  - {series: 'weft_acme_certificate_expires_seconds{datacenter="upgraded", instance="s2", certificate="shop"}', values: '_x10 1799400-60x10'}
  - {series: 'weft_acme_renewal_overdue_seconds{datacenter="upgraded", instance="s2", certificate="shop"}', values: '_x10 792600+60x10'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="WeftGatewayCertificateExpires", datacenter="short-lived-overdue"}', value: 1}
    - {labels: '{alertname="WeftGatewayCertificateExpires", datacenter="overdue"}', value: 1}
    - {labels: '{alertname="WeftGatewayCertificateExpires", datacenter="one-hour-overdue"}', value: 1}
    - {labels: '{alertname="WeftGatewayCertificateExpires", datacenter="never-issued"}', value: 1}
    - {labels: '{alertname="WeftGatewayCertificateExpires", datacenter="upgraded"}', value: 1}

# Leaders before weft 0.3 report only the validity. Another server leads after ten minutes.
- interval: 1m
  input_series:
  - {series: 'weft_acme_certificate_expires_seconds{datacenter="well", instance="s1", certificate="shop"}', values: '1900000-60x30'}
  - {series: 'weft_acme_certificate_expires_seconds{datacenter="ill", instance="s1", certificate="shop"}', values: '1800000-60x10 stale'}
  - {series: 'weft_acme_certificate_expires_seconds{datacenter="ill", instance="s2", certificate="shop"}', values: '_x10 1799400-60x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftGatewayCertificateExpires", datacenter="ill"}', value: 1}]

# The metric is a point in time; the clock of this test starts at 0.
- interval: 1m
  input_series:
  - {series: 'weft_join_certificate_expires_seconds{datacenter="well", instance="a1"}', values: '700000+0x20'}
  - {series: 'weft_join_certificate_expires_seconds{datacenter="ill", instance="a1"}', values: '600000+0x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftAgentCertificateExpires", datacenter="ill"}', value: 1}]

- interval: 1m
  input_series:
  - {series: 'weft_limit_used{datacenter="well", instance="a1", limit="views"}', values: '79+0x20'}
  - {series: 'weft_limit_max{datacenter="well", instance="a1", limit="views"}', values: '100+0x20'}
  - {series: 'weft_limit_used{datacenter="ill", instance="a1", limit="views"}', values: '80+0x20'}
  - {series: 'weft_limit_max{datacenter="ill", instance="a1", limit="views"}', values: '100+0x20'}
  promql_expr_test:
  - expr: count by (alertname, datacenter) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{alertname="WeftLimitNearlyReached", datacenter="ill"}', value: 1}]
