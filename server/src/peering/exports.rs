//! Computes the updates that bring a peer in sync with the services exported to it, in messages of bounded size.
//!
//! A peer receives each service once, and after that only the changed instances. A peer below cluster version 6 can
//! only replace a service as a whole, and keeps the old version if the new version exceeds a limit. Such a peer is
//! therefore sent only as many instances as it can store.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use prost::Message as _;
use weft_catalog::exported_routes::leave_routes_to_gateways;
use weft_catalog::peering::{
    ExportSources, InstanceKey, exported_service, exported_services, name_of_key, service_hash,
};
use weft_catalog::{CatalogState, OLD_PEER_INSTANCES_MAX};
use weft_proto::v1;

use super::import_check::check_peer_instance;
use super::import_size::IMPORTED_BYTES_MAX;
use super::service_change::{BATCH_BYTES, ServiceDigest, instance_status, split_change};

/// Maximum size of a service that is sent whole. A log entry is limited to 1 MiB.
pub(super) const SERVICE_BYTES_MAX: usize = 1_000_000;
/// Maximum number of removed services in a message.
const REMOVED_MAX: usize = 1_000;
/// Upper bound on protobuf's overhead (tag and length) for each instance in a list.
const FRAMING_BYTES: usize = 4;

/// Tracks which exported services one peer has received.
#[derive(Default)]
pub(super) struct PeerExports {
    peer: String,
    round: u64,
    /// The services that the peer has, assuming that it applies all messages sent to it.
    peer_has: BTreeMap<String, SentService>,
    /// Names of services to compare again.
    changed: Vec<Arc<str>>,
    removed: Vec<String>,
    /// Updates that have been computed but not sent yet.
    waiting_parts: VecDeque<v1::PeerServicePart>,
    waiting_services: VecDeque<v1::PeerService>,
    /// The services exported to the peer at the time of the last comparison.
    exported: BTreeSet<Arc<str>>,
    /// Total size of the services in `peer_has`.
    total: ExportSize,
    /// True if the peer runs an older version that applies routes itself.
    needs_routes: bool,
    /// True if the peer supports namespaces. Older peers receive only services in `default`, because they would store
    /// all services there.
    has_namespaces: bool,
    accepts_parts: bool,
}

#[derive(Default)]
struct SentService {
    hash: u64,
    /// Per-instance hashes, or `None` if only the hash of the whole service is known.
    digest: Option<ServiceDigest>,
    /// The catalog data that the export was built from, or `None` if the service must be compared again.
    sources: Option<ExportSources>,
    size: ExportSize,
    is_partial: bool,
}

#[derive(Clone, Copy, Default)]
struct ExportSize {
    instances: usize,
    bytes: usize,
}

impl PeerExports {
    /// Creates the tracker from the peer's list of already imported services.
    pub(super) fn new(peer: &str, imported: v1::PeerImported) -> Self {
        let hashes = imported.hashes.into_iter();
        Self {
            peer: peer.to_owned(),
            round: imported.round,
            peer_has: hashes
                .map(|(name, hash)| {
                    (
                        name,
                        SentService {
                            hash,
                            ..SentService::default()
                        },
                    )
                })
                .collect(),
            needs_routes: !imported.leaves_routes_to_gateways,
            has_namespaces: imported.has_namespaces,
            accepts_parts: imported.accepts_parts,
            ..Self::default()
        }
    }

    /// Compares the peer's services with `state`. Call [`Self::next_message`] to retrieve the resulting updates.
    pub(super) fn compare(&mut self, state: &CatalogState) {
        let mut exported = exported_services(state, &self.peer);
        if !self.has_namespaces {
            exported.retain(|key| name_of_key(state, key).is_in_default());
        }
        // A service's config entries may only reference exported services, so recompute all services when the exported
        // set changes.
        if exported != self.exported {
            for sent in self.peer_has.values_mut() {
                sent.sources = None;
            }
        }
        let has = self.peer_has.keys();
        let removed = has.filter(|name| !exported.contains(name.as_str()));
        self.removed = removed.cloned().collect();
        // Reverse the order, because names are popped from the end.
        self.changed = exported.iter().rev().cloned().collect();
        self.exported = exported;
    }

    /// Returns the next message, or `None` if all updates have been sent.
    pub(super) fn next_message(&mut self, state: &CatalogState) -> Option<v1::PeerExport> {
        let mut message = v1::PeerExport {
            round: self.round,
            removed: self
                .removed
                .drain(..self.removed.len().min(REMOVED_MAX))
                .collect(),
            ..v1::PeerExport::default()
        };
        for name in &message.removed {
            self.take_sent(name);
        }
        let mut bytes = 0;
        loop {
            let part_size = self
                .waiting_parts
                .front()
                .map(v1::PeerServicePart::encoded_len);
            if let Some(size) = part_size.or(self
                .waiting_services
                .front()
                .map(v1::PeerService::encoded_len))
            {
                if bytes > 0 && bytes + size > BATCH_BYTES {
                    break;
                }
                bytes += size;
                message.parts.extend(self.waiting_parts.pop_front());
                message.services.extend(self.waiting_services.pop_front());
            } else if let Some(name) = self.changed.pop() {
                self.compare_service(state, &name);
            } else {
                break;
            }
        }
        (bytes > 0 || !message.removed.is_empty()).then_some(message)
    }

    fn take_sent(&mut self, name: &str) -> SentService {
        let sent = self.peer_has.remove(name).unwrap_or_default();
        self.total.instances -= sent.size.instances;
        self.total.bytes -= sent.size.bytes;
        sent
    }

    /// Queues the updates that the peer needs for one service.
    fn compare_service(&mut self, state: &CatalogState, name: &str) {
        let sources = ExportSources::of(state, name);
        // Always recompute a truncated service, because other services may have shrunk and freed capacity.
        let complete = self
            .peer_has
            .get(name)
            .filter(|sent| self.accepts_parts || !sent.is_partial);
        if complete
            .and_then(|sent| sent.sources.as_ref())
            .is_some_and(|known| known.is_same(&sources))
        {
            return;
        }
        let before = self.take_sent(name);
        let mut service = exported_service(state, name, &self.exported);
        if !self.needs_routes {
            leave_routes_to_gateways(state, &mut service);
        }
        let problem = self.keep_importable(&mut service);
        if let Some(why) = problem.as_ref().filter(|_| !before.is_partial) {
            tracing::warn!(peering.peer = %self.peer, reason = "peering.export.partial", service.name = name, instances = service.instances.len(), error = %why, "a peer gets only some instances of an exported service");
        }
        let mut sent = SentService {
            hash: service_hash(&service),
            digest: None,
            sources: Some(sources),
            size: ExportSize {
                instances: service.instances.len(),
                bytes: service.encoded_len(),
            },
            is_partial: problem.is_some(),
        };
        if self.accepts_parts {
            let is_whole = before.digest.is_none();
            let change = sent
                .digest
                .insert(before.digest.unwrap_or_default())
                .update(service);
            if sent.hash != before.hash {
                self.queue_parts(change, is_whole, sent.hash);
            }
        } else if sent.hash != before.hash {
            self.waiting_services.push_back(service);
        }
        self.total.instances += sent.size.instances;
        self.total.bytes += sent.size.bytes;
        self.peer_has.insert(name.to_owned(), sent);
    }

    fn queue_parts(&mut self, change: v1::PeerServiceChange, is_whole: bool, hash: u64) {
        let mut changes = split_change(change).into_iter();
        while let Some(change) = changes.next() {
            self.waiting_parts.push_back(v1::PeerServicePart {
                change: Some(change),
                is_whole,
                is_last: changes.len() == 0,
                hash,
            });
        }
    }

    /// Removes the instances that would make the peer reject the service. Returns the reason if any were removed.
    fn keep_importable(&self, service: &mut v1::PeerService) -> Option<String> {
        let mut problem = None;
        service.instances.retain(|instance| {
            check_peer_instance(instance)
                .map_err(|why| problem = Some(why))
                .is_ok()
        });
        let room = ExportSize {
            instances: OLD_PEER_INSTANCES_MAX.saturating_sub(self.total.instances),
            bytes: IMPORTED_BYTES_MAX
                .saturating_sub(self.total.bytes)
                .min(SERVICE_BYTES_MAX),
        };
        if !self.accepts_parts
            && (service.instances.len() > room.instances || service.encoded_len() > room.bytes)
        {
            shorten(service, room);
            problem = Some(format!(
                "the peer's version does not support more instances. In the peer's cluster, {}",
                weft_catalog::FINALIZE_HINT
            ));
        }
        problem
    }
}

/// Truncates the instance list to fit `room`, preferring healthy instances.
fn shorten(service: &mut v1::PeerService, room: ExportSize) {
    let mut instances = std::mem::take(&mut service.instances);
    let mut bytes = service.encoded_len();
    if bytes > SERVICE_BYTES_MAX {
        // The routes are too large, so send only `service-defaults` and no instances. Callers must not bypass the
        // missing routes.
        service.entries.truncate(1);
    }
    instances.sort_by_cached_key(|instance| {
        let status = instance_status(instance);
        (status == "critical", status == "warning")
    });
    let fitting = instances
        .into_iter()
        .take(room.instances)
        .take_while(|instance| {
            bytes += instance.encoded_len() + FRAMING_BYTES;
            bytes <= room.bytes
        });
    service.instances = fitting.collect();
    // Restore the order in which the peer hashes the instances.
    service
        .instances
        .sort_by_cached_key(|instance| InstanceKey::from(instance));
}
