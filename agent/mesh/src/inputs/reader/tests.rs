//! Tests for plans with peered upstreams. Cluster east exports `db`, and cluster west also has a local service named
//! `db`.

use serde_json::{Value, json};
use weft_catalog::Catalog;
use weft_catalog::mesh::CONNECT_PROXY;
use weft_catalog::peering::exported_service;
use weft_proto::v1::peering_command::Change;
use weft_proto::v1::stamped::Command;
use weft_proxy::plan::TargetPlan;

use super::*;
use crate::compile::proxy::ProxyInputs;
use crate::testing::input_reader;

const GATEWAY: &str = "198.51.100.1:8443";

#[derive(Default)]
struct PeeredCluster {
    catalog: Catalog,
}

impl PeeredCluster {
    fn apply(&mut self, command: Command) {
        self.catalog.apply_accepted(command);
    }

    fn write(&mut self, entry: &Value) {
        self.catalog.write_config_entry(entry);
    }

    /// Registers a service with its sidecar.
    fn register(&mut self, name: &str, status: &str) {
        let application = v1::Service {
            id: name.to_owned(),
            name: name.to_owned(),
            port: 80,
            ..v1::Service::default()
        };
        let proxy = json!({"DestinationServiceName": name, "DestinationServiceID": name});
        let sidecar = v1::Service {
            id: format!("{name}-proxy"),
            name: format!("{name}-proxy"),
            kind: CONNECT_PROXY.to_owned(),
            port: 21_000,
            proxy_json: proxy.to_string(),
            ..v1::Service::default()
        };
        for service in [application, sidecar] {
            self.apply(Command::Register(v1::Register {
                node: Some(v1::Node {
                    name: "n1".to_owned(),
                    address: "10.0.0.1".to_owned(),
                    ..v1::Node::default()
                }),
                checks: vec![v1::Check {
                    node: "n1".to_owned(),
                    id: format!("check:{}", service.id),
                    status: status.to_owned(),
                    service_id: service.id.clone(),
                    ..v1::Check::default()
                }],
                service: Some(service),
                ..v1::Register::default()
            }));
        }
    }

    fn peering(&mut self, change: Change) {
        self.apply(Command::Peering(v1::PeeringCommand {
            change: Some(change),
            ..v1::PeeringCommand::default()
        }));
    }
}

/// Builds the peering record for east. `name_there` is the name that east uses for the local cluster.
fn peering_with_east(name_there: &str) -> v1::Peering {
    v1::Peering {
        name: "east".to_owned(),
        id: "11111111-2222-3333-4444-555555555555".to_owned(),
        stage: v1::PeeringStage::Active.into(),
        peer_datacenter: "dc-east".to_owned(),
        name_there: name_there.to_owned(),
        trust_domain: "east.consul".to_owned(),
        roots: vec!["ROOT".to_owned()],
        gateways: vec![GATEWAY.to_owned()],
        cut_offs: vec![v1::MeshCutOff {
            spiffe_id: "spiffe://east.consul/ns/default/dc/dc-east/svc/web".to_owned(),
            not_issued_before_millis: 7,
        }],
        ..v1::Peering::default()
    }
}

/// Builds cluster west, which is peered with east and has imported east's `db`.
fn west() -> PeeredCluster {
    let mut east = PeeredCluster::default();
    east.register("db", "passing");
    east.write(&json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http"}));
    let (state, _) = east.catalog.publish();
    let mut west = PeeredCluster::default();
    west.peering(Change::Put(peering_with_east("west")));
    west.peering(Change::Import(v1::PeerImport {
        peer: "east".to_owned(),
        id: "11111111-2222-3333-4444-555555555555".to_owned(),
        services: vec![exported_service(&state, "db", &Default::default())],
        ..v1::PeerImport::default()
    }));
    west
}

/// Compiles an upstream of `web` and formats the result: its name and protocol, its targets, and any problem reasons.
fn compiled(cluster: &mut PeeredCluster, upstream: &Value) -> Vec<String> {
    let inputs = input_reader(&mut cluster.catalog, "n2");
    let proxy =
        json!({"DestinationServiceName": "web", "LocalServicePort": 80, "Upstreams": [upstream]});
    let service = inputs.with_central(&v1::Service {
        id: "web-proxy".to_owned(),
        kind: CONNECT_PROXY.to_owned(),
        proxy_json: proxy.to_string(),
        ..v1::Service::default()
    });
    let registration = ProxyRegistration::from_service(&service).unwrap();
    let read = [(service.clone(), registration.clone())];
    let mut catalog_data = inputs.read_catalog(&read, &BTreeMap::new());
    catalog_data.node.domain = Some(TrustDomain::parse("west.consul").unwrap());
    let known = ProxyInputs {
        service: &service,
        registration: &registration,
        leaf: None,
        intentions: inputs.intentions("web"),
        rates: None,
        chains: &catalog_data.chains,
        endpoints: &catalog_data.endpoints,
    };
    let (plan, problems) = proxy::plan(known, &catalog_data.node);
    let upstreams = plan.upstreams.iter().map(|upstream| {
        let protocol = if upstream.http.is_some() {
            "http"
        } else {
            "tcp"
        };
        format!("{} {protocol}", upstream.name)
    });
    let branches = plan
        .upstreams
        .iter()
        .flat_map(|upstream| &upstream.branches);
    let targets = branches.flat_map(|branch| &branch.targets).map(target);
    let problems = problems.iter().map(|problem| problem.reason.to_owned());
    upstreams.chain(targets).chain(problems).collect()
}

fn target(target: &TargetPlan) -> String {
    let endpoints = target.endpoints.iter().map(|endpoint| {
        let label = weft_catalog::peering::instance_label("n1", "db");
        let is_labelled = endpoint.instance.as_deref() == Some(label.as_str());
        format!(
            " {}{}",
            endpoint.address,
            if is_labelled { "!" } else { "" }
        )
    });
    let endpoints: String = endpoints.collect();
    let peer = target.peer.as_deref().unwrap_or("-");
    format!(
        "{} {} {peer}{endpoints}",
        target.server_name, target.expected[0]
    )
}

const OF_EAST: &str = "db.default.default.west.external.east.consul spiffe://east.consul/ns/default/dc/dc-east/svc/db east 198.51.100.1:8443!";
const LOCAL: &str =
    "db.default.dc1.internal.west.consul spiffe://west.consul/ns/default/dc/dc1/svc/db -";

#[test]
fn peered_service_is_distinct_from_local_service_with_same_name() {
    let of_peer = |name: &str, peer: &str| json!({"DestinationName": name, "DestinationPeer": peer, "LocalBindPort": 1});
    let mut west = west();
    west.register("db", "passing");
    west.register("spare", "passing");
    for (upstream, expected) in [
        (
            json!({"DestinationName": "db", "LocalBindPort": 1}),
            &["db tcp", &format!("{LOCAL} 10.0.0.1:21000")][..],
        ),
        (of_peer("db", "east"), &["db.east.peer http", OF_EAST]),
        (
            of_peer("spare", "east"),
            &[
                "spare.east.peer tcp",
                "spare.default.default.west.external.east.consul spiffe://east.consul/ns/default/dc/dc-east/svc/spare east",
                "proxy.not_imported",
            ],
        ),
        (of_peer("db", "north"), &["proxy.upstream_peer"]),
        (
            json!({"DestinationName": "db", "Datacenter": "dc2", "LocalBindPort": 1}),
            &["proxy.upstream_datacenter"],
        ),
    ] {
        assert_eq!(compiled(&mut west, &upstream), expected, "{upstream}");
    }
}

/// A target with an invalid server name would stop the whole proxy.
#[test]
fn upstream_without_valid_server_name_has_no_targets() {
    let mut west = west();
    let upstream = json!({"DestinationName": "db-", "LocalBindPort": 1});
    let expected = ["db- tcp", "proxy.upstream_name", "proxy.endpoints_unknown"];
    assert_eq!(compiled(&mut west, &upstream), expected);
    // The peer has not connected yet.
    west.peering(Change::Put(peering_with_east("")));
    let upstream = json!({"DestinationName": "db", "DestinationPeer": "east", "LocalBindPort": 1});
    let expected = ["db.east.peer http", "proxy.endpoints_unknown"];
    assert_eq!(compiled(&mut west, &upstream), expected);
}

#[test]
fn resolver_can_fail_over_or_redirect_to_peer() {
    let mut west = west();
    let upstream = json!({"DestinationName": "db", "LocalBindPort": 1});
    west.write(&json!({"Kind": "service-resolver", "Name": "db",
        "Failover": {"*": {"Targets": [{"Peer": "east"}, {"Peer": "north"}]}}}));
    for (status, address) in [("critical", ""), ("passing", " 10.0.0.1:21000")] {
        west.register("db", status);
        let home = format!("{LOCAL}{address}");
        let expected = ["db tcp", &home, OF_EAST, "proxy.resolver_datacenter"];
        assert_eq!(compiled(&mut west, &upstream), expected);
    }
    west.write(&json!({"Kind": "service-resolver", "Name": "db", "Redirect": {"Peer": "east"}}));
    assert_eq!(compiled(&mut west, &upstream), ["db tcp", OF_EAST]);
}

#[test]
fn peer_may_only_call_exported_services() {
    let mut west = west();
    west.write(&json!({"Kind": "exported-services", "Name": "default", "Services": [
        {"Name": "web", "Consumers": [{"Peer": "east"}]}, {"Name": "api", "Consumers": [{"Peer": "north"}]}]}));
    let known = input_reader(&mut west.catalog, "n2");
    for (service, expected) in [("WEB", &["east"][..]), ("api", &[]), ("db", &[])] {
        let peers = known.exported_to(service).unwrap();
        let peers: Vec<&str> = peers.iter().map(|peer| &**peer).collect();
        assert_eq!(peers, expected, "{service}");
    }
    west.write(
        &json!({"Kind": "exported-services", "Name": "default", "Services": [
        {"Name": "*", "Consumers": [{"Peer": "east"}]}]}),
    );
    let known = input_reader(&mut west.catalog, "n2");
    for (service, count) in [("db", 1), ("consul", 0)] {
        assert_eq!(known.exported_to(service).unwrap().len(), count);
    }
    let trusts = known.peer_trusts().unwrap();
    assert_eq!(trusts[0].trust.domain.as_str(), "east.consul");
    assert_eq!(trusts[0].trust.cut_offs[0].1, UnixMillis(7));
}

#[test]
fn upstream_with_too_many_endpoints_is_rejected() {
    let mut west = west();
    for port in 21_000..21_100 {
        west.apply(Command::Register(v1::Register {
            node: Some(v1::Node {
                name: "n1".to_owned(),
                address: "10.0.0.1".to_owned(),
                ..v1::Node::default()
            }),
            service: Some(v1::Service {
                name: format!("db-proxy-{port}"),
                kind: CONNECT_PROXY.to_owned(),
                port,
                proxy_json: json!({"DestinationServiceName": "db"}).to_string(),
                ..v1::Service::default()
            }),
            ..v1::Register::default()
        }));
    }
    let names = || (0..50).map(|number| format!("v{number}"));
    let subsets: serde_json::Map<_, _> = names().map(|name| (name, json!({}))).collect();
    let splits = names().map(|name| json!({"Weight": 2, "ServiceSubset": name}));
    let splits: Vec<Value> = splits.collect();
    let targets: Vec<Value> = names().map(|name| json!({"ServiceSubset": name})).collect();
    west.write(&json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http"}));
    west.write(&json!({"Kind": "service-resolver", "Name": "db", "Subsets": subsets}));
    west.write(&json!({"Kind": "service-splitter", "Name": "db", "Splits": splits}));
    let upstream = json!({"DestinationName": "db", "LocalBindPort": 1});
    assert_eq!(compiled(&mut west, &upstream).len(), 1 + 50);
    west.write(
        &json!({"Kind": "service-resolver", "Name": "db", "Subsets": subsets,
        "Failover": {"*": {"Targets": targets}}}),
    );
    assert_eq!(compiled(&mut west, &upstream), ["proxy.chain_too_large"]);
    let trace = weft_catalog::ReadTrace::off();
    let summary = crate::summarize_chain(west.catalog.state().read(&trace), "db", "dc1");
    let reasons: Vec<_> = summary.problems.iter().map(|it| it.reason).collect();
    assert_eq!(reasons, ["proxy.chain_too_large"]);
}

#[test]
fn service_gateway_mode_applies_to_datacenters_but_not_peers() {
    let mut west = west();
    west.write(
        &json!({"Kind": "service-defaults", "Name": "db", "MeshGateway": {"Mode": "local"}}),
    );
    west.write(
        &json!({"Kind": "proxy-defaults", "Name": "global", "MeshGateway": {"Mode": "remote"}}),
    );
    let inputs = input_reader(&mut west.catalog, "n1");
    let gateway = inputs.merged_gateway(&v1::Service {
        name: "edge".to_owned(),
        ..v1::Service::default()
    });
    assert!(!gateway.proxy_json.contains("remote"), "{gateway:?}");
    for (place, expected) in [
        (
            ClusterPlace::Datacenter("dc2".to_owned()),
            GatewayMode::Local,
        ),
        (ClusterPlace::Peer("east".to_owned()), GatewayMode::Remote),
    ] {
        let target = DiscoveryTarget {
            service: "db".to_owned(),
            place,
            ..DiscoveryTarget::default()
        };
        let mut known = KnownEndpoints::default();
        inputs.add_gateways(&mut known, &target, &[None]);
        assert_eq!(known.gateways.default_mode, expected);
    }
}

#[test]
fn pending_failover_target_is_ignored_unless_traffic_would_reach_it() {
    let target = |name| resolver::direct_chain(name).branches[0].targets[0].clone();
    // Only `db` has instances.
    for (order, expected) in [
        (["db", "pending"], false),
        (["empty", "pending"], true),
        (["pending", "db"], true),
        (["empty", "db"], false),
    ] {
        let mut chain = resolver::direct_chain("db");
        chain.branches[0].targets = order.map(target).into();
        let known = ["db", "empty"].map(|name| {
            (
                target(name),
                Some(crate::tests::known_endpoints(&target(name))),
            )
        });
        let found = calls_any(&chain, &[target("pending")].into(), &known.into());
        assert_eq!(found, expected, "{order:?}");
    }
}
