//! Tests for mesh gateway routing by server name.

use weft_catalog::peering::instance_label;
use weft_proto::v1::peering_command::Change;

use super::*;
use crate::gateway::{MeshGatewayCompiler, MeshGatewayInputs};
use crate::inputs::hostnames::{
    HostnameAddresses, HostnameFollower, HostnameMetrics, HostnameResolver,
};

/// A resolver that fails every lookup.
struct NoHosts;

#[async_trait::async_trait]
impl HostnameResolver for NoHosts {
    async fn resolve(&self, _: &str) -> Result<HostnameAddresses, String> {
        Err("no such name".to_owned())
    }
}

#[tokio::test]
async fn server_name_routes_to_local_instances_or_remote_cluster() {
    let mut cluster = TestCluster::new();
    let subsets = json!({"all": {}, "none": {"Filter": "Service.Meta.version == v2"}});
    cluster.write(json!({"Kind": "service-resolver", "Name": "db", "Subsets": subsets}));
    cluster.write(json!({"Kind": "exported-services", "Name": "default",
        "Services": [{"Name": "db", "Consumers": [{"Peer": "west"}]}]}));
    let west = v1::Peering {
        name: "west".to_owned(),
        id: "peering-1".to_owned(),
        stage: v1::PeeringStage::Active.into(),
        trust_domain: "2.consul".to_owned(),
        gateways: vec!["192.0.2.1:8443".to_owned()],
        server_addresses: vec!["192.0.2.2:8503".to_owned()],
        ..v1::Peering::default()
    };
    cluster.apply(Command::Peering(v1::PeeringCommand {
        change: Some(Change::Put(west)),
        ..v1::PeeringCommand::default()
    }));
    let follower = HostnameFollower::new(
        Arc::new(NoHosts),
        Arc::new(SystemClock::new()),
        HostnameMetrics::default(),
        Arc::default(),
    );
    let db = format!("10.0.0.1:21002 {}", instance_label("n1", "db"));
    let db = db.as_str();
    let expected = [
        ("db.default.dc1.internal.1.consul", db),
        ("all.db.default.dc1.internal.1.consul", db),
        ("none.db.default.dc1.internal.1.consul", ""),
        ("missing.default.dc1.internal.1.consul", ""),
        // Datacenter `dc2` does not exist.
        ("db.default.dc2.internal.1.consul", ""),
        ("db.default.default.west.external.1.consul", db),
        ("db.default.default.east.external.1.consul", ""),
        ("cart.default.default.west.external.1.consul", ""),
        (
            "web.default.default.dc1.external.2.consul",
            "192.0.2.1:8443 ",
        ),
        ("web.default.dc1.internal.2.consul", ""),
        ("server.dc1.peering.2.consul", "192.0.2.2:8503 "),
        ("web.default.dc1.internal.3.consul", ""),
    ];
    // Do not request the exported name, because its route must exist before the first connection.
    let is_called = |name: &&str| *name != "db.default.default.west.external.1.consul";
    let names = expected.iter().map(|(name, _)| *name);
    let names = names.filter(is_called).map(str::to_owned);
    let catalog = input_reader(&mut cluster.catalog, "n1");
    let node = cluster.node(&catalog);
    let wan = v1::ServiceAddress {
        address: "192.0.2.9".to_owned(),
        port: 443,
    };
    let binds_both = json!({"Config": {"envoy_gateway_bind_tagged_addresses": true}});
    let service = v1::Service {
        id: "mesh-gateway".to_owned(),
        name: "mesh-gateway".to_owned(),
        address: "10.0.0.9".to_owned(),
        port: 8443,
        tagged_addresses: [("wan".to_owned(), wan)].into(),
        proxy_json: binds_both.to_string(),
        ..v1::Service::default()
    };
    let mut compiler = MeshGatewayCompiler::new(follower);
    let compiled = compiler.compile(&MeshGatewayInputs {
        service: &service,
        names: Some(&names.collect()),
        before: None,
        catalog: &catalog,
        node: &node,
        now: Duration::ZERO,
    });
    assert_eq!(compiled.problems, []);
    let listener = compiled.plan.passthrough.unwrap();
    let ports = listener.ports.iter().map(ToString::to_string);
    let ports: Vec<String> = ports.collect();
    assert_eq!(ports, ["10.0.0.9:8443", "192.0.2.9:443"]);
    assert_eq!(listener.trust_domains, ["1.consul", "2.consul"]);
    for (name, expected) in expected {
        let mut routes = listener.routes.iter();
        let route = routes.find(|route| *route.server_name == *name).unwrap();
        let endpoints = route.endpoints.iter();
        let endpoints = endpoints.map(|one| {
            format!(
                "{} {}",
                one.address,
                one.instance.as_deref().unwrap_or_default()
            )
        });
        let endpoints: Vec<String> = endpoints.collect();
        assert_eq!(endpoints.join(", "), expected, "{name}");
    }
}
