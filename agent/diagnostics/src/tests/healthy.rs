//! Fixtures for a healthy cluster: the agent's API responses and the results of local tests.

use serde_json::{Value, json};

use super::NOW;
use crate::local_test::{LocalTest, LocalTestOutput};
use crate::paths;

pub(super) fn tests() -> Vec<(LocalTest, LocalTestOutput)> {
    let now = (NOW.get() / 1_000).cast_signed();
    let year = 365 * 86_400;
    let validity = LocalTestOutput::Validity {
        not_before: now - 86_400,
        not_after: now + year,
    };
    vec![
        (
            LocalTest::Connect("10.0.0.2:21000".into()),
            LocalTestOutput::Empty,
        ),
        (
            LocalTest::Connect("127.0.0.1:80".into()),
            LocalTestOutput::Empty,
        ),
        (
            LocalTest::DnsQuery {
                server: "127.0.0.1:8600".into(),
                name: "c1.node.consul.".into(),
            },
            LocalTestOutput::Empty,
        ),
        (
            LocalTest::Resolve("c1.node.consul".into()),
            LocalTestOutput::Empty,
        ),
        (
            LocalTest::DnsServer("10.0.0.53:53".into()),
            LocalTestOutput::Empty,
        ),
        (
            LocalTest::NewestFile {
                directory: "/var/backups/weft".into(),
                suffix: ".snap".into(),
            },
            LocalTestOutput::ModifiedAt {
                millis: NOW.get() - 3_600_000,
            },
        ),
        (
            LocalTest::TextFile("/var/backups/weft/status.json".into()),
            LocalTestOutput::Empty,
        ),
        (
            LocalTest::Certificate("/etc/weft.d/agent.pem".into()),
            validity,
        ),
    ]
}

pub(super) fn responses() -> Vec<(&'static str, Value)> {
    let mut responses = of_agent();
    responses.extend(of_servers());
    responses.extend(of_catalog());
    responses.extend(of_mesh());
    responses
}

fn member(name: &str, role: &str) -> Value {
    let build = concat!("1.22.0:weft-", env!("CARGO_PKG_VERSION"));
    json!({"Name": name, "Addr": "10.0.0.1", "Status": 1, "Tags": {"role": role, "build": build},
           "Why": {"Since": "1h0m0s", "Suspected": false, "Answered": true, "Rivals": [], "ClockAhead": "-3ms"}})
}

fn of_agent() -> Vec<(&'static str, Value)> {
    let config = json!({
        "DevMode": false, "Exposed": [], "NodeName": "c1", "DNSDomain": "consul.", "DataDir": "/var/lib/weft",
        "DNSAddrs": ["tcp://127.0.0.1:8600", "udp://127.0.0.1:8600"], "DNSRecursors": ["10.0.0.53:53"],
        "ACLsEnabled": true, "ACLResolverSettings": {"ACLDefaultPolicy": "deny"},
        "HTTPSAddrs": ["tcp://0.0.0.0:8501"], "HTTPMaxBlockingQueries": 16_384,
        "TLS": {"InternalRPC": {"CertFile": "/etc/weft.d/agent.pem", "CAFile": ""}, "HTTPS": {"VerifyIncoming": false}},
    });
    vec![
        (
            paths::SELF,
            json!({"Config": {"Datacenter": "dc1", "NodeName": "c1", "Server": true}, "Member": member("c1", "node"),
                   "DebugConfig": config}),
        ),
        (paths::METRICS, metrics()),
        (paths::HISTORY, history()),
        (
            paths::OWN_TOKENS,
            json!([{"Use": "agent", "State": "valid"}, {"Use": "dns", "State": "valid"}]),
        ),
        (
            paths::HOST,
            json!({"Memory": {"total": 100, "available": 50},
                   "Disk": {"total": 100, "free": 50, "inodesTotal": 100, "inodesFree": 50}}),
        ),
        (
            paths::CHECKS,
            json!({"web": {"CheckID": "web", "Name": "web", "Status": "passing"}}),
        ),
        (
            paths::SERVICES,
            json!({
                "web": {"ID": "web", "Address": "127.0.0.1"},
                "p": {"ID": "p", "Address": "", "Proxy": {
                    "DestinationServiceName": "web", "DestinationServiceID": "web", "LocalServicePort": 80}},
            }),
        ),
        (
            paths::VIEWS,
            json!([{"Kind": "service", "Name": "db", "State": "current", "Refused": ""}]),
        ),
        (paths::UNSCOPED_SERVICES, json!({})),
        (
            paths::CONTAINERS,
            json!({"Enabled": true, "Containers": [{"Name": "db", "State": "captured", "Problems": []}], "Problems": []}),
        ),
        (
            paths::PROXIES,
            json!([{"ID": "p", "CarriedBy": "", "Listen": "10.0.0.2:21000", "Index": 7, "AppliedIndex": 7,
                    "IntentionsKnown": true, "LeafExpires": "2026-06-04T00:00:00Z", "Problems": [],
                    "Service": "web", "TurnedAway": [{"Reason": "identity.expired", "Count": 2}],
                    "Upstreams": [{"Name": "db", "Endpoints": ["10.0.0.3:21000"]}]}]),
        ),
    ]
}

fn history() -> Value {
    let writes = ["log_write", "commit"].map(|step| {
        let name = format!("weft_raft_{step}_duration_seconds_count");
        json!({"Series": {"Name": name, "Labels": {}}, "Increases": [1_000, 1_000, 1_000]})
    });
    json!({"Counters": writes, "ResolverHasForwarded": true, "Addresses": {"Lost": [], "Present": []}})
}

fn metrics() -> Value {
    let gauges = [
        ("process_open_fds", 50),
        ("process_max_fds", 1_024),
        ("weft_agent_checks_waiting", 0),
        ("weft_agent_clear_text_secrets", 0),
        ("weft_agent_held_entries", 0),
        ("weft_agent_leaf_expires_seconds", 200_000),
        ("weft_agent_leaves", 1),
        ("weft_agent_leaves_not_renewed", 0),
        ("weft_agent_out_of_sync", 0),
        ("weft_autonomy_seconds", 0),
        ("weft_disk_available_bytes", 7 << 30),
        ("weft_disk_reserve_bytes", 4 << 30),
        ("weft_gossip_health_score", 0),
        ("weft_http_blocking_queries", 3),
        ("weft_join_certificate_expires_seconds", 1_781_000_000),
        ("weft_tls_server_can_renew", 1),
        ("weft_tls_replaced_cas", 0),
    ];
    let gauges = gauges.map(|(name, value): (_, i64)| json!({"Name": name, "Value": value}));
    let tombstones =
        json!({"Name": "weft_catalog_rows", "Labels": {"table": "tombstones"}, "Value": 10});
    // Nonzero totals without recent increases must not be reported.
    let counters = [
        "weft_audit_dropped_total",
        "weft_gossip_members_refused_total",
        "weft_gossip_sync_failures_total",
        "weft_gossip_syncs_total",
        "weft_process_signs_of_life_missed_total",
        "weft_proxy_access_log_lost_total",
        "weft_proxy_process_not_replaced_total",
        "weft_proxy_process_restarts_total",
        "weft_proxy_spans_lost_total",
        "weft_rpc_client_calls_total",
        "weft_server_connections_refused_total",
        "weft_server_state_mismatch_total",
        "weft_view_damaged_files_total",
        "weft_view_mismatches_total",
        "weft_xds_certificate_rejections_total",
    ]
    .map(|name| json!({"Name": name, "Count": 500}));
    let ca = json!({"Name": "weft_tls_ca_expires_seconds", "Labels": {"interface": "internal_rpc"}, "Value": 1_900_000_000});
    let gauges = [
        &gauges[..],
        &[tombstones, ca][..],
        &super::limits::gauges("views", "", 79, 100),
    ]
    .concat();
    json!({"Gauges": gauges, "Counters": counters})
}

fn of_servers() -> Vec<(&'static str, Value)> {
    let server = |number: u32| {
        json!({"Name": format!("s{number}"), "Address": format!("10.0.1.{number}:8300"), "NodeStatus": "alive",
               "LastContact": "2ms", "Healthy": true, "NodeType": "voter"})
    };
    vec![
        (
            paths::MEMBERS,
            json!([member("s1", "consul"), member("c1", "node")]),
        ),
        (paths::LEADER, json!("10.0.0.1:8300")),
        (
            paths::SERVERS,
            json!({"FailureTolerance": 1, "Servers": {"1": server(1), "2": server(2), "3": server(3)}}),
        ),
        (
            paths::KEYRING,
            json!([{"Keys": {"a2V5": 4}, "NumNodes": 4}]),
        ),
        (
            paths::ROOTS,
            json!({"TrustDomain": "x.consul", "Roots": [
                {"Active": true, "NotBefore": "2026-01-01T00:00:00Z", "NotAfter": "2036-01-01T00:00:00Z"}]}),
        ),
        (paths::CONFIRMED_READ, json!([])),
        (paths::ACL_TOKENS, json!([])),
    ]
}

fn of_catalog() -> Vec<(&'static str, Value)> {
    let intentions = json!([{"Name": "web", "Action": "allow"}, {"Name": "*", "Action": "deny"}]);
    let share = |subset: &str, percent: f64| json!({"Percent": percent, "Service": "db", "Subset": subset, "Instances": ["n3/db"], "Failover": []});
    vec![
        (
            paths::ENTRIES,
            json!([
                {"Kind": "service-defaults", "Name": "db", "Protocol": "http", "TransparentProxy": {}, "MeshGateway": {},
                 "Expose": {}, "Hash": 5, "CreateIndex": 6, "ModifyIndex": 7},
                {"Kind": "service-resolver", "Name": "db", "Subsets": {"v2": {"Filter": "Service.Meta.version == v2"}}},
                {"Kind": "service-intentions", "Name": "db", "Sources": intentions},
                {"Kind": "acme-certificate", "Name": "shop", "Hostnames": ["api.shop.example"],
                 "Status": {"Conditions": [{"Type": "Issued", "Status": "True", "Message": "valid until then"}]}},
            ]),
        ),
        (
            paths::OVERVIEW,
            json!({"Services": [
                {"Name": "db", "Total": 2, "Critical": 1}, {"Name": "web", "Total": 1, "Critical": 0},
                {"Name": "db-sidecar-proxy", "Total": 2, "Critical": 1}]}),
        ),
        (paths::CRITICAL_CHECKS, json!([])),
        (paths::CHECK_CHANGES, json!({"Changes": []})),
        (paths::SERVICE_CHANGES, json!({"Changes": []})),
        (paths::SESSIONS, json!([])),
        (
            paths::UPGRADE,
            json!({"Members": [{"Node": "c1", "IgnoresProtections": false}]}),
        ),
        (
            paths::CA_PROVIDER,
            json!({"Provider": "vault", "Reason": "", "Problem": ""}),
        ),
        (
            paths::AUTH_METHODS,
            json!([{"Name": "nomad", "Type": "jwt"}]),
        ),
        (
            "/v1/acl/auth-method/nomad",
            json!({"Name": "nomad", "Config": {"JWKSURL": "https://10.0.0.5:4646/keys", "ClaimMappings": {"consul_namespace": "ns"}}}),
        ),
        (
            paths::BINDING_RULES,
            json!([{"AuthMethod": "nomad", "BindName": "${value.ns}/${value.service}"}]),
        ),
        (
            paths::NAMESPACES,
            json!([{"Name": "default"}, {"Name": "shop"}]),
        ),
        (paths::POLICIES, json!([{"ID": "p1"}])),
        (
            "/v1/acl/policy/p1",
            json!({"Name": "ci", "Rules": r#"service "team/api" { policy = "deny" }"#}),
        ),
        (
            "/v1/internal/ui/chain/db",
            json!({"Routes": [{"Matches": "all requests", "Shares": [share("", 80.0), share("v2", 20.0)]}]}),
        ),
    ]
}

fn of_mesh() -> Vec<(&'static str, Value)> {
    let nodes = json!({"Expected": 2, "Reported": 2, "Missing": []});
    let proxy = |node: &str, listen: &str, upstream: &str, endpoint: &str| {
        json!({"Node": node, "ID": "p", "Listen": listen, "BehindMillis": 0, "LeafExpiresMillis": NOW.get() + 90_000_000,
               "Upstreams": [{"Name": upstream, "Endpoints": [endpoint]}]})
    };
    let proxies = [
        proxy("c1", "10.0.0.2:21000", "db", "10.0.0.3:21000"),
        proxy("n3", "10.0.0.3:21000", "web", "10.0.0.2:21000"),
    ];
    let call = json!({"Source": "web", "Destination": "db", "Requests": 1_000, "Failures": 2, "Retries": 4, "Reasons": {}});
    vec![
        (paths::TRAFFIC, json!({"Calls": [call], "Nodes": nodes})),
        (
            paths::ANOMALIES,
            json!({"Anomalies": [], "NotEnoughData": [], "Nodes": nodes}),
        ),
        (
            paths::MESH_PROXIES,
            json!({"Proxies": proxies, "Nodes": nodes}),
        ),
        (paths::FINDINGS, json!({"Findings": [], "Nodes": nodes})),
    ]
}
