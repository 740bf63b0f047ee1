# Alert rules for weft. List this file under `rule_files` of Prometheus; prometheus.yml, beside it, scrapes the metrics.
#   promtool test rules weft.rules.test.yml
# `critical`: something that people use does not work, or will soon stop working. `warning`: can wait until the next morning.
# docs/src/reference/alerts.md explains each alert and where to look first. Recording rules are not needed: even the most
# expensive expression reads only a few series for each pair of services.
groups:
- name: weft-servers
  rules:
  - alert: WeftNoLeader
    # Not `== 0`: if all servers are down, there is no series to compare.
    expr: count by (datacenter) (up{job="weft"} == 1) unless on (datacenter) sum by (datacenter) (weft_raft_is_leader) > 0
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: Datacenter {{ $labels.datacenter }} has no leader
      description: >-
        Writes and default reads fail. DNS, `cached` and `stale` reads and the mesh continue with the last known data.
        Check that most servers are running and can reach each other.
      runbook: docs/src/reference/alerts.md#weftnoleader

  - alert: WeftServerDown
    # An agent counts as a server if it had a Raft term within the last day; after that, WeftAgentDown covers it.
    expr: up{job="weft"} == 0 and on (datacenter, instance) max_over_time(weft_raft_term[1d])
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: Server {{ $labels.instance }} does not respond
      description: >-
        The cluster works as long as most of its servers are running: of three servers, no other one may fail now.
        Check the machine, then the end of the log of the server.
      runbook: docs/src/reference/alerts.md#weftserverdown

  - alert: WeftLeaderChanges
    expr: max by (datacenter) (increase(weft_raft_leader_changes_total[15m])) >= 4
    labels: {severity: warning}
    annotations:
      summary: The leader of {{ $labels.datacenter }} has changed {{ $value | printf "%.0f" }} times in 15 minutes
      description: >-
        Each change delays writes by up to a second. Check the servers for a slow disk, an overloaded processor and
        lost packets.
      runbook: docs/src/reference/alerts.md#weftleaderchanges

  - alert: WeftSlowWrites
    expr: >-
      histogram_quantile(0.99, sum by (datacenter, le) (rate(weft_raft_commit_duration_seconds_bucket[5m]))) > 0.5
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: One in a hundred writes in {{ $labels.datacenter }} takes {{ $value | humanizeDuration }} or more
      description: >-
        Registrations, locks and changes of health take effect late. Check the disks of the servers: usually one of
        them syncs slowly.
      runbook: docs/src/reference/alerts.md#weftslowwrites

  - alert: WeftDiskNearlyFull
    # A server refuses writes below the reserve: 5 % of the disk, or 4 GiB if that is less.
    expr: weft_disk_available_bytes < 1.25 * weft_disk_reserve_bytes
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: Server {{ $labels.instance }} has only {{ $value | humanize1024 }}B of disk space left
      description: >-
        It will soon refuse writes, and if it is the leader, all writes in the datacenter will fail; reads and the
        mesh will continue. Free some space on the disk of its `data_dir`.
      runbook: docs/src/reference/alerts.md#weftdisknearlyfull

  - alert: WeftStateMismatch
    expr: increase(weft_server_state_mismatch_total[1h]) > 0
    labels: {severity: critical}
    annotations:
      summary: Server {{ $labels.instance }} has detected that the servers have different states
      description: >-
        The server with the wrong state stops by itself, and the others continue. Search the logs of the servers for
        `state.mismatch`, and test the memory of the server that stopped. If its memory is good, this is a bug in
        weft.
      runbook: docs/src/reference/alerts.md#weftstatemismatch

- name: weft-agents
  rules:
  - alert: WeftAgentDown
    expr: up{job="weft"} == 0 unless on (datacenter, instance) max_over_time(weft_raft_term[1d])
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: The agent on {{ $labels.instance }} does not respond
      description: >-
        If the machine is running, its services can still be reached through the mesh, but DNS and health checks have
        stopped there. Check the machine and its network, then the log of the agent.
      runbook: docs/src/reference/alerts.md#weftagentdown

  - alert: WeftAgentWithoutServers
    expr: weft_autonomy_seconds > 60
    labels: {severity: warning}
    annotations:
      summary: The agent on {{ $labels.instance }} has not reached any server for {{ $value | humanizeDuration }}
      description: >-
        DNS, `cached` reads and the mesh continue there with the last known data; writes and other reads fail. Check
        the network between this machine and port 8300 of the servers.
      runbook: docs/src/reference/alerts.md#weftagentwithoutservers

  - alert: WeftOutOfSync
    expr: weft_agent_out_of_sync > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} entries of {{ $labels.instance }} are missing or outdated in the catalog"
      description: >-
        Other machines do not see the new services of this machine, or the current state of its checks. Check the log
        of its agent for the reason why the servers reject them.
      runbook: docs/src/reference/alerts.md#weftoutofsync

  - alert: WeftRequestsFail
    expr: >-
      sum by (datacenter, instance) (rate(weft_http_requests_total{class="5xx"}[5m]))
      / sum by (datacenter, instance) (rate(weft_http_requests_total[5m])) > 0.05
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value | humanizePercentage }} of the API requests to {{ $labels.instance }} fail"
      description: >-
        Programs that use this API for services, keys or locks receive errors; DNS and the mesh do not depend on it.
        Run `weft monitor -log-level=debug` on this machine to see the reasons.
      runbook: docs/src/reference/alerts.md#weftrequestsfail

  - alert: WeftClockSkew
    expr: weft_gossip_clock_skew_seconds > 2
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The clock of {{ $labels.instance }} differs from that of another machine by {{ $value | humanizeDuration }}
      description: >-
        A machine whose clock is slow may reject new certificates, because they are not valid yet. Run `weft members
        -why` to find the machine with the wrong clock, and repair its time synchronization.
      runbook: docs/src/reference/alerts.md#weftclockskew

  - alert: WeftLimitNearlyReached
    expr: weft_limit_used / weft_limit_max >= 0.8
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the limit {{ $labels.limit }}'
      description: >-
        At the limit, weft refuses or drops what exceeds it. `weft check` names the setting or command that helps.
      runbook: docs/src/reference/alerts.md#weftlimitnearlyreached

- name: weft-mesh
  rules:
  - alert: WeftCallsFail
    # Measured at the calling side, so that requests that never reached the service count too.
    expr: >-
      sum by (datacenter, source, destination) (rate(weft_proxy_requests_total{direction="outbound", status=~"5xx|none"}[5m]))
      / sum by (datacenter, source, destination) (rate(weft_proxy_requests_total{direction="outbound"}[5m])) > 0.05
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "{{ $value | humanizePercentage }} of the requests from {{ $labels.source }} to {{ $labels.destination }} fail"
      description: >-
        The called service responds with errors, or the proxies cannot reach it. Other services are not affected. Run
        `weft edges` on the machine of {{ $labels.source }} to see the reasons.
      runbook: docs/src/reference/alerts.md#weftcallsfail

  - alert: WeftServiceUnreachable
    expr: >-
      sum by (datacenter, source, destination, reason)
      (rate(weft_proxy_refusals_total{reason=~"proxy\\.(no_endpoint|no_application|no_upstream|connect.*)"}[5m])) > 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.source }} cannot reach {{ $labels.destination }}: {{ $labels.reason }}"
      description: >-
        No instance passes its checks, or nothing listens on the registered port. Other services are not affected.
        Check the health of {{ $labels.destination }}, and the port on which it listens.
      runbook: docs/src/reference/alerts.md#weftserviceunreachable

  - alert: WeftCallsDenied
    expr: >-
      sum by (datacenter, source, destination, reason)
      (rate(weft_proxy_refusals_total{direction="inbound", reason=~"intention\\..*"}[5m])) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.source }} keeps calling {{ $labels.destination }} without permission"
      description: >-
        The proxies refuse these calls; permitted calls are not affected. If the calls are intended, create an
        intention that allows them. If not, find out why {{ $labels.source }} makes them: its machine may be
        compromised.
      runbook: docs/src/reference/alerts.md#weftcallsdenied

  - alert: WeftCallersUnproven
    expr: sum by (datacenter, destination, reason) (rate(weft_proxy_handshakes_refused_total[5m])) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.destination }} refuses clients without a valid certificate: {{ $labels.reason }}"
      description: >-
        Clients with a valid certificate of the mesh are not affected. Find the address of the client in the log on
        the machine of {{ $labels.destination }}, and check why it connects directly or what is wrong with its
        certificate.
      runbook: docs/src/reference/alerts.md#weftcallersunproven

  - alert: WeftProxyFaults
    expr: weft_proxy_faults > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The proxies on {{ $labels.instance }} could not apply {{ $value }} parts of their configuration
      description: >-
        The other proxies and upstreams on this machine work. Run `weft proxy status` there to see the reasons.
        Usually another program uses a port that a proxy needs.
      runbook: docs/src/reference/alerts.md#weftproxyfaults

  - alert: WeftProxyRestarts
    expr: increase(weft_proxy_process_restarts_total[30m]) >= 2
    labels: {severity: critical}
    annotations:
      summary: The proxy process on {{ $labels.instance }} keeps exiting unexpectedly
      description: >-
        It is restarted at once, but each time the services of this machine lose their open connections. Check whether
        the machine has run out of memory. If not, this is a bug in weft.
      runbook: docs/src/reference/alerts.md#weftproxyrestarts

- name: weft-certificates
  rules:
  - alert: WeftLeafNotRenewed
    # Leaf certificates are valid for 72 h and renewed before half of that; with another LeafCertTTL, use a third of it here.
    # The second condition is needed because the certificate of a deregistered service expires without being renewed.
    expr: >-
      weft_agent_leaf_expires_seconds < 24 * 3600
      and on (datacenter, instance) increase(weft_agent_leaves_made_total{result="failed"}[1h]) > 0
    for: 15m
    labels: {severity: critical}
    annotations:
      summary: The certificate of a service on {{ $labels.instance }} expires in {{ $value | humanizeDuration }} and cannot be renewed
      description: >-
        After that, other services refuse connections of this service, and it cannot be called. Check the log of the
        agent for the reason, and whether `weft ca status` reports a problem.
      runbook: docs/src/reference/alerts.md#weftleafnotrenewed

  - alert: WeftTlsCertificateExpires
    # WeftAgentCertificateExpires is for those from join tokens, which are short-lived.
    expr: >-
      min by (datacenter, instance) (weft_tls_certificate_expires_seconds) - time() < 14 * 86400
      unless on (datacenter, instance) weft_join_certificate_expires_seconds
    for: 15m
    labels: {severity: critical}
    annotations:
      summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
      description: >-
        After that, the other agents refuse its connections, and it cannot start. Renew the certificate, and run
        `weft reload`.
      runbook: docs/src/reference/alerts.md#wefttlscertificateexpires

  - alert: WeftClusterCaExpires
    expr: >-
      min by (datacenter) (weft_tls_ca_expires_seconds) - time() < 90 * 86400
    for: 15m
    labels: {severity: critical}
    annotations:
      summary: The CA of servers and agents in {{ $labels.datacenter }} expires in {{ $value | humanizeDuration }}
      description: >-
        After that, no machine accepts another one. Move to a new CA with `weft tls ca replace`.
      runbook: docs/src/reference/alerts.md#weftclustercaexpires

  - alert: WeftGatewayTlsExpires
    expr: >-
      min by (datacenter, gateway, source)
      (weft_gateway_certificate_expires_seconds{source!~"the mesh certificate.*|acme-certificate.*"}) - time() < 14 * 86400
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: A certificate of the gateway {{ $labels.gateway }} expires in {{ $value | humanizeDuration }}
      description: >-
        After that, its TLS handshakes fail. Replace the certificate in {{ $labels.source }}.
      runbook: docs/src/reference/alerts.md#weftgatewaytlsexpires

  - alert: WeftRootExpires
    # Only the leader reports the time; other servers report 0. weft replaces a root that it created itself a year before.
    expr: weft_ca_root_expires_seconds < 30 * 86400 and on (datacenter, instance) weft_raft_is_leader == 1
    for: 15m
    labels: {severity: critical}
    annotations:
      summary: The root certificate of the mesh in {{ $labels.datacenter }} expires in {{ $value | humanizeDuration }}
      description: >-
        After that, the services of the mesh refuse all connections to each other. Replace the certificate: test this
        with `weft ca drill`, then run `weft ca rotate`.
      runbook: docs/src/reference/alerts.md#weftrootexpires

  - alert: WeftGatewayCertificateExpires
    # A renewal is overdue by an hour, or by as much time as the certificate has left. The latter covers very short lifetimes,
    # and a certificate that has expired or was never issued: both have 0 seconds left.
    # A leader before weft 0.3 does not report overdue renewals. The last clause then assumes a lifetime of 90 days.
    expr: >-
      min without (instance) (
        (weft_acme_certificate_expires_seconds and weft_acme_renewal_overdue_seconds > 3600)
        or (weft_acme_certificate_expires_seconds <= weft_acme_renewal_overdue_seconds)
        or (weft_acme_certificate_expires_seconds < 21 * 86400 unless weft_acme_renewal_overdue_seconds)
      )
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The certificate {{ $labels.certificate }} of gateways in {{ $labels.datacenter }} expires in {{ $value | humanizeDuration }}
      description: >-
        After that, clients refuse to connect to the gateways that serve it. The certificate authority has issued no new
        one: `weft acme list` shows why.
      runbook: docs/src/reference/alerts.md#weftgatewaycertificateexpires

  - alert: WeftAgentCertificateExpires
    # The certificate is valid for 30 days and renewed before half of that. With another join_tokens.certificate_ttl, use a
    # quarter of it here.
    expr: weft_join_certificate_expires_seconds - time() < 7 * 86400
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The certificate of the agent on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
      description: >-
        After that, the servers refuse this agent, and it continues with the last known data. Check its log for the
        reason (`join.renewal`), or let the machine join again with a new token.
      runbook: docs/src/reference/alerts.md#weftagentcertificateexpires
