//! What a peer still has to get of the services exported to it.
//!
//! Owns: the comparison with what the peer has, and messages of a limited size.
//! Never: decides what is exported, or sends a message.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use weft_catalog::CatalogState;
use weft_catalog::exported_routes::leave_routes_to_gateways;
use weft_catalog::peering::{exported_service, exported_services, name_of_key, service_hash};
use weft_proto::v1;

/// Maximum size of a message, except one with a single service. The peer writes each message as one entry of its log.
const EXPORT_BYTES_MAX: usize = 256 << 10;
/// Maximum size of a service. An entry of the log has at most 1 MiB.
const SERVICE_BYTES_MAX: usize = 1_000_000;
/// Maximum number of removed services in a message.
const REMOVED_MAX: usize = 1_000;

/// The exports to one peer, as far as the peer has them.
#[derive(Debug, Default)]
pub(super) struct PeerExports {
    round: u64,
    /// Hash of each service that the peer has, or will have once it has written what was sent.
    peer_has: BTreeMap<String, u64>,
    /// Names of services to compare again.
    changed: Vec<String>,
    removed: Vec<String>,
    /// The services that the peer gets, as of the last comparison.
    exported: BTreeSet<std::sync::Arc<str>>,
    /// Earlier versions apply routes themselves.
    needs_routes: bool,
    /// Earlier versions get only the services of `default`: they would store the others there.
    has_namespaces: bool,
}

impl PeerExports {
    /// Begins with what the peer has.
    pub(super) fn new(imported: v1::PeerImported) -> Self {
        Self {
            round: imported.round,
            peer_has: imported.hashes,
            needs_routes: !imported.leaves_routes_to_gateways,
            has_namespaces: imported.has_namespaces,
            ..Self::default()
        }
    }

    /// Finds what differs from `state`; [`Self::next_message`] returns it.
    pub(super) fn compare(&mut self, state: &CatalogState, peer: &str) {
        self.exported = exported_services(state, peer);
        if !self.has_namespaces {
            self.exported
                .retain(|key| name_of_key(state, key).is_in_default());
        }
        let exported: BTreeSet<&str> = self.exported.iter().map(|name| &**name).collect();
        let has = self.peer_has.keys();
        let removed = has.filter(|name| !exported.contains(name.as_str()));
        self.removed = removed.cloned().collect();
        // Reversed, because they are taken from the end.
        let names = exported.iter().rev().map(|name| (*name).to_owned());
        self.changed = names.collect();
    }

    /// The next message; `None`: the peer has everything, once it has written the earlier ones.
    pub(super) fn next_message(&mut self, state: &CatalogState) -> Option<v1::PeerExport> {
        let mut message = v1::PeerExport {
            round: self.round,
            ..v1::PeerExport::default()
        };
        let removed = self.removed.len().min(REMOVED_MAX);
        for name in self.removed.drain(..removed) {
            self.peer_has.remove(&name);
            message.removed.push(name);
        }
        let mut bytes = 0;
        while let Some(name) = self.changed.pop() {
            let mut service = exported_service(state, &name, &self.exported);
            if !self.needs_routes {
                leave_routes_to_gateways(state, &mut service);
            }
            let hash = service_hash(&service);
            if self.peer_has.get(&name) == Some(&hash) {
                continue;
            }
            let size = service.encoded_len();
            if size > SERVICE_BYTES_MAX {
                tracing::warn!(service.name = %name, size_bytes = size, max_bytes = SERVICE_BYTES_MAX, "an exported service has too many instances for peers; they keep what they have of it");
                self.peer_has.insert(name, hash);
                continue;
            }
            if bytes > 0 && bytes + size > EXPORT_BYTES_MAX {
                self.changed.push(name);
                break;
            }
            bytes += size;
            self.peer_has.insert(name, hash);
            message.services.push(service);
        }
        let is_empty = message.services.is_empty() && message.removed.is_empty();
        (!is_empty).then_some(message)
    }
}
