//! The names that routes give to the further ports of a Service.

use super::*;
use crate::plan::gateway_api::CONTROLLER_NAME;

/// The pod `shop/a` with the account `app`, its Service `store` with the ports 80 and 7000, and the Gateway `edge`.
fn store(port_name: &str) -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.pod("shop/a", "app", json!({}));
    add_service(&mut cluster, "store", "app", port_name);
    let class = json!({"controllerName": CONTROLLER_NAME});
    cluster.gateway_object("GatewayClass", "weft", class);
    let listeners = json!([{"name": "http", "port": 80, "protocol": "HTTP"}]);
    let gateway = json!({"gatewayClassName": "weft", "listeners": listeners});
    cluster.gateway_object("Gateway", "shop/edge", gateway);
    cluster
}

fn add_service(cluster: &mut TestCluster, name: &str, app: &str, port_name: &str) {
    let ports = json!([{"name": "http", "port": 80, "targetPort": 8080}, {"name": port_name, "port": 7000, "targetPort": 7000}]);
    let address = format!("10.96.0.{}", cluster.objects.services.len() + 1);
    let spec = json!({"selector": {"app": app}, "clusterIPs": [address], "ports": ports});
    let service = object(&format!("shop/{name}"), json!({"spec": spec}));
    cluster.objects.services.push(service);
}

fn publish(cluster: &mut TestCluster, service: &str, port: u16) {
    let rules = json!([{"backendRefs": [{"name": service, "port": port}]}]);
    let route = json!({"parentRefs": [{"name": "edge"}], "rules": rules});
    cluster.gateway_object("HTTPRoute", &format!("shop/{service}"), route);
}

/// The names that guard port 7000 of a pod, each with the Service whose intentions it inherits.
fn guards(plan: &ClusterPlan, uid: &str) -> String {
    let mesh = mesh(plan, uid).unwrap();
    let names = mesh.names_at(7000).map(|name| {
        assert_eq!(plan.port_services.get(&name.name), name.port_of.as_ref());
        match &name.port_of {
            Some(service) => format!("{} of {service}", name.name),
            None => name.name.clone(),
        }
    });
    names.collect::<Vec<_>>().join(", ")
}

fn resolved_refs(plan: &ClusterPlan) -> String {
    let status = json!(plan.statuses["shop-storeHTTPRoute"].wanted);
    text(&status["parents"][0]["conditions"][1]["reason"]).to_owned()
}

#[test]
fn a_further_port_inherits_from_its_service_whichever_route_names_that() {
    assert_eq!(guards(&store("data").plan(), "shop-a"), "store");
    let of_service = |port: u16| json!({"parentRefs": [{"group": "", "kind": "Service", "name": "store", "port": port}]});
    let of_gateway = |port: u16| json!({"parentRefs": [{"name": "edge"}], "rules": [{"backendRefs": [{"name": "store", "port": port}]}]});
    for kind in ["HTTPRoute", "GRPCRoute"] {
        for route in [
            of_gateway(80),
            of_gateway(7000),
            of_service(80),
            of_service(7000),
        ] {
            let mut cluster = store("data");
            cluster.gateway_object(kind, "shop/r", route.clone());
            let guards = guards(&cluster.plan(), "shop-a");
            assert_eq!(guards, "store-data of store", "{kind} {route}");
        }
    }
}

#[test]
fn a_port_inherits_from_its_service_also_in_another_namespace() {
    let mut cluster = store("data");
    publish(&mut cluster, "store", 80);
    cluster.owners.outside.all.insert("store".to_owned());
    assert_eq!(
        guards(&cluster.plan(), "shop-a"),
        "store-data of shop/store"
    );
    cluster.options.namespaces = true;
    assert_eq!(
        guards(&cluster.plan(), "shop-a"),
        "shop/store-data of shop/store"
    );
}

#[test]
fn a_port_does_not_share_the_name_of_a_service_or_pod() {
    let takers: [fn(&mut TestCluster); 3] = [
        |cluster| add_service(cluster, "store-data", "other", "data"),
        |cluster| cluster.pod("shop/b", "b", annotated("connect-service", "store-data")),
        |cluster| {
            let pod = Arc::make_mut(&mut cluster.objects.pods[0]);
            pod.spec.service_account_name = "store-data".to_owned();
        },
    ];
    for take in takers {
        let mut cluster = store("data");
        publish(&mut cluster, "store", 7000);
        take(&mut cluster);
        let plan = cluster.plan();
        assert_eq!(guards(&plan, "shop-a"), "store_data of store");
        assert_eq!(warnings(&plan), ["Service shop-store PortName"]);
        assert_eq!(resolved_refs(&plan), "ResolvedRefs");
    }
}

#[test]
fn the_older_service_keeps_a_name_that_the_ports_of_two_would_get() {
    let mut cluster = store("a-b");
    cluster.pod("shop/b", "other", json!({}));
    cluster.objects.pods.reverse();
    add_service(&mut cluster, "store-a", "other", "b");
    publish(&mut cluster, "store-a", 80);
    publish(&mut cluster, "store", 80);
    let plan = cluster.plan();
    assert_eq!(guards(&plan, "shop-a"), "store-a-b of store");
    assert_eq!(guards(&plan, "shop-b"), "store-a_b of store-a");
}

#[test]
fn a_port_without_a_valid_name_stays_with_its_service() {
    for name in ["sidecar-proxy", &"x".repeat(60)] {
        let mut cluster = store(name);
        publish(&mut cluster, "store", 7000);
        let plan = cluster.plan();
        assert_eq!(guards(&plan, "shop-a"), "store");
        assert_eq!(warnings(&plan), ["Service shop-store PortName"]);
        assert_eq!(resolved_refs(&plan), "BackendNotInMesh");
        let protocol = ("service-defaults".to_owned(), "store".to_owned());
        assert!(!plan.entries.contains_key(&protocol));
    }
}

#[test]
fn no_port_gets_a_new_name_while_an_agent_would_not_apply_the_intentions() {
    let mut cluster = store("data");
    publish(&mut cluster, "store", 80);
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    cluster.objects.nodes[1] = object("n2", ready);
    let agent = |version: &str| {
        let metadata = json!({"labels": {"app.kubernetes.io/name": "weft-agent"}, "annotations": {"weft/records-version": version}});
        object(
            "weft/agent",
            json!({"metadata": metadata, "spec": {"nodeName": "n2"}}),
        )
    };
    cluster.objects.pods.push(agent("2"));
    let plan = cluster.plan();
    assert_eq!(guards(&plan, "shop-a"), "store");
    assert_eq!(resolved_refs(&plan), "ResolvedRefs");

    let name = "store-data".to_owned();
    let owner = "kubernetes/shop".to_owned();
    cluster.owners.namespaces.insert(name, owner);
    let plan = cluster.plan();
    assert_eq!(guards(&plan, "shop-a"), "store-data of store");
    assert!(warnings(&plan).contains(&"Pod weft-agent EarlierVersion".to_owned()));

    cluster.owners.namespaces.clear();
    cluster.objects.pods[1] = agent("3");
    assert_eq!(guards(&cluster.plan(), "shop-a"), "store-data of store");
}
