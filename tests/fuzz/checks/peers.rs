//! Fuzz checks for the parsers of peer messages and peering tokens in `weft_server`. Compiled as a module of that
//! crate, because the parsers are private.

#[path = "states.rs"]
pub mod states;

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt as _;
use parking_lot::Mutex;
use prost::Message as _;
use serde_json::{Map, Value};
use weft_catalog::peering::imported_services;
use weft_catalog::{Catalog, CatalogState, ReadTrace, snapshot};
use weft_proto::json::{JsonWriter, records};
use weft_proto::v1::{
    self, outcome, peer_message::Message, peering_command::Change, stamped::Command,
};

use self::states::{apply, check_restored, newest_catalog, rows};
use super::import_check::check_facts;
use super::import_size::IMPORTED_BYTES_MAX;
use super::imports::{ImportStore, PeerImports};
use super::records::{PeeringWriteError, peering_by_name};
use super::token::PeeringToken;

const PEER: &str = "east";
const PEERING_ID: &str = "7e1f";
/// Maximum number of messages in an input.
const MESSAGES_MAX: u64 = 32;

/// Checks that a peer can modify only its own imported data and can remove all of it. Also checks that imported data
/// can be served by the API and restored from a snapshot. The input is a sequence of length-prefixed messages, or the
/// length-prefixed JSON of a token.
pub fn messages(bytes: &[u8]) {
    let catalog = FuzzedCatalog(Mutex::new(peered_catalog()));
    let state = catalog.state();
    let own = rows(&state);
    let peering = peering_by_name(&state, PEER).expect("it was just written");
    let mut imports = PeerImports::new(&peering, IMPORTED_BYTES_MAX);
    let round = imports.begin_round(&state).round;
    let mut import = |export| {
        let written = imports.write(&catalog, v1::PeerExport { round, ..export });
        _ = written.now_or_never().expect("nothing waits");
    };
    let mut rest = bytes;
    for _ in 0..MESSAGES_MAX {
        let Ok(received) = v1::PeerMessage::decode_length_delimited(&mut rest) else {
            break;
        };
        match received.message {
            Some(Message::Export(export)) => import(export),
            Some(Message::Facts(facts)) => _ = check_facts(&facts),
            _ => {}
        }
    }
    let state = &*catalog.state();
    check_imported(&state.imported(PEER));
    check_restored(state);
    snapshot::check_consistent(state).expect("a state that can be restored");
    let after = rows(state);
    assert!(own.iter().all(|row| after.contains(row)), "{after:?}");
    let everything = v1::PeerExport {
        removed: imported_services(state, PEER).into_keys().collect(),
        ..v1::PeerExport::default()
    };
    import(everything);
    let left = catalog.state().imported(PEER).counts();
    let left = [left.nodes, left.instances, left.checks, left.config_entries];
    assert_eq!(left, [0; 4]);

    let mut json = bytes;
    if prost::decode_length_delimiter(&mut json).is_ok()
        && let Ok((token, _)) = PeeringToken::parse(&STANDARD.encode(json))
    {
        assert!(PeeringToken::parse(&token.text()).is_ok_and(|(again, _)| again == token));
    }
}

/// Returns a catalog with one local service and an active peering.
fn peered_catalog() -> Catalog {
    let mut catalog = newest_catalog();
    let register = v1::Register {
        node: Some(v1::Node {
            name: "n1".to_owned(),
            address: "192.0.2.1".to_owned(),
            ..v1::Node::default()
        }),
        service: Some(v1::Service {
            name: "web".to_owned(),
            ..v1::Service::default()
        }),
        ..v1::Register::default()
    };
    apply(&mut catalog, 2, Command::Register(register));
    let peering = v1::Peering {
        name: PEER.to_owned(),
        id: PEERING_ID.to_owned(),
        stage: v1::PeeringStage::Active.into(),
        ..v1::Peering::default()
    };
    apply(&mut catalog, 3, command(Change::Put(peering)));
    catalog
}

struct FuzzedCatalog(Mutex<Catalog>);

impl ImportStore for FuzzedCatalog {
    fn state(&self) -> Arc<CatalogState> {
        Arc::new(self.0.lock().state().clone())
    }

    /// Applies an import, and asserts that a rejected import changes nothing.
    async fn write_import(&self, import: v1::PeerImport) -> Result<(), PeeringWriteError> {
        let mut catalog = self.0.lock();
        let before = imported_services(catalog.state(), PEER);
        let outcome = catalog.apply_next(0, command(Change::Import(import)));
        let Some(outcome::Result::Refusal(refusal)) = outcome.result else {
            return Ok(());
        };
        assert_eq!(imported_services(catalog.state(), PEER), before);
        Err(PeeringWriteError::Refused(refusal.message))
    }
}

fn command(change: Change) -> Command {
    Command::Peering(v1::PeeringCommand {
        change: Some(change),
        ..v1::PeeringCommand::default()
    })
}

/// Checks that no imported instance has an address in this cluster's virtual IP range, and that each instance
/// serializes to a valid JSON object.
fn check_imported(import: &CatalogState) {
    let trace = ReadTrace::off();
    let read = import.read(&trace);
    for instance in read.all_instances().rows {
        let node = instance.node;
        let service = instance.service;
        let tagged = service
            .tagged_addresses
            .values()
            .map(|tagged| &tagged.address);
        let addresses = [&node.address, &service.address].into_iter();
        for address in addresses
            .chain(node.tagged_addresses.values())
            .chain(tagged)
        {
            let ip = address.parse().map(|ip: IpAddr| ip.to_canonical());
            assert!(
                !matches!(ip, Ok(IpAddr::V4(ip)) if ip.octets()[0] >= 240),
                "{address}"
            );
        }
        check_object(|json| records::service_of(json, service, PEER));
        check_object(|json| records::service_node(json, node, service, PEER));
    }
    for check in read.checks_in_state("any").rows {
        check_object(|json| records::check_of(json, check, PEER));
    }
}

fn check_object(write: impl FnOnce(&mut JsonWriter)) {
    let mut json = JsonWriter::default();
    write(&mut json);
    let bytes = json.into_bytes();
    if let Err(error) = serde_json::from_slice::<Map<String, Value>>(&bytes) {
        panic!("{error}: {}", String::from_utf8_lossy(&bytes));
    }
}
