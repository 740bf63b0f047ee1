//! Tests pushing metrics to statsd, statsite and DogStatsD, including the metric names.

use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

use weft_harness::{Api, World, output_text};

/// Waits for a line with the prefix `begins` and the suffix `ends`. Returns all lines received.
fn wait_for_line(w: &World, socket: &UdpSocket, begins: &str, ends: &str) -> Vec<String> {
    let mut lines = Vec::new();
    w.until(&format!("a line {begins}…{ends}"), || {
        // Generate activity, because counters are sent only after they have been incremented.
        w.at(1).kv_put("color", "red");
        let mut packet = [0; 2_048];
        let length = socket.recv(&mut packet).ok()?;
        assert!(length <= 1_400, "a packet of {length} bytes");
        let text = String::from_utf8(packet[..length].to_vec()).unwrap();
        lines.extend(text.lines().map(str::to_owned));
        let fits = |line: &String| line.starts_with(begins) && line.ends_with(ends);
        lines.iter().any(fits).then_some(())
    });
    lines
}

fn receiver(w: &World) -> (UdpSocket, String) {
    let socket = UdpSocket::bind(format!("{}:0", w.address(1))).unwrap();
    let wait = Some(Duration::from_millis(200));
    socket.set_read_timeout(wait).unwrap();
    let at = socket.local_addr().unwrap().to_string();
    (socket, at)
}

#[test]
fn metrics_are_pushed_to_all_sinks_with_consul_names() {
    let mut w = World::servers(1);
    let (statsd, statsd_at) = receiver(&w);
    let (dog, dog_at) = receiver(&w);
    let statsite = TcpListener::bind(format!("{}:0", w.address(1))).unwrap();
    let statsite_at = statsite.local_addr().unwrap();
    let file = w.path("telemetry.hcl");
    let write = |filter: &str| {
        let text = format!(
            r#"telemetry {{
                statsd_address = "{statsd_at}"
                statsite_address = "{statsite_at}"
                dogstatsd_addr = "{dog_at}"
                dogstatsd_tags = ["team:blue"]
                metrics_prefix = "acme"
                disable_hostname = true
                prefix_filter = [{filter}]
            }}"#
        );
        std::fs::write(&file, text).unwrap();
    };
    write(r#""-acme.runtime""#);
    w.argument(1, format!("-config-file={}", file.display()));
    let w = w.start();
    let lines = wait_for_line(&w, &statsd, "acme.server.isLeader:", "1|g");
    wait_for_line(&w, &statsd, "acme.api.http.PUT.v1.kv._:", "");
    assert!(
        !lines.iter().any(|line| line.starts_with("acme.runtime")),
        "filtered: {lines:?}"
    );
    wait_for_line(
        &w,
        &dog,
        "acme.api.http:",
        "method:PUT,path:v1.kv._,team:blue",
    );
    let (stream, _) = statsite.accept().unwrap();
    stream
        .set_read_timeout(Some(weft_harness::TIME_LIMIT))
        .unwrap();
    let mut printed = BufReader::new(stream).lines().map(Result::unwrap);
    assert!(printed.any(|line| line == "acme.server.isLeader:1|g"));

    // The Prometheus endpoint uses the same names, and a reload updates the prefix filter.
    let shown = || {
        let text = w.at(1).get("/v1/agent/metrics?format=prometheus").unwrap();
        text.ok().text()
    };
    assert!(shown().contains("acme_server_isLeader") && !shown().contains("acme_runtime"));
    assert!(shown().contains(r#"weft_telemetry_pushes_total{form="statsd",outcome="sent"}"#));
    write(r#""-acme.server""#);
    let reloaded = w.cli(1, &["reload"]);
    assert!(reloaded.status.success(), "{}", output_text(&reloaded));
    assert!(!shown().contains("acme_server_isLeader") && shown().contains("acme_runtime"));
    wait_for_line(&w, &statsd, "acme.runtime.num_goroutines:", "|g");
}

#[test]
fn unreachable_metrics_sink_is_logged_and_does_not_affect_agent() {
    let mut w = World::servers(1);
    let closed = format!("{}:1", w.address(1));
    w.argument(
        1,
        format!("-hcl=telemetry {{ statsite_address = \"{closed}\" }}"),
    );
    let w = w.start();
    w.until("the complaint", || {
        let log = w.log(1);
        (log.contains("metrics not sent") && log.contains(&closed)).then_some(())
    });
    w.at(1).kv_put("color", "red");
    assert_eq!(w.at(1).kv_get("color", "").as_deref(), Some("red"));
}

/// Metrics that Zabbix's Consul node template reads from every agent.
const ZABBIX_READS: &[&str] = &[
    "consul_acl_ResolveToken_count",
    "consul_memberlist_degraded",
    "consul_memberlist_gossip{quantile=\"0.5\"}",
    "consul_memberlist_gossip{quantile=\"0.9\"}",
    "consul_memberlist_health_score",
    "consul_memberlist_msg_alive",
    "consul_memberlist_msg_dead",
    "consul_memberlist_msg_suspect",
    "consul_memberlist_probeNode{quantile=\"0.5\"}",
    "consul_memberlist_probeNode{quantile=\"0.9\"}",
    "consul_memberlist_pushPullNode{quantile=\"0.5\"}",
    "consul_memberlist_pushPullNode{quantile=\"0.9\"}",
    "consul_memberlist_tcp_accept",
    "consul_memberlist_tcp_connect",
    "consul_memberlist_tcp_sent",
    "consul_memberlist_udp_received",
    "consul_memberlist_udp_sent",
    "consul_runtime_gc_pause_ns{quantile=\"0.5\"}",
    "consul_runtime_gc_pause_ns{quantile=\"0.9\"}",
    "consul_serf_member_failed",
    "consul_serf_member_flap",
    "consul_serf_member_join",
    "consul_serf_member_left",
    "consul_serf_member_update",
    "consul_serf_snapshot_appendLine_count",
    "consul_serf_snapshot_appendLine{quantile=\"0.5\"}",
    "consul_serf_snapshot_appendLine{quantile=\"0.9\"}",
    "consul_serf_snapshot_compact_count",
    "consul_serf_snapshot_compact{quantile=\"0.5\"}",
    "consul_serf_snapshot_compact{quantile=\"0.9\"}",
    "go_goroutines",
    "process_cpu_seconds_total",
    "process_max_fds",
    "process_open_fds",
    "process_resident_memory_bytes",
    "process_virtual_memory_bytes",
];
/// Metrics that Zabbix reads from servers. Some are exposed only by the leader.
const ZABBIX_READS_OF_SERVERS: &[&str] = &[
    "consul_autopilot_healthy",
    "consul_catalog_deregister_count",
    "consul_catalog_register_count",
    "consul_kvs_apply_count",
    "consul_kvs_apply{quantile=\"0.5\"}",
    "consul_kvs_apply{quantile=\"0.9\"}",
    "consul_raft_apply",
    "consul_raft_commitTime_count",
    "consul_raft_commitTime{quantile=\"0.5\"}",
    "consul_raft_commitTime{quantile=\"0.9\"}",
    "consul_raft_leader_dispatchLog_count",
    "consul_raft_leader_dispatchLog{quantile=\"0.5\"}",
    "consul_raft_leader_dispatchLog{quantile=\"0.9\"}",
    "consul_raft_leader_lastContact{quantile=\"0.5\"}",
    "consul_raft_leader_lastContact{quantile=\"0.9\"}",
    "consul_raft_state_candidate",
    "consul_raft_state_leader",
];
/// Metrics that Zabbix reads from client agents.
const ZABBIX_READS_OF_CLIENTS: &[&str] = &["consul_client_rpc", "consul_client_rpc_failed"];

#[test]
fn all_metrics_used_by_zabbix_templates_are_exposed() {
    let w = World::servers(1).clients(1).start();
    w.at(1).kv_put("color", "red");
    for (node, own) in [(1, ZABBIX_READS_OF_SERVERS), (11, ZABBIX_READS_OF_CLIENTS)] {
        // Poll, because Autopilot needs time to evaluate the servers, and requests are counted only after they
        // complete.
        let what = format!("all that Zabbix reads at node {node}");
        w.until(&what, || {
            let answer = w.at(node).get("/v1/agent/metrics?format=prometheus");
            let text = answer.ok()?.ok().text();
            let has = |sample: &str| {
                let mut rests = text.lines().filter_map(|line| line.strip_prefix(sample));
                rests.any(|rest| rest.starts_with(' '))
            };
            let wanted = ZABBIX_READS.iter().chain(own);
            let mut missing: Vec<&str> = wanted.copied().filter(|one| !has(one)).collect();
            // Zabbix selects by method and sums the quantiles over all paths.
            for quantile in ["quantile=\"0.5\"", "quantile=\"0.9\""] {
                let mut requests = text
                    .lines()
                    .filter(|line| line.starts_with("consul_api_http{method=\"GET\","));
                if !requests.any(|line| line.contains(quantile)) {
                    missing.push(quantile);
                }
            }
            if !missing.is_empty() {
                eprintln!("node {node} lacks {missing:?}");
            }
            missing.is_empty().then_some(())
        });
    }
}

#[test]
fn all_api_fields_used_by_zabbix_templates_are_present() {
    let w = World::servers(1).start();
    let service = r#"{"Name":"web","ID":"web1","Check":{"CheckID":"alive","TTL":"10m"}}"#;
    let registered = w.at(1).put("/v1/agent/service/register", service);
    registered.unwrap().ok();
    w.until("the service and its node's check", || {
        let rows = w.at(1).get("/v1/health/service/web").ok()?.json();
        (rows[0]["Checks"].as_array()?.len() == 2).then_some(())
    });
    for (path, fields) in [
        (
            "/v1/agent/self",
            &[
                "/Config/Server",
                "/Config/Version",
                "/Stats/agent/check_monitors",
                "/Stats/agent/checks",
                "/Stats/agent/services",
                "/Stats/raft/state",
            ][..],
        ),
        ("/v1/agent/services", &["/web1/ID"]),
        ("/v1/status/leader", &[""]),
        ("/v1/status/peers", &["/0"]),
        (
            "/v1/catalog/nodes",
            &["/0/ID", "/0/Node", "/0/Address", "/0/Datacenter"],
        ),
        ("/v1/catalog/services", &["/web"]),
        (
            "/v1/health/state/any?filter=CheckID==serfHealth",
            &["/0/Node", "/0/CheckID", "/0/Status"],
        ),
        (
            "/v1/health/service/web",
            &[
                "/0/Service/Service",
                "/0/Checks/0/CheckID",
                "/0/Checks/0/Status",
            ],
        ),
    ] {
        let shown = w.at(1).get(path).unwrap().ok().json();
        for field in fields {
            assert!(
                shown.pointer(field).is_some(),
                "{path} lacks {field}: {shown}"
            );
        }
    }
    // A TTL check is critical until its first update, so this endpoint returns 503.
    let local = w.at(1).get("/v1/agent/health/service/id/web1").unwrap();
    assert_eq!(local.status, 503);
    let local = local.json();
    for field in [
        "/AggregatedStatus",
        "/Service/Service",
        "/Checks/0/CheckID",
        "/Checks/0/Name",
        "/Checks/0/Status",
        "/Checks/0/Output",
    ] {
        assert!(local.pointer(field).is_some(), "no {field}: {local}");
    }
}

#[test]
fn metrics_port_requires_no_token_and_serves_only_metrics() {
    let w = World::servers(1)
        .with("-hcl=ports { metrics = 9102 }")
        .start();
    let refused = w.at(1).with_token("").get("/v1/agent/metrics").unwrap();
    assert_eq!(refused.status, 403);
    let port = Api::new(&format!("{}:9102", w.address(1)));
    let scraped = port.get("/metrics").unwrap();
    assert_eq!(scraped.status, 200);
    assert!(String::from_utf8_lossy(&scraped.body).contains("\nweft_raft_is_leader 1\n"));
    for path in ["/v1/status/leader", "/metrics/../v1/status/leader", "/ui/"] {
        assert_eq!(port.get(path).unwrap().status, 404, "{path}");
    }
}
