//! Tests for exporting services from one cluster, and importing and removing them in a peered cluster.

use std::collections::BTreeMap;

use serde_json::json;
use weft_catalog::config_entry::Kind;
use weft_catalog::peering::{
    exported_service, exported_services, imported_services, instance_label, mesh_gateways,
    service_hash,
};
use weft_catalog::{Catalog, CatalogState, ReadTrace, TouchedTopics, snapshot};
use weft_proto::v1::outcome::Result::{Applied, Refusal};
use weft_proto::v1::peering_command::Change;
use weft_proto::v1::{self, stamped::Command};

#[derive(Default)]
struct World {
    catalog: Catalog,
}

impl World {
    /// Applies a command. Returns `ok`, `not applied`, or the reason ID if the command is rejected.
    fn apply(&mut self, command: Command) -> String {
        match self.catalog.apply_next(0, command).result {
            Some(Refusal(refusal)) => refusal.reason,
            Some(Applied(false)) => "not applied".to_owned(),
            _ => "ok".to_owned(),
        }
    }

    fn change(&mut self, change: Change) -> String {
        self.apply(Command::Peering(v1::PeeringCommand {
            change: Some(change),
            ..v1::PeeringCommand::default()
        }))
    }

    /// Registers an instance on the node `n1`, with one check.
    fn register(&mut self, service: v1::Service, status: &str) {
        let node = v1::Node {
            name: "n1".to_owned(),
            address: "192.0.2.1".to_owned(),
            ..v1::Node::default()
        };
        let check = v1::Check {
            id: format!("check of {}", service.id),
            status: status.to_owned(),
            service_id: service.id.clone(),
            output: "secret output".to_owned(),
            ..v1::Check::default()
        };
        let command = v1::Register {
            node: Some(node),
            service: Some(service),
            checks: vec![check],
            skip_node_update: false,
        };
        assert_eq!(self.apply(Command::Register(command)), "ok");
    }

    fn configure(&mut self, kind: Kind, name: &str, json: serde_json::Value) {
        let command = v1::ConfigEntryCommand {
            verb: v1::ConfigEntryVerb::Set.into(),
            entry: Some(v1::ConfigEntry {
                kind: kind.as_str().to_owned(),
                name: name.to_owned(),
                json: json.to_string(),
                ..v1::ConfigEntry::default()
            }),
        };
        assert_eq!(self.apply(Command::ConfigEntry(command)), "ok");
    }

    fn state(&self) -> &CatalogState {
        self.catalog.state()
    }

    fn touched(&mut self) -> TouchedTopics {
        self.catalog.publish().1
    }
}

fn service(name: &str, kind: &str, proxy: &serde_json::Value) -> v1::Service {
    v1::Service {
        id: format!("{name}-1"),
        name: name.to_owned(),
        kind: kind.to_owned(),
        port: 8080,
        proxy_json: match proxy {
            serde_json::Value::Null => String::new(),
            proxy => proxy.to_string(),
        },
        ..v1::Service::default()
    }
}

fn application(name: &str) -> v1::Service {
    service(name, "", &serde_json::Value::Null)
}

/// Creates the cluster `east`, which exports all registered services to `west`, and the service `old` only to `north`.
fn east() -> World {
    let mut east = World::default();
    east.register(application("Web"), "passing");
    let of_web = json!({"DestinationServiceName": "Web", "DestinationServiceID": "Web-1"});
    let proxy = service("web-sidecar-proxy", "connect-proxy", &of_web);
    east.register(proxy, "warning");
    east.register(application("db"), "passing");
    east.register(application("consul"), "passing");
    let gateway = service("mesh-gateway", "mesh-gateway", &serde_json::Value::Null);
    east.register(gateway, "passing");
    east.configure(
        Kind::ProxyDefaults,
        "global",
        json!({"Config": {"protocol": "HTTP"}}),
    );
    east.configure(
        Kind::ServiceResolver,
        "web",
        json!({"ConnectTimeout": "3s"}),
    );
    let exported = json!({"Services": [
        {"Name": "*", "Consumers": [{"Peer": "West"}]},
        {"Name": "Old", "Consumers": [{"Peer": "north"}]}
    ]});
    east.configure(Kind::ExportedServices, "default", exported);
    east
}

fn import(id: &str, services: Vec<v1::PeerService>, removed: &[&str]) -> Change {
    Change::Import(v1::PeerImport {
        peer: "east".to_owned(),
        id: id.to_owned(),
        services,
        changes: Vec::new(),
        removed: removed.iter().map(|name| (*name).to_owned()).collect(),
    })
}

fn peering(id: &str) -> v1::Peering {
    v1::Peering {
        name: "East".to_owned(),
        id: id.to_owned(),
        stage: v1::PeeringStage::Active.into(),
        ..v1::Peering::default()
    }
}

/// Creates the cluster `west`, with all of `east`'s exports imported.
fn west_of(east: &World) -> World {
    let mut west = World::default();
    assert_eq!(west.change(Change::Put(peering("p1"))), "ok");
    let names = exported_services(east.state(), "west");
    let services = names
        .iter()
        .map(|name| exported_service(east.state(), name, &Default::default()));
    assert_eq!(west.change(import("p1", services.collect(), &[])), "ok");
    west
}

#[test]
fn exported_instance_has_single_aggregated_check_and_no_secrets() {
    let east = east();
    let names = |peer: &str| Vec::from_iter(exported_services(east.state(), peer)).join(" ");
    assert_eq!(names("west"), "db web");
    assert_eq!(names("north"), "old");
    assert_eq!(names("south"), "");
    let web = exported_service(east.state(), "WEB", &Default::default());
    let [instance] = &web.instances[..] else {
        panic!("{web:?}");
    };
    let [check] = &instance.checks[..] else {
        panic!("{instance:?}");
    };
    // The aggregated status is `warning` because the sidecar proxy's check is in that state.
    assert_eq!((&*check.status, &*check.output), ("warning", ""));
    let entries = web.entries.iter();
    let entries: BTreeMap<_, _> = entries.map(|entry| (&*entry.kind, &*entry.json)).collect();
    assert_eq!(
        entries["service-defaults"],
        r#"{"Kind":"service-defaults","Name":"web","Protocol":"http"}"#
    );
    assert!(entries["service-resolver"].contains("3s"));
    assert_eq!(mesh_gateways(east.state()), ["192.0.2.1:8080"]);
    assert_eq!(instance_label("N1", "Web-1"), instance_label("n1", "web-1"));
    assert_eq!(instance_label("n1", "web-1").len(), 16);
}

#[test]
fn imported_services_match_peer_exports() {
    let east = east();
    let west = west_of(&east);
    let names = exported_services(east.state(), "west");
    let exported = names.iter().map(|name| {
        let service = exported_service(east.state(), name, &Default::default());
        (name.to_string(), service_hash(&service))
    });
    let exported: BTreeMap<String, u64> = exported.collect();
    assert_eq!(imported_services(west.state(), "east"), exported);
    let trace = ReadTrace::off();
    let state = west.state().imported("EAST");
    let read = state.read(&trace);
    assert_eq!(read.health_service("web").rows.len(), 1);
    // Only `web` has a sidecar proxy. The virtual IP that `east` assigned to `web` is not imported.
    assert_eq!(read.connect_instances("web").rows.len(), 1);
    assert_eq!(read.connect_instances("db").rows.len(), 0);
    assert_eq!(read.virtual_address("web").rows, None);
    assert_eq!(read.protocol("web").rows, "http");
    // Imported services do not appear in the local catalog.
    let ours = west.state().read(&trace);
    assert_eq!(ours.service_instances("web").rows.len(), 0);
    let counts = west.state().counts();
    assert_eq!((counts.peerings, counts.imported_instances), (1, 2));
}

#[test]
fn import_bumps_index_and_wakes_watchers_only_for_changed_rows() {
    let mut east = east();
    let mut west = west_of(&east);
    let index = |west: &World, name: &str| {
        let trace = ReadTrace::on();
        let state = west.state().imported("east");
        let index = state.read(&trace).health_service(name).index.get();
        (index, trace.into_topics())
    };
    west.touched();
    let (first, topics) = index(&west, "web");
    let web = |east: &World| exported_service(east.state(), "web", &Default::default());
    assert_eq!(west.change(import("p1", vec![web(&east)], &[])), "ok");
    assert!(west.touched().is_empty());
    assert_eq!(index(&west, "web").0, first);

    east.register(application("Web"), "critical");
    assert_eq!(west.change(import("p1", vec![web(&east)], &[])), "ok");
    let touched = west.touched();
    assert!(topics.iter().any(|topic| touched.touches(topic)));
    let (second, topics) = index(&west, "web");
    assert_eq!(second, west.state().index().get());

    assert_eq!(west.change(import("p1", Vec::new(), &["WEB"])), "ok");
    let touched = west.touched();
    assert!(topics.iter().any(|topic| touched.touches(topic)));
    let (third, _) = index(&west, "web");
    assert_eq!(third, west.state().index().get());
    let imported = imported_services(west.state(), "east");
    assert_eq!(Vec::from_iter(imported.keys()), ["db"]);

    // Remove the peering itself.
    let (_, topics) = index(&west, "db");
    assert_eq!(west.change(Change::Remove("east".to_owned())), "ok");
    let touched = west.touched();
    assert!(topics.iter().any(|topic| touched.touches(topic)));
    let (last, _) = index(&west, "db");
    assert_eq!(last, west.state().index().get());
    assert_eq!(imported_services(west.state(), "east"), BTreeMap::new());
}

#[test]
fn invalid_import_leaves_state_unchanged() {
    let east = east();
    let mut west = west_of(&east);
    let before = imported_services(west.state(), "east");
    let good = exported_service(east.state(), "db", &Default::default());
    let altered = |alter: fn(&mut v1::Service)| {
        let mut service = good.clone();
        alter(service.instances[0].service.as_mut().unwrap());
        vec![
            exported_service(east.state(), "nothing", &Default::default()),
            service,
        ]
    };
    let mut entry = good.clone();
    entry.entries[0].json = "no JSON".to_owned();
    for (change, reason) in [
        (
            import("p0", vec![good.clone()], &[]),
            "peering.import.stale",
        ),
        (
            import(
                "p1",
                altered(|service| service.kind = "connect-proxy".into()),
                &[],
            ),
            "peering.import.instance",
        ),
        (
            import("p1", altered(|service| service.name = "web".into()), &[]),
            "peering.import.instance",
        ),
        (import("p1", vec![entry], &["web"]), "peering.import.entry"),
        (
            Change::Import(v1::PeerImport {
                peer: "north".to_owned(),
                ..v1::PeerImport::default()
            }),
            "peering.unknown",
        ),
        (
            Change::Put(v1::Peering {
                name: "no label".to_owned(),
                ..peering("p2")
            }),
            "peering.name",
        ),
    ] {
        assert_eq!(west.change(change), reason);
        assert_eq!(imported_services(west.state(), "east"), before);
    }
    // Recreating the peering with a new ID discards the earlier imports.
    assert_eq!(west.change(Change::Put(peering("p2"))), "ok");
    assert_eq!(imported_services(west.state(), "east"), BTreeMap::new());
}

#[test]
fn peering_compare_and_set_requires_current_index() {
    let mut west = World::default();
    let mut put = |cas_index, id: &str| {
        let result = west.apply(Command::Peering(v1::PeeringCommand {
            change: Some(Change::Put(peering(id))),
            cas_index,
            has_cas: true,
        }));
        let trace = ReadTrace::off();
        let row = west.state().read(&trace).peering("EAST").rows.cloned();
        (result, row.map_or(0, |row| row.modify_index))
    };
    let (result, first) = put(0, "p1");
    assert_eq!(result, "ok");
    assert_eq!(put(0, "p2"), ("not applied".to_owned(), first));
    assert_eq!(put(first, "p2").0, "ok");
}

#[test]
fn snapshot_preserves_peerings_and_imports() {
    let west = west_of(&east());
    let mut bytes = Vec::new();
    snapshot::write(west.state(), &mut bytes).unwrap();
    let restored = Catalog::read_snapshot(&mut &bytes[..]).unwrap();
    assert_eq!(restored.state().hash(), west.state().hash());
    assert_eq!(
        imported_services(restored.state(), "east"),
        imported_services(west.state(), "east")
    );
    // Removing a nonexistent peering must not affect the state hash, which must stay compatible with older versions.
    let mut never = World::default();
    assert_eq!(never.change(Change::Remove("east".to_owned())), "ok");
    let mut other = World::default();
    other.apply(Command::StateHash(v1::StateHash::default()));
    assert_eq!(never.state().hash(), other.state().hash());
}
