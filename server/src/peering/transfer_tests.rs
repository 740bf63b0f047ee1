//! Tests for transferring large services between two catalogs, without servers or a network.

use std::ops::Range;
use std::sync::Arc;

use futures::FutureExt as _;
use parking_lot::Mutex;
use prost::Message as _;
use serde_json::json;
use weft_catalog::peering::{exported_service, imported_service};
use weft_catalog::{Catalog, CatalogState, version_refusal};
use weft_proto::v1;
use weft_proto::v1::peering_command::Change;
use weft_proto::v1::stamped::Command;

use super::exports::PeerExports;
use super::import_size::IMPORTED_BYTES_MAX;
use super::imports::{ImportStore, PeerImports};
use super::records::PeeringWriteError;
use super::service_change::instance_status;

#[derive(Default)]
struct ImportingCluster {
    catalog: Catalog,
    log_bytes: usize,
    /// Number of imported instances after each command.
    counts: Vec<usize>,
}

impl ImportStore for Mutex<ImportingCluster> {
    fn state(&self) -> Arc<CatalogState> {
        Arc::new(self.lock().catalog.state().clone())
    }

    async fn write_import(&self, import: v1::PeerImport) -> Result<(), PeeringWriteError> {
        let cluster = &mut *self.lock();
        assert!(import.encoded_len() < 1 << 20);
        cluster.log_bytes += import.encoded_len();
        let command = peering_command(Change::Import(import));
        assert_eq!(
            version_refusal(cluster.catalog.state().cluster_version(), &command),
            None
        );
        cluster.catalog.apply_accepted(command);
        cluster
            .counts
            .push(cluster.catalog.state().counts().imported_instances);
        Ok(())
    }
}

/// Two peered catalogs, where `east` exports `orders` to `west`.
struct PeeredCatalogs {
    east: Catalog,
    west: Mutex<ImportingCluster>,
    exports: PeerExports,
    imports: PeerImports,
}

impl PeeredCatalogs {
    fn new(version: u32, bytes_max: usize) -> Self {
        let peering = v1::Peering {
            name: "east".into(),
            id: "1".into(),
            stage: v1::PeeringStage::Active.into(),
            ..Default::default()
        };
        let mut pair = Self {
            east: Catalog::new(),
            west: Mutex::default(),
            exports: PeerExports::default(),
            imports: PeerImports::new(&peering, bytes_max),
        };
        let services = json!([{"Name": "orders", "Consumers": [{"Peer": "west"}]}]);
        pair.east.write_config_entry(
            &json!({"Kind": "exported-services", "Name": "default", "Services": services}),
        );
        pair.upgrade(version);
        pair.west
            .lock()
            .catalog
            .apply_accepted(peering_command(Change::Put(peering)));
        pair.begin_round();
        pair
    }

    fn upgrade(&self, version: u32) {
        self.west
            .lock()
            .catalog
            .apply_accepted(Command::ClusterVersion(v1::ClusterVersion { version }));
    }

    fn begin_round(&mut self) {
        self.exports = PeerExports::new("west", self.imports.begin_round(&self.west.state()));
    }

    fn needs_round(&mut self) -> bool {
        self.imports.needs_round(&self.west.state())
    }

    /// Registers instances of about 4 KB, one on each node.
    fn register(&mut self, nodes: Range<u32>, status: &str) {
        self.register_with_tag(nodes, status, 2_000);
    }

    fn register_with_tag(&mut self, nodes: Range<u32>, status: &str, tag_bytes: usize) {
        for number in nodes {
            self.east.apply_accepted(Command::Register(v1::Register {
                node: Some(v1::Node {
                    name: format!("N{number}"),
                    address: "192.0.2.1".into(),
                    ..Default::default()
                }),
                service: Some(v1::Service {
                    name: "orders".into(),
                    tags: vec!["x".repeat(tag_bytes)],
                    ..Default::default()
                }),
                checks: vec![v1::Check {
                    id: "up".into(),
                    status: status.into(),
                    ..Default::default()
                }],
                ..Default::default()
            }));
        }
    }

    fn deregister(&mut self, nodes: Range<u32>) {
        for number in nodes {
            self.east
                .apply_accepted(Command::Deregister(v1::Deregister {
                    node: format!("N{number}"),
                    ..Default::default()
                }));
        }
    }

    fn messages(&mut self) -> Vec<v1::PeerExport> {
        self.exports.compare(self.east.state());
        std::iter::from_fn(|| self.exports.next_message(self.east.state())).collect()
    }

    fn receive(&mut self, messages: Vec<v1::PeerExport>) {
        self.west.lock().log_bytes = 0;
        self.west.lock().counts.clear();
        for message in messages {
            self.imports
                .write(&self.west, message)
                .now_or_never()
                .unwrap()
                .unwrap();
        }
    }

    /// Delivers all pending updates and returns the number of bytes sent.
    fn transfer(&mut self) -> usize {
        let messages = self.messages();
        let bytes = messages.iter().map(v1::PeerExport::encoded_len).sum();
        self.receive(messages);
        bytes
    }

    fn imported(&self) -> v1::PeerService {
        imported_service(&self.west.state().imported("east"), "orders")
    }

    fn status(&self, number: u32) -> &'static str {
        let mut instances = self.imported().instances.into_iter();
        let found =
            instances.find(|instance| instance.node.as_ref().unwrap().name == format!("N{number}"));
        found.as_ref().map_or("absent", instance_status)
    }

    #[track_caller]
    fn assert_complete(&mut self) {
        assert!(
            self.imported() == exported_service(self.east.state(), "orders", &Default::default())
        );
        assert!(!self.needs_round());
    }
}

fn peering_command(change: Change) -> Command {
    Command::Peering(v1::PeeringCommand {
        change: Some(change),
        ..Default::default()
    })
}

#[test]
fn small_change_to_large_service_sends_only_the_diff() {
    let mut pair = PeeredCatalogs::new(6, IMPORTED_BYTES_MAX);
    pair.register_with_tag(0..10_000, "passing", 100);
    assert!(pair.transfer() > 3_000_000);
    pair.begin_round();
    assert_eq!(pair.transfer(), 0);
    pair.register_with_tag(7..8, "critical", 100);
    pair.deregister(8..9);
    assert!(pair.transfer() < 500 && pair.west.lock().log_bytes < 500);
    pair.assert_complete();
}

#[test]
fn sidecar_and_config_entry_changes_are_exported() {
    let mut pair = PeeredCatalogs::new(6, IMPORTED_BYTES_MAX);
    pair.register(0..2, "passing");
    for status in ["passing", "critical"] {
        pair.east.apply_accepted(Command::Register(v1::Register {
            node: Some(v1::Node {
                name: "N1".into(),
                ..Default::default()
            }),
            service: Some(v1::Service {
                name: "proxy".into(),
                kind: "connect-proxy".into(),
                proxy_json: json!({"DestinationServiceName": "orders"}).to_string(),
                ..Default::default()
            }),
            checks: vec![v1::Check {
                id: "proxy".into(),
                service_id: "proxy".into(),
                status: status.into(),
                ..Default::default()
            }],
            skip_node_update: true,
        }));
        pair.transfer();
        assert_eq!(pair.status(1), status);
    }
    pair.east.write_config_entry(
        &json!({"Kind": "service-defaults", "Name": "orders", "Protocol": "http"}),
    );
    assert!(pair.transfer() < 500);
    pair.assert_complete();
}

#[test]
fn instance_count_never_drops_during_transfer() {
    let mut pair = PeeredCatalogs::new(6, IMPORTED_BYTES_MAX);
    pair.register(0..400, "passing");
    pair.transfer();
    pair.deregister(0..200);
    pair.register(400..600, "passing");
    pair.begin_round();
    let mut interrupted = pair.messages();
    interrupted.pop();
    pair.receive(interrupted);
    assert_eq!(pair.west.lock().log_bytes, 0);

    pair.begin_round();
    let wire_bytes = pair.transfer();
    assert!(pair.west.lock().log_bytes < wire_bytes * 6 / 10);
    assert_eq!(pair.west.lock().counts.iter().min(), Some(&400));
    pair.assert_complete();
}

#[test]
fn old_peer_receives_only_healthy_instances_within_size_limit() {
    let mut pair = PeeredCatalogs::new(5, IMPORTED_BYTES_MAX);
    pair.register(0..400, "passing");
    pair.transfer();
    assert_eq!([pair.status(0), pair.status(1)], ["passing"; 2]);
    pair.deregister(0..1);
    pair.register(1..2, "critical");
    pair.transfer();
    assert_eq!([pair.status(0), pair.status(1)], ["absent"; 2]);
    assert!((230..250).contains(&pair.imported().instances.len()));
    assert!(!pair.needs_round());

    pair.upgrade(6);
    assert!(pair.needs_round());
    pair.begin_round();
    pair.transfer();
    pair.assert_complete();
}

#[test]
fn import_at_size_limit_applies_removals_from_mixed_change() {
    for version in [5, 6] {
        let mut pair = PeeredCatalogs::new(version, 10_000);
        pair.register(0..5, "passing");
        pair.transfer();
        pair.deregister(0..1);
        pair.register_with_tag(1..2, "critical", 3_000);
        pair.register(5..6, "passing");
        pair.transfer();
        assert_eq!(
            [0, 1, 2, 5].map(|node| pair.status(node)),
            ["absent", "critical", "passing", "absent"]
        );
        assert!(!pair.needs_round());

        pair.deregister(2..5);
        pair.transfer();
        assert!(pair.needs_round());
        pair.begin_round();
        pair.transfer();
        pair.assert_complete();
    }
}

#[test]
fn invalid_instance_does_not_block_removal_of_other_instance() {
    let mut pair = PeeredCatalogs::new(6, IMPORTED_BYTES_MAX);
    pair.register(0..2, "passing");
    pair.register_with_tag(2..3, "passing", 5_000);
    pair.transfer();
    assert_eq!([0, 2].map(|node| pair.status(node)), ["passing", "absent"]);

    // Simulate a version 0.1 peer, which does not filter out invalid instances.
    pair.deregister(0..1);
    let services = vec![exported_service(
        pair.east.state(),
        "orders",
        &Default::default(),
    )];
    pair.receive(vec![v1::PeerExport {
        round: 1,
        services,
        ..Default::default()
    }]);
    assert_eq!(
        [0, 1, 2].map(|node| pair.status(node)),
        ["absent", "passing", "absent"]
    );
    assert!(!pair.needs_round());
}

#[test]
fn service_skipped_by_old_peer_is_marked_warning() {
    for version in [5, 6] {
        let mut pair = PeeredCatalogs::new(version, IMPORTED_BYTES_MAX);
        pair.register(0..100, "passing");
        pair.transfer();
        pair.imports.note_peer_version(&v1::PeerImported::default());
        let heartbeat = |pair: &mut PeeredCatalogs| {
            pair.imports
                .mark_frozen(&pair.west)
                .now_or_never()
                .unwrap()
                .unwrap();
            pair.status(0)
        };
        for (is_skipped, expected) in [(false, "passing"), (true, "warning"), (false, "passing")] {
            assert!(pair.needs_round());
            let round = pair.imports.begin_round(&pair.west.state());
            pair.exports = PeerExports::new(
                "west",
                v1::PeerImported {
                    accepts_parts: false,
                    ..round
                },
            );
            assert_eq!(
                pair.status(0),
                heartbeat(&mut pair),
                "the peer has not begun"
            );
            let mut messages = pair.messages();
            messages[0].services.retain(|_| !is_skipped);
            pair.receive(messages);
            assert_eq!(heartbeat(&mut pair), expected);
        }
    }
}
