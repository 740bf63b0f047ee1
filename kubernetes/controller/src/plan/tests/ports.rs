//! Tests for port names, port protocols and Service routing. Each test pod declares the ports 8080 and 9090.

use weft_pod_records::PortProtocol;
use weft_pod_records::routing::{ClusterRouting, PodReadiness, TrafficDistribution};

use super::*;

/// Returns a cluster with the pod `shop/a` (account `web`) and the given Services, which select that pod.
fn with_services(services: &[(&str, Value)]) -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.pod("shop/a", "web", json!({}));
    for (name, spec) in services {
        let mut spec = spec.clone();
        spec["selector"] = json!({"app": "web"});
        cluster
            .objects
            .services
            .push(object(&format!("shop/{name}"), json!({"spec": spec})));
    }
    cluster
}

fn spec(address: &str, ports: &[u16]) -> Value {
    let ports: Vec<_> = ports
        .iter()
        .map(|port| json!({"port": port, "targetPort": port}))
        .collect();
    json!({"clusterIPs": [address], "ports": ports})
}

fn names_at_port(cluster: &TestCluster, port: u16) -> String {
    let mesh = mesh(&cluster.plan(), "shop-a").unwrap();
    mesh.names_at(port)
        .map(|one| one.name.as_str())
        .collect::<Vec<_>>()
        .join(" ")
}

fn routing(plan: &ClusterPlan) -> ClusterRouting {
    let mut all = ClusterRouting::default();
    for (_, value) in plan
        .keys
        .iter()
        .filter(|(key, _)| key.contains("/routing/"))
    {
        all.append(serde_json::from_str(value).unwrap());
    }
    all
}

#[test]
fn service_intentions_apply_only_to_ports_of_that_service() {
    let cluster = with_services(&[
        ("metrics", spec("10.96.0.1", &[9090])),
        ("peers", spec("None", &[7000])),
    ]);
    assert_eq!(
        [9090, 8080, 22, 7000].map(|port| names_at_port(&cluster, port)),
        ["metrics", "web", "web", "web peers"]
    );
}

#[test]
fn intentions_of_portless_headless_service_apply_to_all_ports() {
    let cluster = with_services(&[
        ("front", spec("10.96.0.1", &[8080])),
        ("all", spec("None", &[])),
    ]);
    assert_eq!(
        [8080, 22].map(|port| names_at_port(&cluster, port)),
        ["front all", "web all"]
    );
    assert_eq!(
        routing(&cluster.plan()).pods[0].name.as_deref(),
        Some("all")
    );
}

#[test]
fn pod_address_records_do_not_depend_on_service_creation_order() {
    let mut cluster = with_services(&[
        ("b", spec("10.96.0.1", &[8080])),
        ("a", spec("10.96.0.2", &[8080])),
    ]);
    let before = addresses(&cluster.plan(), "nodes/n1");
    cluster.objects.services.reverse();
    assert_eq!(addresses(&cluster.plan(), "nodes/n1"), before);
}

#[test]
fn only_first_port_inherits_the_service_protocol() {
    use PortProtocol::{Http1, Http2, OfService, Tcp};
    let ports = [
        ("main", ""),
        ("amqp", ""),
        ("http-admin", ""),
        ("rpc", "grpc"),
        ("http-tls", "https"),
    ];
    let ports: Vec<_> = (8080..)
        .zip(ports)
        .map(|(port, (name, protocol))| {
            json!({
                "name": name,
                "port": port,
                "targetPort": port,
                "appProtocol": protocol,
            })
        })
        .collect();
    let plan =
        with_services(&[("web", json!({"clusterIPs": ["10.96.0.1"], "ports": ports}))]).plan();
    let of_pod: Vec<_> = mesh(&plan, "shop-a").unwrap().services[0]
        .ports
        .iter()
        .map(|port| port.protocol)
        .collect();
    assert_eq!(of_pod, [OfService, Tcp, Http1, Http2, Tcp, Tcp]);
    let for_callers: Vec<_> = routing(&plan).services["shop/web"]
        .ports
        .iter()
        .map(|port| port.protocol)
        .collect();
    assert_eq!(for_callers, of_pod[..5]);
    let proxy = &plan.instances[&("n1-virtual".to_owned(), "a-web-sidecar-proxy".to_owned())];
    assert_eq!(
        proxy.service.tagged_addresses["weft-tcp-port-amqp"].port,
        8081
    );
}

#[test]
fn endpoints_include_non_mesh_pods_but_not_rejected_pods() {
    let mut cluster = with_services(&[("front", spec("10.96.0.1", &[8080]))]);
    cluster.pod(
        "shop/old",
        "web",
        json!({"labels": {"weft/mesh": "disabled"}, "deletionTimestamp": "2027-01-01T00:00:00Z"}),
    );
    cluster.pod("shop/bad", "web", json!({"labels": {"weft/mesh": "on"}}));
    cluster.pod("plain/other", "web", json!({}));
    let pods = routing(&cluster.plan()).pods;
    let found: Vec<_> = pods
        .iter()
        .map(|pod| {
            (
                pod.name.as_deref(),
                pod.readiness,
                pod.services["shop/front"].ports[&8080],
            )
        })
        .collect();
    assert_eq!(
        found,
        [
            (Some("web"), PodReadiness::Ready, 8080),
            (None, PodReadiness::Terminating, 8080)
        ]
    );
}

#[test]
fn routing_record_has_traffic_policies_and_addresses_of_service() {
    let mut cluster = with_services(&[]);
    let spec = json!({"selector": {"app": "web"}, "clusterIPs": ["10.96.0.1", "fd00::1"], "externalIPs": ["192.0.2.7"],
        "ports": [{"port": 80, "targetPort": "http", "nodePort": 30080}], "sessionAffinity": "ClientIP", "internalTrafficPolicy": "Local", "trafficDistribution": "PreferClose"});
    let ingress = json!([{"ip": "192.0.2.8"}, {"ip": "192.0.2.9", "ipMode": "Proxy"}, {"hostname": "lb.example.com"}]);
    cluster.objects.services.push(object(
        "shop/front",
        json!({"spec": spec, "status": {"loadBalancer": {"ingress": ingress}}}),
    ));
    let service = &routing(&cluster.plan()).services["shop/front"];
    assert_eq!(
        json!(service.external_addresses),
        json!(["192.0.2.8", "192.0.2.7"])
    );
    assert_eq!(service.cluster_addresses.len(), 2);
    assert_eq!(service.ports[0].node_port, Some(30080));
    assert_eq!(service.distribution, TrafficDistribution::PreferSameZone);
    assert!(service.has_affinity && service.is_node_local);
}

#[test]
fn service_without_selector_takes_readiness_from_endpoint_slices() {
    let mut cluster = with_services(&[]);
    cluster.pod("shop/b", "web", json!({}));
    let endpoints = json!([{"addresses": ["10.244.1.1"]}, {"addresses": ["10.244.1.2"], "conditions": {"ready": false}}, {"addresses": ["192.0.2.7"]}]);
    let slice = object(
        "shop/db-1",
        json!({"metadata": {"labels": {"kubernetes.io/service-name": "db"}}, "endpoints": endpoints, "ports": [{"port": 5432}]}),
    );
    let service = object::<crate::objects::WatchedService>(
        "shop/db",
        json!({"spec": spec("10.96.0.1", &[5432])}),
    );
    cluster.objects.services.push(service.with_slices(&[slice]));
    let pods = routing(&cluster.plan()).pods;
    let called: Vec<_> = pods
        .iter()
        .filter(|pod| !pod.services.is_empty())
        .map(|pod| pod.addresses[0].to_string())
        .collect();
    assert_eq!(called, ["10.244.1.1", "192.0.2.7"]);
}

#[test]
fn routing_records_are_disabled_while_ready_node_runs_old_version() {
    let mut cluster = with_services(&[("front", spec("10.96.0.1", &[8080]))]);
    cluster.pod(
        "weft/proxy",
        "default",
        json!({"labels": {"app.kubernetes.io/name": "weft-proxy"}}),
    );
    assert_eq!(routing(&cluster.plan()).services.len(), 1);
    cluster.objects.nodes[0] = object(
        "n1",
        json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
    );
    let plan = cluster.plan();
    assert_eq!(routing(&plan), ClusterRouting::default());
    assert!(warnings(&plan).contains(&"Pod weft-proxy EarlierVersion".to_owned()));
    assert_eq!(
        addresses(&plan, "nodes/n1")["10.244.1.1"][1],
        json!({"Port": 9090, "Service": "front", "NamedPort": "pod-9090", "IsInstance": true})
    );
}

#[test]
fn records_of_large_cluster_are_split_across_multiple_keys() {
    let mut cluster = with_services(&[]);
    let ports: Vec<_> = (1..200).collect();
    for number in 1..100 {
        let mut spec = spec(&format!("10.96.0.{number}"), &ports);
        spec["selector"] = json!({"app": "absent"});
        cluster
            .objects
            .services
            .push(object(&format!("shop/s{number}"), json!({"spec": spec})));
    }
    let plan = cluster.plan();
    assert_eq!(routing(&plan).services.len(), 99);
    assert!(plan.keys.values().all(|value| value.len() < 128 << 10));
}

#[test]
fn ipv6_only_pod_is_registered_with_its_address() {
    let mut cluster = with_services(&[]);
    Arc::make_mut(&mut cluster.objects.pods[0]).status.pod_ips[0].ip = "fd00::7".to_owned();
    let plan = cluster.plan();
    assert_eq!(
        plan.instances[&("n1-virtual".to_owned(), "a-web".to_owned())]
            .service
            .address,
        "fd00::7"
    );
}

#[test]
fn pod_with_consul_sidecar_joins_mesh_only_with_weft_label() {
    let mut cluster = TestCluster::new();
    let injected = json!({"annotations": {"consul.hashicorp.com/connect-inject": "true", "consul.hashicorp.com/connect-inject-status": "injected"}});
    cluster.pod("plain/a", "a", injected.clone());
    cluster.pod("shop/b", "b", injected);
    let plan = cluster.plan();
    assert!(mesh(&plan, "plain-a").is_none() && mesh(&plan, "shop-b").is_some());
}
