use serde_json::json;

use super::*;

/// Builds test records in which the pod `shop/db-0` uses the service account `store` and backs the Services `db`,
/// `metrics` and `peers` (headless).
fn records() -> ClusterRecords {
    let keys = ClusterKeys("k");
    let names = json!([
        {"Name": "store", "AllPortsExcept": [5432, 9090]},
        {"Name": "db", "Ports": [{"Port": 5432}]},
        {"Name": "metrics", "Ports": [{"Port": 9090}]},
        {"Name": "peers", "Ports": [{"Port": 7000}]},
    ]);
    let db = json!({"Name": "shop/db-0", "Address": "10.1.0.7", "Mesh": {"Services": names, "Exceptions": {"InboundPorts": [81]}}});
    let web = json!({"Name": "shop/web-0", "Mesh": {"Services": [{"Name": "web"}]}});
    let routing = json!({
        "Nodes": {"n1": {"Addresses": ["10.0.0.1"]}},
        "Services": {"shop/metrics": {"ClusterAddresses": ["10.2.0.1"], "ExternalAddresses": ["10.3.0.1"],
            "Ports": [{"Port": 80, "NodePort": 30_080, "Service": "metrics"}]}},
        "Pods": [{"Addresses": ["10.1.0.7", "fd00::7"], "Node": "n1", "Name": "store", "HostPorts": [{"Port": 70, "ContainerPort": 7000}],
            "Services": {"shop/metrics": {"Ports": {"80": 9090}}}}],
    });
    let mut records = ClusterRecords::default();
    for (key, value) in [
        (keys.pods("n1"), db),
        (keys.pods("n2"), web),
        (keys.routing("all"), routing),
    ] {
        records.add(keys, &key, value.to_string().as_bytes());
    }
    records
}

#[track_caller]
fn check(texts: &str, expected: &str) {
    for text in texts.split_whitespace() {
        let found = match records().find("web", text) {
            None => "none".to_owned(),
            Some(KubernetesTarget::NoProxy(step)) => step.verdict.as_str().to_owned(),
            Some(KubernetesTarget::Port(port)) => format!(
                "{} at {} [{}]",
                port.service,
                port.endpoints.first().unwrap().port(),
                port.guards.join(" ")
            ),
        };
        assert_eq!(found, expected, "{text}");
    }
}

#[test]
fn service_resolves_by_dns_name_address_and_node_port() {
    check(
        "metrics:80 shop/metrics:80 Metrics.shop metrics.shop.svc:80 metrics.shop.svc.cluster.local.:80",
        "metrics at 9090 []",
    );
    check("10.2.0.1 10.3.0.1:80 10.0.0.1:30080", "metrics at 9090 []");
    check("metrics:9090 10.2.0.1:81", "failed");
}

#[test]
fn pod_ports_resolve_to_separate_mesh_names() {
    check("shop/db-0 fd00::7", "db at 5432 [db]");
    check(
        "shop/db-0:9090 10.1.0.7:9090 [fd00::7]:9090",
        "metrics at 9090 [metrics]",
    );
    check("shop/db-0:8081", "store at 8081 [store]");
    check(
        "peers:7000 db-0.peers:7000 db-0.peers.shop.svc:7000 10.0.0.1:70",
        "store at 7000 [store peers]",
    );
    check("shop/db-0:81", "unknown");
    check("shop/web-0:80", "failed");
}

#[test]
fn non_kubernetes_destinations_do_not_resolve() {
    check(
        "metrics.example.com:80 metrics.shop.example db-0.com shop/metrics 10.0.0.1:22 10.3.0.1:22 metrics:99999 : /",
        "none",
    );
}

#[test]
fn narrow_discards_successes_on_other_ports() {
    let attempt = v1::ObservedRequest {
        source: "web".to_owned(),
        destination: "store".to_owned(),
        upstream: "10.1.0.7:7000".to_owned(),
        ..Default::default()
    };
    let probe = v1::ProbeResult {
        attempts: vec![attempt],
        ..Default::default()
    };
    let report = v1::NodeReport {
        probes: vec![probe],
        ..Default::default()
    };
    for (text, kept) in [("shop/db-0:7000", 1), ("shop/db-0:8081", 0)] {
        let Some(KubernetesTarget::Port(port)) = records().find("web", text) else {
            panic!("{text} is not found")
        };
        let mut seen = v1::ObserveReply {
            reports: vec![report.clone()],
            calls: vec![v1::CallSeries::default()],
            ..Default::default()
        };
        port.narrow("web", &mut seen);
        assert_eq!(
            [seen.calls.len(), seen.reports[0].probes[0].attempts.len()],
            [kept; 2]
        );
    }
}

#[test]
fn endpoints_outside_mesh_are_counted() {
    let mut records = records();
    let outside = RoutedPod {
        name: None,
        ..records.routing.pods[0].clone()
    };
    records.routing.pods.push(outside);
    assert!(
        matches!(records.find("web", "metrics:80"), Some(KubernetesTarget::Port(port)) if port.outside_pods == 1)
    );
    records.routing.pods.remove(0);
    assert!(matches!(
        records.find("web", "metrics:80"),
        Some(KubernetesTarget::NoProxy(_))
    ));
}

#[test]
fn backend_outside_the_mesh_is_recognized_only_for_gateways() {
    let keys = ClusterKeys("k");
    let edge =
        json!({"Name": "shop/edge-0", "Mesh": {"IsGateway": true, "Services": [{"Name": "edge"}]}});
    let routing = json!({"Services": {"shop/old:443": {"Ports": [{"Port": 443, "Service": "old.shop.443.k"}]}}});
    let mut records = records();
    records.add(keys, &keys.pods("n1"), edge.to_string().as_bytes());
    records.add(keys, &keys.routing("more"), routing.to_string().as_bytes());
    for text in ["old.shop.443.k", "old:443", "shop/old:443"] {
        let Some(KubernetesTarget::NoProxy(step)) = records.find("edge", text) else {
            panic!("{text} was not recognized");
        };
        assert!(
            step.text.contains("shop/old outside the mesh, without TLS"),
            "{}",
            step.text
        );
    }
    assert_eq!(records.find("edge", "old:80"), None);
    assert_eq!(records.find("web", "old:443"), None);
}
