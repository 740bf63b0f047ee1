//! Tests for gateways, discovery chains and exports that use the same names in several namespaces.

use proptest::prelude::*;
use weft_catalog::ReadTrace;
use weft_catalog::peering::exported_services;
use weft_proto::json::JsonWriter;
use weft_proto::service_name::key_in;

use super::*;
use crate::gateway::TerminatingGatewayCompiler;
use crate::{ChainGraph, ChainOverrides, ChainRequest, compile_chain};

const SERVICES: [&str; 4] = ["orders", "cart", "db", "bank"];

impl TestCluster {
    /// Like `new`, but adds the namespaces `shop` and `staging` and the HTTP service `shop/orders`.
    fn with_namespaces() -> Self {
        let mut cluster = Self::new();
        cluster.apply(Command::ClusterVersion(v1::ClusterVersion { version: 6 }));
        for name in ["shop", "staging"] {
            cluster.apply(Command::Namespace(v1::NamespaceCommand {
                verb: v1::NamespaceVerb::Create.into(),
                namespace: Some(v1::Namespace {
                    name: name.to_owned(),
                    ..v1::Namespace::default()
                }),
            }));
        }
        cluster.register_in("shop", "orders", true);
        cluster.write(json!({"Kind": "service-defaults", "Namespace": "shop", "Name": "orders", "Protocol": "http"}));
        cluster
    }

    fn register_in(&mut self, namespace: &str, name: &str, is_in_mesh: bool) {
        let mut service = v1::Service {
            id: name.to_owned(),
            name: name.to_owned(),
            port: 80,
            connect_json: json!({"Native": is_in_mesh}).to_string(),
            ..v1::Service::default()
        };
        service.move_to_namespace(namespace).unwrap();
        self.register(service);
    }

    fn chain(&self, service: &str) -> ChainGraph {
        let state = self.catalog.state();
        let trace = ReadTrace::off();
        let request = ChainRequest {
            service,
            datacenter: "dc1",
            trust_domain: &TrustDomain::parse("1.consul").unwrap(),
            overrides: &ChainOverrides::default(),
        };
        let mut fetch =
            |kind, name: &str| state.read(&trace).config_entry(kind, name).rows.cloned();
        compile_chain(&request, &mut fetch).unwrap()
    }

    fn exported(&self, peer: &str) -> Vec<String> {
        exported_services(self.catalog.state(), peer)
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    fn links(&mut self, gateway: &str) -> Vec<String> {
        let catalog = input_reader(&mut self.catalog, "n1");
        let links = TerminatingGatewayCompiler::links(&catalog, gateway, &mut Vec::new());
        links.unwrap().into_iter().map(|link| link.name).collect()
    }

    /// Returns a textual dump of the routing for all services and gateways in a namespace.
    fn routing(&mut self, namespace: &str) -> Vec<String> {
        let key = |name| key_in(namespace, name);
        let mut all = self.links(&key("out"));
        all.extend(self.exported(&format!("of-{namespace}")));
        let state = self.catalog.state();
        let trace = ReadTrace::off();
        let reader = state.read(&trace);
        for service in SERVICES.map(key) {
            let mesh = reader.connect_instances(&service).rows;
            let ingress = reader.ingress_instances(&service).rows;
            all.extend(
                mesh.iter()
                    .chain(&ingress)
                    .map(|row| row.service.id.clone()),
            );
            all.push(format!(
                "{:?} {:?}",
                self.chain(&service),
                reader.virtual_address(&service).rows
            ));
        }
        for gateway in ["edge", "out"].map(key) {
            all.push(format!("{:?}", reader.gateway_services(&gateway).rows));
            all.push(format!("{:?}", reader.bound_api_gateway(&gateway).rows));
        }
        all.push(format!(
            "{:?}",
            reader.destination_of_host("bank.example").rows
        ));
        all
    }
}

/// Returns config entries for wildcard gateways and an HTTP route in `namespace`.
fn gateway_entries(namespace: &str) -> [Value; 4] {
    let every = json!([{"Name": "*"}]);
    let ingress = json!({
        "Kind": "ingress-gateway",
        "Name": "edge",
        "Listeners": [{"Port": 80, "Protocol": "http", "Services": every}],
    });
    let terminating = json!({"Kind": "terminating-gateway", "Name": "out", "Services": every});
    let api = json!({
        "Kind": "api-gateway",
        "Name": "edge",
        "Listeners": [{"Name": "http", "Port": 81, "Protocol": "http"}],
    });
    let route = json!({
        "Kind": "http-route",
        "Name": "all",
        "Parents": [{"Name": "edge"}],
        "Rules": [{"Services": [{"Name": "orders"}]}],
    });
    [ingress, terminating, api, route].map(|mut entry| {
        entry["Namespace"] = namespace.into();
        entry
    })
}

/// Builds a config entry for the service `name` in the `staging` namespace. Routing entries point to `other`.
fn staging_entry(kind: usize, name: &str, other: &str) -> Value {
    let mut entry = match kind {
        0 => json!({"Kind": "service-defaults", "Protocol": "http"}),
        1 => {
            json!({"Kind": "service-defaults", "Destination": {"Addresses": ["bank.example"], "Port": 443}})
        }
        2 => json!({"Kind": "service-resolver", "Redirect": {"Service": other}}),
        3 => {
            json!({"Kind": "service-resolver", "Failover": {"*": {"Service": other, "Namespace": "default"}}})
        }
        4 => json!({"Kind": "service-splitter", "Splits": [{"Weight": 100, "Service": other}]}),
        5 => json!({"Kind": "service-router", "Routes": [{"Destination": {"Service": other}}]}),
        _ => return gateway_entries("staging")[kind - 6].clone(),
    };
    entry["Namespace"] = "staging".into();
    entry["Name"] = name.into();
    entry
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn changes_in_one_namespace_do_not_affect_routing_in_others(steps in prop::collection::vec((0..12_usize, 0..4_usize, 0..4_usize), 1..24)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _entered = runtime.enter();
        let mut cluster = TestCluster::with_namespaces();
        let mut exports = Vec::new();
        for namespace in ["", "shop"] {
            cluster.register_in(namespace, "bank", false);
            for entry in gateway_entries(namespace) {
                cluster.write(entry);
            }
            exports.push(json!({"Name": "*", "Namespace": namespace, "Consumers": [{"Peer": format!("of-{namespace}")}]}));
        }
        cluster.write(json!({"Kind": "exported-services", "Name": "default", "Services": exports}));
        let before = [cluster.routing(""), cluster.routing("shop")];
        for (kind, name, other) in steps {
            if kind >= 10 {
                cluster.register_in("staging", SERVICES[name], kind == 10);
            } else if let Ok(entry) = ParsedConfigEntry::parse(&staging_entry(kind, SERVICES[name], SERVICES[other])) {
                // The entry may be rejected because of a protocol mismatch or a cycle.
                cluster.catalog.apply_next(0, Command::ConfigEntry(v1::ConfigEntryCommand {
                    verb: v1::ConfigEntryVerb::Set.into(),
                    entry: Some(entry.row()),
                }));
            }
        }
        prop_assert_eq!([cluster.routing(""), cluster.routing("shop")], before);
    }
}

#[tokio::test]
async fn chain_targets_default_to_namespace_of_service() {
    let mut cluster = TestCluster::with_namespaces();
    let targets = json!([{"ServiceSubset": "v2"}, {"Service": "spare"}, {"Namespace": "default"}, {"Peer": "west"}]);
    cluster.write(
        json!({"Kind": "service-resolver", "Namespace": "shop", "Name": "db",
        "Subsets": {"v2": {}}, "Failover": {"*": {"Targets": targets}}}),
    );
    let chain = cluster.chain("shop/db");
    assert_eq!(chain.start, "resolver:db.shop.default.dc1");
    let targets = chain
        .targets
        .iter()
        .map(|(id, target)| format!("{id} {}", target.sni));
    let expected = [
        "db.default.default.dc1 db.default.dc1.internal.1.consul",
        "db.shop.default.dc1 db.shop.dc1.internal.1.consul",
        "db.shop.default.external.west ",
        "spare.shop.default.dc1 spare.shop.dc1.internal.1.consul",
        "v2.db.shop.default.dc1 v2.db.shop.dc1.internal.1.consul",
    ];
    assert_eq!(targets.collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn ingress_gateway_creates_hosts_for_listed_namespaces() {
    let mut cluster = TestCluster::with_namespaces();
    let services = json!([{"Name": "*"}, {"Name": "*", "Namespace": "shop"}]);
    cluster.write(json!({"Kind": "ingress-gateway", "Name": "edge",
        "Listeners": [{"Port": 80, "Protocol": "http", "Services": services}]}));
    cluster.compile("ingress-gateway");
    let expected = [
        // Without this 404 host, these requests would reach `cart` in the `default` namespace.
        "10.0.0.9:80 cart.ingress.shop.ns.*: 404",
        "10.0.0.9:80 orders.ingress.shop.*:  100=shop/orders, 404",
        "10.0.0.9:80 orders.ingress.*:  100=orders, 404",
        "10.0.0.9:80 cart.ingress.*:  100=cart, 404",
    ];
    assert_eq!(cluster.listeners(), expected);
}

#[tokio::test]
async fn route_binds_to_gateway_in_another_namespace() {
    let mut cluster = TestCluster::with_namespaces();
    let [.., gateway, _] = gateway_entries("");
    let [.., mut route] = gateway_entries("shop");
    route["Parents"][0]["Namespace"] = "default".into();
    cluster.write(gateway);
    cluster.write(route);
    cluster.compile("api-gateway");
    assert!(
        cluster.listeners()[0].contains("100=shop/orders"),
        "{:?}",
        cluster.listeners()
    );
    let mut json = JsonWriter::default();
    let trace = ReadTrace::off();
    let bound = cluster
        .catalog
        .state()
        .read(&trace)
        .bound_api_gateway("edge");
    bound.rows.unwrap().write(&mut json);
    let bound: Value = serde_json::from_slice(&json.into_bytes()).unwrap();
    let route =
        json!({"Kind": "http-route", "Name": "all", "Namespace": "shop", "SectionName": ""});
    assert_eq!(bound["Listeners"][0]["Routes"], json!([route]));
}

#[tokio::test]
async fn wildcard_links_and_exports_are_scoped_to_namespace() {
    let mut cluster = TestCluster::with_namespaces();
    for (namespace, name) in [("", "bank"), ("", "team/api"), ("shop", "bank")] {
        cluster.register_in(namespace, name, false);
    }
    cluster.write(
        json!({"Kind": "service-defaults", "Namespace": "shop", "Name": "ledger",
        "Destination": {"Addresses": ["192.0.2.7"], "Port": 5432}}),
    );
    for (namespace, linked, has_address) in [
        ("default", "bank", false),
        ("shop", "shop/bank shop/ledger", true),
    ] {
        cluster.write(json!({"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": "*", "Namespace": namespace}]}));
        assert_eq!(cluster.links("out").join(" "), linked);
        let trace = ReadTrace::off();
        let address = cluster
            .catalog
            .state()
            .read(&trace)
            .virtual_address("shop/ledger");
        assert_eq!(address.rows.is_some(), has_address);
    }
    for (namespace, exported) in [
        ("default", "bank cart db orders team/api"),
        ("shop", "shop/bank shop/orders"),
        ("team", ""),
        ("*", "bank cart db orders shop/bank shop/orders team/api"),
    ] {
        let services =
            json!([{"Name": "*", "Namespace": namespace, "Consumers": [{"Peer": "west"}]}]);
        cluster
            .write(json!({"Kind": "exported-services", "Name": "default", "Services": services}));
        assert_eq!(cluster.exported("west").join(" "), exported);
    }
}
