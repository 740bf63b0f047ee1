//! Reassembles a peer's update of one service from its parts, and converts it into a change to the import.
//!
//! Also extracts the health updates and removals from a change that cannot be imported.

use prost::Message as _;
use weft_catalog::CatalogState;
use weft_catalog::peering::{InstanceKey, imported_instance, imported_service, service_hash};
use weft_proto::v1;

use super::import_size::IMPORTED_BYTES_MAX;
use super::service_change::{ServiceDigest, instance_status};

/// A service update, assembled from the parts that have arrived.
#[derive(Debug, Default)]
pub(super) struct ServiceUpdate {
    pub(super) change: v1::PeerServiceChange,
    /// True if `change` lists all instances of the service.
    is_whole: bool,
    /// Hash of the service after the update.
    pub(super) hash: u64,
    /// Approximate memory used by the parts.
    bytes: usize,
}

impl From<v1::PeerService> for ServiceUpdate {
    fn from(service: v1::PeerService) -> Self {
        Self {
            hash: service_hash(&service),
            is_whole: true,
            bytes: 0,
            change: v1::PeerServiceChange {
                name: service.name,
                instances: service.instances,
                entries: service.entries,
                removed: Vec::new(),
            },
        }
    }
}

impl ServiceUpdate {
    /// Adds a part. After the last part, returns the complete update and resets `self`.
    pub(super) fn add(&mut self, part: v1::PeerServicePart) -> Option<Self> {
        let change = part.change.unwrap_or_default();
        if change.name != self.change.name {
            *self = Self::default();
        }
        self.bytes +=
            change.encoded_len() + size_of_val(&*change.instances) + size_of_val(&*change.removed);
        self.change.name = change.name;
        self.hash = part.hash;
        // If parts were dropped, their contents are unknown. Treat the update as complete, so that only the received
        // instances are kept.
        self.is_whole = part.is_whole || self.is_truncated();
        if !self.is_truncated() {
            self.change.instances.extend(change.instances);
            self.change.removed.extend(change.removed);
        }
        if !change.entries.is_empty() {
            self.change.entries = change.entries;
        }
        part.is_last.then(|| std::mem::take(self))
    }

    /// Returns `true` if parts were dropped because the update far exceeds the import size limit.
    pub(super) const fn is_truncated(&self) -> bool {
        self.bytes > 2 * IMPORTED_BYTES_MAX
    }

    /// Converts the update into a change relative to `import`.
    pub(super) fn into_change(self, import: &CatalogState) -> v1::PeerServiceChange {
        if !self.is_whole {
            return self.change;
        }
        let v1::PeerServiceChange {
            name,
            instances,
            entries,
            ..
        } = self.change;
        ServiceDigest::of(&imported_service(import, &name)).update(v1::PeerService {
            name,
            instances,
            entries,
        })
    }
}

/// Extracts the health updates and removals from a change.
///
/// These need no extra capacity or validation, so hitting a limit never leaves callers with a failed or removed
/// instance. An instance that moved to another address is removed.
pub(super) fn health_and_removals(
    import: &CatalogState,
    change: v1::PeerServiceChange,
) -> v1::PeerServiceChange {
    let find = |key: &InstanceKey| imported_instance(import, &change.name, key);
    let mut instances = Vec::new();
    let mut removed = change.removed;
    removed.retain(|key| find(&key.into()).is_some());
    let mut seen = std::collections::BTreeSet::new();
    for sent in &change.instances {
        let key = InstanceKey::from(sent);
        let Some(mut known) = seen.insert(key.clone()).then(|| find(&key)).flatten() else {
            continue;
        };
        let status = instance_status(sent);
        if !has_same_addresses(&known, sent) || known.checks.is_empty() {
            removed.push((&key).into());
        } else if instance_status(&known) != status {
            for check in &mut known.checks {
                status.clone_into(&mut check.status);
            }
            instances.push(known);
        }
    }
    v1::PeerServiceChange {
        name: change.name,
        instances,
        removed,
        entries: Vec::new(),
    }
}

fn has_same_addresses(one: &v1::PeerInstance, other: &v1::PeerInstance) -> bool {
    let nodes = one.node.as_ref().zip(other.node.as_ref());
    let services = one.service.as_ref().zip(other.service.as_ref());
    nodes.is_some_and(|(one, other)| {
        one.address == other.address && one.tagged_addresses == other.tagged_addresses
    }) && services.is_some_and(|(one, other)| {
        one.address == other.address
            && one.tagged_addresses == other.tagged_addresses
            && one.port == other.port
            && one.ports == other.ports
    })
}
