//! Tests with two single-server clusters that peer over loopback.

use std::time::Duration;

use serde_json::{Value, json};
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::peering::{exported_service, imported_services, service_hash};
use weft_cluster::{
    PeeringError, PeeringEstablishRequest, PeeringStreamStatus, PeeringTokenRequest,
};
use weft_identity::ServerKey;
use weft_proto::v1::PeeringStage;
use weft_proto::v1::stamped::Command;

use super::exports::PeerExports;
use super::imports::PeerImports;
use super::records::peering_by_name;
use super::*;
use crate::config::{ServerConfig, for_tests};
use crate::server::Server;
use crate::test_servers::{free_address, start};

async fn started(datacenter: &str) -> Server {
    let config = ServerConfig {
        datacenter: datacenter.into(),
        peering: vec![free_address()],
        ..for_tests()
    };
    let server = start(config).await;
    let key = Arc::new(ServerKey::ephemeral().unwrap());
    server.attach_ca(key, None).unwrap();
    until(&server, "the mesh's CA and the cluster version", |server| {
        let state = server.state();
        let is_new = state.cluster_version() >= weft_catalog::PEERING_MIN_VERSION;
        is_new && server.parts.peerings.port_name(&state).is_some()
    })
    .await;
    server
}

async fn until(server: &Server, what: &str, is: impl Fn(&Server) -> bool) {
    for _ in 0..3_000 {
        if is(server) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("waited in vain for {what}");
}

async fn token(server: &Server, peer: &str) -> Result<String, PeeringError> {
    let request = PeeringTokenRequest {
        peer: peer.into(),
        ..PeeringTokenRequest::default()
    };
    server.peerings().generate_token(request).await
}

async fn establish(server: &Server, peer: &str, token: &str) -> Result<(), PeeringError> {
    let request = PeeringEstablishRequest {
        peer: peer.into(),
        token: token.into(),
        ..PeeringEstablishRequest::default()
    };
    server.peerings().establish(request).await
}

async fn write(server: &Server, command: Command) {
    let outcome = server.write(command).await.unwrap();
    let refusal = matches!(outcome.result, Some(v1::outcome::Result::Refusal(_)));
    assert!(!refusal, "{outcome:?}");
}

async fn set(server: &Server, entry: Value) {
    let entry = ParsedConfigEntry::parse(&entry).unwrap();
    let command = v1::ConfigEntryCommand {
        verb: v1::ConfigEntryVerb::Set.into(),
        entry: Some(entry.row()),
    };
    write(server, Command::ConfigEntry(command)).await;
}

async fn register(server: &Server, service: &str, port: u32) {
    let command = v1::Register {
        node: Some(v1::Node {
            name: "n1".into(),
            address: "192.0.2.1".into(),
            ..v1::Node::default()
        }),
        service: Some(v1::Service {
            name: service.into(),
            port,
            ..v1::Service::default()
        }),
        ..v1::Register::default()
    };
    write(server, Command::Register(command)).await;
}

async fn export(server: &Server, services: &[&str], peer: &str) {
    let services = services.iter();
    let services = services.map(|name| json!({"Name": name, "Consumers": [{"Peer": peer}]}));
    let services: Vec<Value> = services.collect();
    let entry = json!({"Kind": "exported-services", "Name": "default", "Services": services});
    set(server, entry).await;
}

/// Returns the name and port of each instance imported from a peer.
fn imported(server: &Server, peer: &str) -> Vec<(String, u32)> {
    let import = server.state().imported(peer);
    let trace = ReadTrace::off();
    let instances = import.read(&trace).all_instances().rows;
    let instances = instances.iter();
    instances
        .map(|one| (one.service.name.clone(), one.service.port))
        .collect()
}

fn stage(server: &Server, peer: &str) -> Option<PeeringStage> {
    peering_by_name(&server.state(), peer).map(|peering| peering.stage())
}

async fn status(server: &Server, peer: &str) -> PeeringStreamStatus {
    let mut streams = server.peerings().streams().await;
    streams.remove(peer).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exported_services_are_imported_until_peering_is_deleted() {
    let east = started("dc1").await;
    let west = started("dc2").await;
    register(&east, "orders", 80).await;
    register(&east, "secret", 81).await;
    export(&east, &["orders"], "west").await;
    register(&west, "shop", 90).await;
    export(&west, &["*"], "east").await;
    let first = token(&east, "west").await.unwrap();
    establish(&west, "east", &first).await.unwrap();
    let orders = |port| vec![("orders".to_owned(), port)];
    until(&west, "the first import", |west| {
        imported(west, "east") == orders(80)
    })
    .await;
    // Exports in both directions share a single connection.
    let shop = vec![("shop".to_owned(), 90)];
    until(&east, "the import on the other side", |east| {
        imported(east, "west") == shop
    })
    .await;
    for (server, peer, there) in [(&east, "west", "east"), (&west, "east", "west")] {
        let peering = peering_by_name(&server.state(), peer).unwrap();
        assert_eq!(peering.stage(), PeeringStage::Active, "{peer}");
        assert_eq!(
            (peering.name_there.as_str(), peering.roots.len()),
            (there, 1)
        );
        assert!(status(server, peer).await.is_connected, "{peer}");
    }
    let findings = west.peerings().diagnose("east").await;
    assert!(
        findings.len() > 4 && findings.iter().all(|one| one.is_ok),
        "{findings:?}"
    );

    // Updates are propagated, and services that are no longer exported are removed.
    register(&east, "orders", 82).await;
    until(&west, "a change", |west| {
        imported(west, "east") == orders(82)
    })
    .await;
    export(&east, &["other"], "west").await;
    until(&west, "a removal", |west| imported(west, "east").is_empty()).await;
    export(&east, &["orders"], "west").await;
    until(&west, "the service again", |west| {
        imported(west, "east") == orders(82)
    })
    .await;

    // When the exporter deletes the peering, the importer keeps its record as terminated.
    east.peerings().delete("west").await.unwrap();
    until(&east, "the deletion", |east| stage(east, "west").is_none()).await;
    until(&west, "the end of the peering", |west| {
        stage(west, "east") == Some(PeeringStage::Terminated) && imported(west, "east").is_empty()
    })
    .await;
    // Re-establish the peering with a new token, then delete it from the importer's side.
    let second = token(&east, "west").await.unwrap();
    establish(&west, "east", &second).await.unwrap();
    until(&west, "the import again", |west| {
        imported(west, "east") == orders(82)
    })
    .await;
    west.peerings().delete("east").await.unwrap();
    until(&west, "the other deletion", |west| {
        stage(west, "east").is_none()
    })
    .await;
    until(&east, "the end on the other side", |east| {
        stage(east, "west") == Some(PeeringStage::Terminated) && imported(east, "west").is_empty()
    })
    .await;
    for server in [east, west] {
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn external_server_addresses_are_not_overwritten() {
    let east = started("dc1").await;
    let west = started("dc2").await;
    let port = east.parts.core.config.peering[0].port();
    let external = vec![format!("localhost:{port}")];
    let request = PeeringTokenRequest {
        peer: "west".into(),
        server_external_addresses: external.clone(),
        ..PeeringTokenRequest::default()
    };
    let token = east.peerings().generate_token(request).await.unwrap();
    establish(&west, "east", &token).await.unwrap();
    until(&west, "the first connection", |west| {
        stage(west, "east") == Some(PeeringStage::Active)
    })
    .await;
    let peering = peering_by_name(&west.state(), "east").unwrap();
    assert_eq!(peering.server_addresses, external);
    for server in [east, west] {
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_requests_report_reason_and_change_nothing() {
    let east = started("dc1").await;
    let west = started("dc2").await;
    let old = token(&east, "west").await.unwrap();
    let new = token(&east, "west").await.unwrap();
    for (server, peer, token, expected) in [
        (&east, "me", &new, "own peer"),
        (&west, "East", &new, "lower-case"),
        (&west, "east", &"e30=".to_owned(), "no CA"),
        (&west, "east", &old, "newer token has replaced it"),
    ] {
        let refused = establish(server, peer, token).await.unwrap_err();
        assert!(refused.to_string().contains(expected), "{refused}");
        assert_eq!(stage(server, peer), None, "{expected}");
    }
    establish(&west, "east", &new).await.unwrap();
    for (server, peer, expected) in [(&west, "other", "already"), (&west, "east", "replaced")] {
        let refused = establish(server, peer, &new).await.unwrap_err();
        assert!(refused.to_string().contains(expected), "{refused}");
    }
    let refused = token(&west, "east").await.unwrap_err();
    assert!(refused.to_string().contains("established"), "{refused}");
    east.shutdown().await;
    // The error names an address that does not respond.
    let another = started("dc3").await;
    let refused = establish(&another, "east", &new).await.unwrap_err();
    assert!(
        matches!(&refused, PeeringError::Unreachable(why) if why.contains("127.0.0.1:")),
        "{refused}"
    );
    for server in [west, another] {
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_at_size_limit_applies_only_health_updates_and_removals() {
    let server = started("dc1").await;
    token(&server, "east").await.unwrap();
    let peering = peering_by_name(&server.state(), "east").unwrap();
    let mut imports = PeerImports::new(&peering, 1_000);
    let round = imports.begin_round(&server.state()).round;
    let service = async |name: &str, port| {
        register(&server, name, port).await;
        exported_service(&server.state(), name, &Default::default())
    };
    let send = async |imports: &mut PeerImports, round, services, removed: &[&str]| {
        let export = v1::PeerExport {
            round,
            services,
            removed: removed.iter().map(|name| (*name).to_owned()).collect(),
            parts: Vec::new(),
        };
        imports
            .write(&*server.parts.peerings, export)
            .await
            .unwrap();
        imported(&server, "east")
    };
    let row = |name: &str, port| (name.to_owned(), port);

    let mut large = service("large", 1).await;
    let mut orders = service("orders", 2).await;
    let instance = large.instances[0].service.as_mut().unwrap();
    instance.meta.insert("note".into(), "x".repeat(1_000));
    let both = [row("large", 1), row("orders", 2)];
    assert_eq!(
        send(&mut imports, round, vec![large, orders.clone()], &[]).await,
        both
    );

    let shop = service("shop", 3).await;
    let mut other_protocol = orders.clone();
    other_protocol.entries[0].json = orders.entries[0].json.replace("tcp", "http");
    for refused in [shop.clone(), other_protocol] {
        let index = server.state().imported("east").index();
        assert_eq!(send(&mut imports, round, vec![refused], &[]).await, both);
        assert_eq!(server.state().imported("east").index(), index);
    }
    assert!(!imports.needs_round(&server.state()));

    orders.instances[0].checks[0].status = "critical".into();
    send(&mut imports, round, vec![shop.clone(), orders.clone()], &[]).await;
    let hashes = imported_services(&server.state(), "east");
    assert_eq!(hashes["orders"], service_hash(&orders));
    // An instance that changes its port is removed instead of keeping the stale port.
    let orders = service("orders", 4).await;
    assert_eq!(
        send(&mut imports, round, vec![orders], &[]).await,
        [row("large", 1)]
    );

    assert_eq!(send(&mut imports, round, Vec::new(), &["large"]).await, []);
    assert!(imports.needs_round(&server.state()));
    let round = imports.begin_round(&server.state()).round;
    assert_eq!(
        send(&mut imports, round, vec![shop], &[]).await,
        [row("shop", 3)]
    );
    assert!(!imports.needs_round(&server.state()));
    server.shutdown().await;
}

#[test]
fn namespaced_services_are_exported_only_to_peers_with_namespaces() {
    let mut catalog = weft_catalog::Catalog::new();
    let services =
        ["db", "shop/db"].map(|name| json!({"Name": name, "Consumers": [{"Peer": "west"}]}));
    catalog.write_config_entry(
        &json!({"Kind": "exported-services", "Name": "default", "Services": services}),
    );
    for (has_namespaces, expected) in [(false, &["db"][..]), (true, &["db", "shop/db"])] {
        let mut exports = PeerExports::new(
            "west",
            v1::PeerImported {
                has_namespaces,
                ..v1::PeerImported::default()
            },
        );
        exports.compare(catalog.state());
        let sent = exports.next_message(catalog.state()).unwrap().services;
        let command = v1::PeerImport {
            services: sent.clone(),
            ..Default::default()
        };
        super::import_check::check_import(&CatalogState::default(), &command, true).unwrap();
        assert_eq!(
            sent.iter().map(|one| &one.name).collect::<Vec<_>>(),
            expected
        );
    }
}
