//! Tests for TCPRoutes, TLSRoutes and backends outside the mesh.

use std::sync::Arc;

use weft_pod_records::ClusterKeys;

use super::*;

const OUTSIDE: &str = "old.plain.80.kubernetes";

fn listener(protocol: &str) -> Value {
    let tls = (protocol == "TLS").then(|| json!({"mode": "Passthrough"}));
    json!({"name": "in", "port": 443, "protocol": protocol, "tls": tls, "allowedRoutes": {"namespaces": {"from": "All"}}})
}

/// Returns a cluster in which only the Service `shop/web` declares a protocol.
pub(super) fn with_listener(protocol: &str) -> TestCluster {
    let mut cluster = cluster(listener(protocol));
    for service in &mut cluster.objects.services[1..] {
        Arc::make_mut(service).spec.ports[0].app_protocol.clear();
    }
    cluster
}

pub(super) fn add_route(cluster: &mut TestCluster, kind: &str, path: &str, backends: &[&str]) {
    let backends: Vec<_> = backends
        .iter()
        .map(|name| json!({"name": name, "port": 80}))
        .collect();
    let parent = json!({"name": "edge", "namespace": "shop"});
    let spec = json!({"parentRefs": [parent, parent], "rules": [{"backendRefs": backends}]});
    cluster.gateway_object(kind, path, spec);
}

pub(super) fn route_reasons(plan: &ClusterPlan, uid: &str) -> String {
    reasons(&status(plan, uid)["parents"][0])
}

/// Returns port 80 of a Service in the routing record that gateways use.
pub(super) fn backend_port(plan: &ClusterPlan, path: &str) -> Value {
    let (namespace, _) = path.split_once('/').unwrap();
    let record = &plan.keys[&ClusterKeys("kubernetes").routing(&format!("services/{namespace}/0"))];
    let record: Value = serde_json::from_str(record).unwrap();
    record["Services"][format!("{path}:80")]["Ports"][0].clone()
}

#[test]
fn oldest_tcp_route_gets_the_listener() {
    let mut cluster = with_listener("TCP");
    cluster.options.namespaces = true;
    add_route(&mut cluster, "TCPRoute", "shop/z", &["next"]);
    add_route(&mut cluster, "TCPRoute", "mail/a", &["inbox"]);
    let plan = cluster.plan();
    let route = entry(&plan, "tcp-route");
    assert_eq!(route["Services"], json!([{"Name": "shop/next"}]));
    assert_eq!(items(&route["Parents"]).count(), 1);
    assert_eq!(
        route_reasons(&plan, "mail-aTCPRoute"),
        "Accepted ResolvedRefs"
    );
    assert!(events(&plan).contains("the older TCPRoute shop/z"));
}

#[test]
fn tls_route_entries_are_ordered_by_age_across_namespaces() {
    let mut cluster = with_listener("TLS");
    cluster.options.namespaces = true;
    add_route(&mut cluster, "TLSRoute", "shop/z", &["next"]);
    add_route(&mut cluster, "TLSRoute", "mail/a", &["inbox"]);
    for (year, route) in (2026..).zip(&mut cluster.objects.gateway_api.routes) {
        Arc::make_mut(route).metadata.creation_timestamp = format!("{year}-01-01T00:00:00Z");
    }
    let plan = cluster.plan();
    assert_eq!(
        entry(&plan, "api-gateway")["Listeners"][0]["Protocol"],
        "tls"
    );
    assert_eq!(
        entry(&plan, "tcp-route")["Name"],
        "20260101000000.z.shop.tlsroute.kubernetes"
    );
}

#[test]
fn stream_route_needs_a_tcp_backend() {
    for (protocol, backends, expected, served) in [
        ("TCP", &["web"][..], "Accepted UnsupportedProtocol", ""),
        ("TCP", &["missing"], "Accepted BackendNotFound", ""),
        (
            "TLS",
            &["missing"],
            "Accepted BackendNotFound",
            "weft-no-backend-tcp",
        ),
    ] {
        let mut cluster = with_listener(protocol);
        add_route(
            &mut cluster,
            &format!("{protocol}Route"),
            "shop/r",
            backends,
        );
        let plan = cluster.plan();
        assert_eq!(
            route_reasons(&plan, &format!("shop-r{protocol}Route")),
            expected
        );
        assert_eq!(
            text(&entry(&plan, "tcp-route")["Services"][0]["Name"]),
            served
        );
        assert!(events(&plan).contains("spec.rules["));
    }
}

#[test]
fn outside_backend_gets_a_routing_record_without_addresses() {
    let mut cluster = with_listener("HTTP");
    add_route(&mut cluster, "HTTPRoute", "plain/r", &["old"]);
    let plan = cluster.plan();
    assert_eq!(
        entry(&plan, "http-route")["Rules"][0]["Services"][0]["Name"],
        OUTSIDE
    );
    let record = &plan.keys[&ClusterKeys("kubernetes").routing("services/plain/0")];
    assert_eq!(
        serde_json::from_str::<Value>(record).unwrap()["Services"],
        json!({"plain/old:80": {"ClusterAddresses": [], "Ports": [{"Port": 80, "Service": OUTSIDE}]}})
    );
    assert!(!plan.names.keys().any(|name| name.contains("old")));
}

#[test]
fn outside_backend_includes_the_hosts_of_its_endpoint_slices() {
    let mut cluster = with_listener("HTTP");
    let spec = &mut Arc::make_mut(&mut cluster.objects.services[3]).spec;
    spec.selector.clear();
    spec.ports[0].target_port = serde_json::from_value(json!(8080)).unwrap();
    spec.listed_addresses.insert("192.0.2.9".to_owned(), true);
    add_route(&mut cluster, "HTTPRoute", "plain/r", &["old"]);
    let record = &cluster.plan().keys[&ClusterKeys("kubernetes").routing("services/plain/0")];
    let record: Value = serde_json::from_str(record).unwrap();
    assert_eq!(record["Pods"][0]["Addresses"], json!(["192.0.2.9"]));
}

#[test]
fn invalid_backend_of_a_stream_route_keeps_its_weight() {
    let mut cluster = with_listener("TCP");
    let backend = |name, weight| json!({"name": name, "port": 80, "weight": weight});
    let backends = [
        backend("next", 70),
        backend("missing", 20),
        backend("next", 10),
        backend("web", 0),
    ];
    let spec = json!({"parentRefs": [{"name": "edge"}], "rules": [{"backendRefs": backends}]});
    cluster.gateway_object("TCPRoute", "shop/r", spec);
    assert_eq!(
        entry(&cluster.plan(), "tcp-route")["Services"],
        json!([{"Name": "weft-no-backend-tcp", "Weight": 20}, {"Name": "next", "Weight": 80}])
    );
}

#[test]
fn outside_backend_uses_http2_for_grpc_and_needs_a_policy_for_tls() {
    for (kind, app_protocol, reason, protocol) in [
        ("HTTPRoute", "https", "UnsupportedProtocol", ""),
        ("HTTPRoute", "kubernetes.io/h2c", "ResolvedRefs", "Http2"),
        ("GRPCRoute", "", "ResolvedRefs", "Http2"),
    ] {
        let mut cluster = with_listener("HTTP");
        Arc::make_mut(&mut cluster.objects.services[3]).spec.ports[0].app_protocol =
            app_protocol.to_owned();
        add_route(&mut cluster, kind, "plain/r", &["old"]);
        let plan = cluster.plan();
        assert_eq!(
            route_reasons(&plan, &format!("plain-r{kind}")),
            format!("Accepted {reason}")
        );
        assert_eq!(
            text(&backend_port(&plan, "plain/old")["Protocol"]),
            protocol
        );
    }
}

#[test]
fn outside_backend_waits_for_the_upgrade_of_all_agents() {
    let mut cluster = with_listener("HTTP");
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    cluster.objects.nodes[0] = crate::plan::tests::object("n1", ready);
    let metadata = json!({"labels": {"app.kubernetes.io/name": "weft-agent"}, "annotations": {"weft/records-version": "2"}});
    cluster.pod("weft/agent", "agent", metadata);
    add_route(&mut cluster, "HTTPRoute", "plain/r", &["old"]);
    assert_eq!(
        route_reasons(&cluster.plan(), "plain-rHTTPRoute"),
        "Accepted BackendNotInMesh"
    );
}

#[test]
fn acme_solver_pod_is_an_outside_backend_unless_it_opts_in() {
    for (mode, expected) in [
        (None, "solver.shop.80.kubernetes"),
        (Some("enabled"), "solver"),
    ] {
        let mut cluster = with_listener("HTTP");
        let mut labels = json!({"acme.cert-manager.io/http01-solver": "true"});
        if let Some(mode) = mode {
            labels["weft/mesh"] = mode.into();
        }
        cluster.pod("shop/solver", "solver", json!({"labels": labels}));
        cluster.service("shop/solver", "solver", json!({}));
        add_route(&mut cluster, "HTTPRoute", "shop/r", &["solver"]);
        let plan = cluster.plan();
        assert_eq!(
            entry(&plan, "http-route")["Rules"][0]["Services"][0]["Name"],
            expected
        );
    }
}
