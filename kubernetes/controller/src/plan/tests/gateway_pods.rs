//! Tests for the chart's mesh gateway and terminating gateways.

use weft_pod_records::GatewayKind;

use super::*;

fn add_gateway(cluster: &mut TestCluster, path: &str, kind: &str) {
    let labels =
        json!({"weft/gateway-kind": kind, "weft/gateway-name": "out", "weft/mesh": "disabled"});
    cluster.pod(path, "default", json!({"labels": labels}));
}

fn add_service(cluster: &mut TestCluster, kind: &str, ingress: Value, annotations: Value) {
    let spec = json!({"type": kind, "clusterIPs": ["10.96.0.9"], "ports": [{"port": 443, "nodePort": 30443}]});
    let status = json!({"loadBalancer": {"ingress": ingress}});
    let service = json!({"metadata": {"annotations": annotations}, "spec": spec, "status": status});
    cluster
        .objects
        .services
        .push(object("weft/weft-mesh-gateway", service));
}

fn allowed(plan: &ClusterPlan) -> Vec<&str> {
    plan.node_names["n1"].iter().map(String::as_str).collect()
}

#[test]
fn mesh_gateway_advertises_the_address_of_its_service() {
    let none = Value::Null;
    let overridden = json!({"weft/wan-host": "east.example", "weft/wan-port": "8443"});
    for (kind, ingress, annotations, expected) in [
        (
            "LoadBalancer",
            json!([{"ip": "198.51.100.1"}]),
            &none,
            "198.51.100.1:443",
        ),
        (
            "LoadBalancer",
            json!([{"hostname": "lb.example"}]),
            &none,
            "lb.example:443",
        ),
        ("LoadBalancer", json!([]), &overridden, "east.example:8443"),
        ("NodePort", json!([]), &none, "192.0.2.1:30443"),
        ("ClusterIP", json!([]), &none, "10.96.0.9:443"),
    ] {
        let mut cluster = TestCluster::new();
        add_gateway(&mut cluster, "weft/gateway", "mesh-gateway");
        add_service(&mut cluster, kind, ingress, annotations.clone());
        assert!(cluster.plan().peering_addresses.is_empty());
        cluster.resource(
            "Mesh",
            "weft/mesh",
            json!({"peering": {"peerThroughMeshGateways": true}}),
        );
        let plan = cluster.plan();
        let instance = plan.instances.values().next().unwrap();
        let wan = &instance.service.tagged_addresses["wan"];
        assert_eq!(format!("{}:{}", wan.address, wan.port), expected);
        assert_eq!(
            (instance.service.kind, instance.critical_reason),
            ("mesh-gateway", None)
        );
        assert_eq!(plan.peering_addresses, [expected.to_owned()].into());
        assert_eq!(
            mesh(&plan, "weft-gateway").unwrap().gateway_kind,
            GatewayKind::Mesh
        );
        assert_eq!(allowed(&plan), ["mesh-gateway"]);
    }
}

#[test]
fn mesh_gateway_is_critical_until_its_load_balancer_has_an_address() {
    let mut cluster = TestCluster::new();
    add_gateway(&mut cluster, "weft/gateway", "mesh-gateway");
    add_service(&mut cluster, "LoadBalancer", json!([]), Value::Null);
    let plan = cluster.plan();
    assert!(
        plan.instances
            .values()
            .all(|one| one.critical_reason.is_some())
    );
    assert_eq!(warnings(&plan), ["Pod weft-gateway NoAddress"]);
}

#[test]
fn draining_mesh_gateway_is_announced_to_all_nodes() {
    let mut cluster = TestCluster::new();
    add_gateway(&mut cluster, "weft/gateway", "mesh-gateway");
    cluster
        .objects
        .gateway_api
        .draining_pods
        .insert("weft-gateway".to_owned());
    let plan = cluster.plan();
    let record = &plan.keys[&ClusterKeys("kubernetes").routing("gateways/draining/0")];
    assert_eq!(
        serde_json::from_str::<Value>(record).unwrap()["DrainingGateways"],
        json!(["10.244.1.1"])
    );
    assert!(names(&plan, "weft-gateway").is_empty());
}

#[test]
fn pod_of_another_namespace_cannot_become_a_gateway_or_take_its_name() {
    let mut cluster = TestCluster::new();
    cluster.resource(
        "TerminatingGateway",
        "weft/out",
        json!({"services": [{"name": "bank"}]}),
    );
    add_gateway(&mut cluster, "shop/a", "mesh-gateway");
    add_gateway(&mut cluster, "shop/b", "terminating-gateway");
    cluster.pod("shop/c", "mesh-gateway", json!({}));
    let plan = cluster.plan();
    assert!(mesh(&plan, "shop-a").is_none() && mesh(&plan, "shop-b").is_none());
    assert_eq!(allowed(&plan), ["shop/mesh-gateway"]);
}

#[test]
fn node_of_a_terminating_gateway_gets_only_the_linked_services() {
    let mut cluster = TestCluster::new();
    add_gateway(&mut cluster, "weft/gateway", "terminating-gateway");
    assert!(allowed(&cluster.plan()).is_empty());

    let destination = json!({"destination": {"addresses": ["mail.example"], "port": 25}});
    cluster.resource("ServiceDefaults", "weft/smtp", destination);
    cluster.resource("ServiceDefaults", "weft/web", json!({"protocol": "http"}));
    cluster.resource(
        "Registration",
        "weft/db",
        json!({"node": "vm", "service": {"name": "db"}}),
    );
    let links = json!([{"name": "*"}, {"name": "bank", "namespace": "money"}]);
    cluster.resource("TerminatingGateway", "weft/out", json!({"services": links}));
    cluster.resource(
        "TerminatingGateway",
        "weft/other",
        json!({"services": [{"name": "vault"}]}),
    );
    assert_eq!(allowed(&cluster.plan()), ["db", "money/bank", "smtp"]);

    // The servers keep the previous entry if they reject the resource.
    cluster.memory.linked_services = [("out".to_owned(), ["ledger".to_owned()].into())].into();
    assert!(allowed(&cluster.plan()).contains(&"ledger"));
}

#[test]
fn terminating_gateway_without_a_resource_is_reported() {
    let mut cluster = TestCluster::new();
    add_gateway(&mut cluster, "weft/gateway", "terminating-gateway");
    assert_eq!(warnings(&cluster.plan()), ["Pod weft-gateway NoServices"]);
}
