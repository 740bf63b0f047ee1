//! Tests for mesh instance and gateway queries, covering their results, indexes and watches.

use weft_catalog::config_entry::{Kind, ParsedConfigEntry};
use weft_catalog::intention::DefaultPolicy;
use weft_catalog::{Catalog, CatalogState, ReadTrace, TopicSet, TouchedTopics, snapshot};
use weft_proto::json::JsonWriter;
use weft_proto::v1::{self, stamped::Command};

#[derive(Default)]
struct World {
    catalog: Catalog,
}

impl World {
    fn apply(&mut self, command: Command) -> TouchedTopics {
        self.catalog.apply_accepted(command);
        self.catalog.publish().1
    }

    /// Registers a service on `node`. `name` is also used as the ID, and `destination` is the service behind a proxy.
    fn register(&mut self, node: &str, name: &str, kind: &str, destination: &str) -> TouchedTopics {
        let native = kind == "native";
        let service = v1::Service {
            id: name.to_owned(),
            name: name.to_owned(),
            kind: if native { "" } else { kind }.to_owned(),
            proxy_json: if destination.is_empty() {
                String::new()
            } else {
                format!(r#"{{"DestinationServiceName":"{destination}"}}"#)
            },
            connect_json: if native { r#"{"Native":true}"# } else { "" }.to_owned(),
            ..v1::Service::default()
        };
        self.apply(Command::Register(v1::Register {
            node: Some(v1::Node {
                name: node.to_owned(),
                address: "10.0.0.1".to_owned(),
                ..v1::Node::default()
            }),
            service: Some(service),
            ..v1::Register::default()
        }))
    }

    fn deregister(&mut self, node: &str, service: &str) -> TouchedTopics {
        self.apply(Command::Deregister(v1::Deregister {
            node: node.to_owned(),
            service_id: service.to_owned(),
            ..v1::Deregister::default()
        }))
    }

    fn entry(&mut self, verb: v1::ConfigEntryVerb, text: &str) -> TouchedTopics {
        let entry = ParsedConfigEntry::parse(&serde_json::from_str(text).unwrap()).unwrap();
        self.apply(Command::ConfigEntry(v1::ConfigEntryCommand {
            verb: verb.into(),
            entry: Some(entry.row()),
        }))
    }

    fn write(&mut self, text: &str) -> TouchedTopics {
        self.entry(v1::ConfigEntryVerb::Set, text)
    }
}

/// Returns the service's mesh instances as `id@node`, and the result index.
fn connect(state: &CatalogState, service: &str) -> (String, u64) {
    let trace = ReadTrace::off();
    let answer = state.read(&trace).connect_instances(service);
    let ids: Vec<_> = answer
        .rows
        .iter()
        .map(|row| format!("{}@{}", row.service.id, row.node.name))
        .collect();
    (ids.join(" "), answer.index.get())
}

fn wakes(state: &CatalogState, service: &str, touched: &TouchedTopics) -> bool {
    let trace = ReadTrace::on();
    let _ = state.read(&trace).connect_instances(service);
    trace
        .into_topics()
        .iter()
        .any(|topic| touched.touches(topic))
}

#[test]
fn connect_query_returns_proxies_and_native_instances() {
    let mut world = World::default();
    world.register("n1", "web", "", "");
    world.register("n1", "web-proxy", "connect-proxy", "Web");
    world.register("n2", "other-name", "connect-proxy", "web");
    world.register("n3", "web", "native", "");
    world.register("n1", "db-proxy", "connect-proxy", "db");
    let state = world.catalog.state();
    assert_eq!(
        connect(state, "WEB").0,
        "web-proxy@n1 other-name@n2 web@n3",
        "by node, whatever they are called"
    );
    assert_eq!(connect(state, "db").0, "db-proxy@n1");
    assert_eq!(connect(state, "web-proxy").0, "");
}

#[test]
fn connect_query_wakes_only_on_mesh_changes_and_index_never_decreases() {
    let mut world = World::default();
    world.register("n1", "proxy", "connect-proxy", "web");
    let before = connect(world.catalog.state(), "web");
    let touched = world.register("n1", "web", "", "");
    assert!(!wakes(world.catalog.state(), "web", &touched));
    assert_eq!(connect(world.catalog.state(), "web"), before);

    // Point the proxy at a different service. Both services change, and `web` is left without a proxy.
    let touched = world.register("n1", "proxy", "connect-proxy", "db");
    let state = world.catalog.state();
    assert!(wakes(state, "web", &touched) && wakes(state, "db", &touched));
    let gone = connect(state, "web");
    assert!(gone.0.is_empty() && gone.1 > before.1, "{gone:?}");
    assert_eq!(connect(state, "db"), ("proxy@n1".into(), gone.1));

    // The index does not decrease when tombstones are removed, or after restoring a snapshot.
    world.apply(Command::TombstoneReap(v1::TombstoneReap {
        up_to_index: 1_000,
    }));
    assert!(connect(world.catalog.state(), "web").1 >= gone.1);
    let mut bytes = Vec::new();
    snapshot::write(world.catalog.state(), &mut bytes).unwrap();
    let restored = Catalog::read_snapshot(&mut &bytes[..]).unwrap();
    for service in ["web", "db"] {
        assert_eq!(
            connect(restored.state(), service),
            connect(world.catalog.state(), service)
        );
    }

    let touched = world.deregister("n1", "proxy");
    assert!(wakes(world.catalog.state(), "db", &touched));
    assert!(connect(world.catalog.state(), "db").1 > gone.1);
}

#[test]
fn connect_query_returns_terminating_gateway_for_linked_service() {
    let mut world = World::default();
    world.register("n1", "tgw", "terminating-gateway", "");
    world.register("n2", "billing", "", "");
    assert_eq!(connect(world.catalog.state(), "billing").0, "");
    let touched = world.write(
        r#"{"Kind":"terminating-gateway","Name":"tgw","Services":[{"Name":"Billing","SNI":"b"}]}"#,
    );
    let state = world.catalog.state();
    assert!(wakes(state, "billing", &touched) && !wakes(state, "web", &touched));
    assert_eq!(connect(state, "billing").0, "tgw@n1");

    // A wildcard only covers existing services.
    world.write(r#"{"Kind":"terminating-gateway","Name":"tgw","Services":[{"Name":"*"}]}"#);
    let (rows, index) = connect(world.catalog.state(), "web");
    assert_eq!(rows, "");
    let touched = world.register("n2", "web", "", "");
    let state = world.catalog.state();
    assert!(wakes(state, "web", &touched));
    let (rows, later) = connect(state, "web");
    assert_eq!(rows, "tgw@n1");
    assert!(later > index);
    let trace = ReadTrace::off();
    let links = state.read(&trace).gateway_services("TGW").rows;
    let links: Vec<_> = links
        .iter()
        .map(|link| (link.gateway, &*link.service, link.from_wildcard))
        .collect();
    assert_eq!(links, [("tgw", "billing", true), ("tgw", "web", true)]);

    // Once the service has a sidecar, traffic uses the sidecar instead of the gateway.
    world.register("n2", "web-proxy", "connect-proxy", "web");
    let state = world.catalog.state();
    assert_eq!(connect(state, "web").0, "web-proxy@n2");
    let links = state.read(&trace).gateway_services("tgw").rows;
    assert_eq!(links.len(), 1, "{links:?}");
    world.deregister("n2", "web-proxy");
    assert_eq!(connect(world.catalog.state(), "web").0, "tgw@n1");

    let touched = world.entry(
        v1::ConfigEntryVerb::Delete,
        r#"{"Kind":"terminating-gateway","Name":"tgw","Services":[]}"#,
    );
    assert!(wakes(world.catalog.state(), "web", &touched));
    assert_eq!(connect(world.catalog.state(), "web").0, "");
}

#[test]
fn ingress_query_returns_gateways_linked_to_service() {
    let mut world = World::default();
    world.register("n1", "igw", "ingress-gateway", "");
    world.register("n1", "web", "", "");
    world.write(r#"{"Kind":"service-defaults","Name":"web","Protocol":"http"}"#);
    world.write(
        r#"{"Kind":"ingress-gateway","Name":"igw","Listeners":[
            {"Port":8080,"Protocol":"http","Services":[{"Name":"web","Hosts":["a.example"]}]},
            {"Port":9090,"Protocol":"http","Services":[{"Name":"*"}]}]}"#,
    );
    world.register("n1", "plain", "", "");
    for service in ["web", "plain"] {
        let proxy = format!("{service}-proxy");
        world.register("n1", &proxy, "connect-proxy", service);
    }
    world.write(r#"{"Kind":"service-defaults","Name":"outside","Protocol":"http"}"#);
    world.register("n1", "outside", "", "");
    let state = world.catalog.state();
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let ids = |service: &str| {
        let rows = reader.ingress_instances(service).rows;
        rows.iter()
            .map(|row| row.service.id.clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(ids("web"), ["igw"]);
    assert_eq!(ids("outside"), [""; 0]);
    let links = reader.gateway_services("igw").rows;
    let shown: Vec<_> = links
        .iter()
        .map(|link| (&*link.service, link.port, link.kind, link.hosts.len()))
        .collect();
    // The HTTP listener's wildcard excludes "plain", which uses TCP, and "outside", which is not in the mesh.
    let kind = Kind::IngressGateway;
    assert_eq!(shown, [("web", 8080, kind, 1), ("web", 9090, kind, 0)]);
}

#[test]
fn gateway_status_updates_when_dependencies_change() {
    let mut world = World::default();
    world.write(r#"{"Kind":"service-defaults","Name":"web","Protocol":"http"}"#);
    world.write(
        r#"{"Kind":"api-gateway","Name":"edge","Listeners":[
            {"Name":"web","Port":443,"Protocol":"http","TLS":{"Certificates":[{"Kind":"file-system-certificate","Name":"shop"}]}}]}"#,
    );
    // Returns the number of failing conditions, the result index, and the topics that the result depends on.
    let status = |state: &CatalogState, kind: Kind, name: &str| {
        let trace = ReadTrace::on();
        let reader = state.read(&trace);
        let entry = reader.config_entry(kind, name).rows.unwrap();
        let status = reader.gateway_status(entry, Some(DefaultPolicy::Allow));
        let conditions = status.rows.unwrap();
        let good = ["Accepted", "ResolvedRefs", "NoConflict", "Bound"];
        let bad = conditions
            .iter()
            .filter(|condition| !good.contains(&condition.reason));
        (bad.count(), status.index.get(), trace.into_topics())
    };
    let wakes = |topics: &TopicSet, touched: &TouchedTopics| {
        topics.iter().any(|topic| touched.touches(topic))
    };

    let (bad, index, topics) = status(world.catalog.state(), Kind::ApiGateway, "edge");
    assert_eq!(bad, 2, "the certificate is missing");
    let unrelated = world.write(r#"{"Kind":"service-defaults","Name":"db","Protocol":"http"}"#);
    assert!(!wakes(&topics, &unrelated));
    let touched = world.write(
        r#"{"Kind":"file-system-certificate","Name":"shop","Certificate":"/c","PrivateKey":"/k"}"#,
    );
    assert!(wakes(&topics, &touched));
    let (bad, later, topics) = status(world.catalog.state(), Kind::ApiGateway, "edge");
    assert!(bad == 0 && later > index);

    let touched = world.write(concat!(
        r#"{"Kind":"http-route","Name":"r","Parents":[{"Name":"edge"}],"#,
        r#""Rules":[{"Services":[{"Name":"web"}]}]}"#
    ));
    assert!(wakes(&topics, &touched));
    let (bad, index, topics) = status(world.catalog.state(), Kind::HttpRoute, "r");
    assert_eq!(bad, 0);
    for (entry, expected) in [
        (r#"{"Kind":"service-defaults","Name":"web"}"#, 2),
        (
            r#"{"Kind":"service-defaults","Name":"web","Protocol":"grpc"}"#,
            0,
        ),
        (
            r#"{"Kind":"service-intentions","Name":"web","Sources":[{"Name":"edge","Action":"deny"}]}"#,
            1,
        ),
        (r#"{"Kind":"api-gateway","Name":"edge"}"#, 1),
    ] {
        let touched = world.write(entry);
        assert!(wakes(&topics, &touched), "{entry}");
        let (bad, later, _) = status(world.catalog.state(), Kind::HttpRoute, "r");
        assert_eq!(bad, expected, "{entry}");
        assert!(later > index, "{entry}");
    }
}

#[test]
fn bound_api_gateway_json_matches_consul() {
    let mut world = World::default();
    world.write(r#"{"Kind":"proxy-defaults","Config":{"protocol":"http"}}"#);
    world.write(
        r#"{"Kind":"api-gateway","Name":"edge","Listeners":[
            {"Name":"web","Port":80,"Protocol":"http"},{"Name":"db","Port":81,"Protocol":"tcp"}]}"#,
    );
    world.write(
        r#"{"Kind":"http-route","Name":"r","Parents":[{"Name":"edge"}],"Rules":[{"Services":[{"Name":"web"}]}]}"#,
    );
    let trace = ReadTrace::off();
    let reader = world.catalog.state().read(&trace);
    let mut json = JsonWriter::default();
    let bound = reader.bound_api_gateway("Edge").rows.unwrap();
    bound.write(&mut json);
    let route = r#"[{"Kind":"http-route","Name":"r","SectionName":""}]"#;
    assert_eq!(
        String::from_utf8(json.into_bytes()).unwrap(),
        format!(
            r#"{{"Kind":"bound-api-gateway","Name":"edge","Listeners":[{{"Name":"web","Routes":{route},"Certificates":null}},{{"Name":"db","Routes":null,"Certificates":null}}],"Services":{{"web":{route}}},"CreateIndex":3,"ModifyIndex":3}}"#
        )
    );
    assert!(reader.bound_api_gateway("none").rows.is_none());
}

#[test]
fn destination_has_virtual_ip_only_while_linked_to_gateway() {
    let mut world = World::default();
    let version = |version| Command::ClusterVersion(v1::ClusterVersion { version });
    let address = |world: &World| {
        let state = world.catalog.state();
        let trace = ReadTrace::off();
        let read = state.read(&trace);
        let found = read.destination_of_host("api.Bank.example.").rows?;
        assert_eq!((found.service, found.port), ("Bank", 443));
        let address = found.address?;
        assert_eq!(read.virtual_address("bank").rows, Some(address));
        assert_eq!(read.virtual_service(address.into()).rows, Some("bank"));
        Some(address)
    };
    let to_all = r#"{"Kind":"terminating-gateway","Name":"out","Services":[{"Name":"*"}]}"#;
    let to_bank = r#"{"Kind":"terminating-gateway","Name":"out","Services":[{"Name":"bank"}]}"#;
    let bank = r#"{"Kind":"service-defaults","Name":"Bank","Destination":{"Addresses":["api.bank.example"],"Port":443}}"#;
    world.register("n1", "out", "terminating-gateway", "");
    world.apply(version(3));
    world.write(to_all);
    world.write(bank);
    assert_eq!(address(&world), None, "older servers assign no address");
    world.apply(version(4));
    let first = address(&world).unwrap();
    let trace = ReadTrace::off();
    let links = world.catalog.state().read(&trace);
    let links = links.gateway_services("out").rows;
    assert_eq!(links.len(), 1, "{links:?}");
    assert!(links[0].service == "Bank" && links[0].from_wildcard);
    assert_eq!(connect(world.catalog.state(), "bank").0, "out@n1");
    world.write(to_bank);
    assert_eq!(address(&world), Some(first), "it is still linked");
    let mut bytes = Vec::new();
    snapshot::write(world.catalog.state(), &mut bytes).unwrap();
    let catalog = Catalog::read_snapshot(&mut &bytes[..]).unwrap();
    let restored = World { catalog };
    assert_eq!(address(&restored), Some(first));
    world.entry(v1::ConfigEntryVerb::Delete, to_bank);
    assert_eq!(address(&world), None);
    let state = world.catalog.state();
    let trace = ReadTrace::off();
    let known = state.read(&trace).destinations().rows;
    let known: Vec<_> = known.iter().map(|one| (one.service, one.address)).collect();
    assert_eq!(known, [("Bank", None)]);
    world.write(to_all);
    assert!(
        address(&world).unwrap() > first,
        "an address is reused last"
    );
    let touched = world.write(r#"{"Kind":"service-defaults","Name":"bank"}"#);
    assert_eq!(address(&world), None);
    let state = world.catalog.state();
    assert!(wakes(state, "bank", &touched));
    assert_eq!(connect(state, "bank").0, "");
}

#[test]
fn reregistered_service_regains_virtual_ip_unless_evicted() {
    /// Registers and deregisters a service, and returns the virtual IP that it was assigned.
    fn register_and_deregister(world: &mut World, name: &str) -> std::net::Ipv4Addr {
        world.register("n1", name, "native", "");
        let address = world
            .catalog
            .state()
            .read(&ReadTrace::off())
            .virtual_address(name)
            .rows;
        world.deregister("n1", name);
        address.unwrap()
    }
    let mut world = World::default();
    world.apply(Command::ClusterVersion(v1::ClusterVersion { version: 5 }));
    assert_ne!(
        register_and_deregister(&mut world, "db"),
        register_and_deregister(&mut world, "db"),
        "as on older servers"
    );
    world.apply(Command::ClusterVersion(v1::ClusterVersion { version: 6 }));
    let [db, once] = ["db", "once"].map(|name| register_and_deregister(&mut world, name));
    let mut bytes = Vec::new();
    snapshot::write(world.catalog.state(), &mut bytes).unwrap();
    world.catalog = Catalog::read_snapshot(&mut &bytes[..]).unwrap();
    for round in 0..2 {
        for job in 0..600 {
            assert!(register_and_deregister(&mut world, &format!("job-{round}-{job}")) > once);
        }
        assert_eq!(register_and_deregister(&mut world, "db"), db);
    }
    assert_ne!(register_and_deregister(&mut world, "once"), once);
}
