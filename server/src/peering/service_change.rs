//! Changes of an exported service, instance by instance. Both ends of a connection use these functions.
//!
//! Owns: the difference between two versions of a service, and its division into parts of a limited size.
//! Never: reads the state.

use std::collections::BTreeMap;

use prost::Message as _;
use weft_catalog::peering::{InstanceKey, message_hash};
use weft_proto::v1;

/// Size at which a part of a change, a message or a command is full. An entry of the log has at most 1 MiB.
pub(super) const BATCH_BYTES: usize = 256 << 10;

/// The hashes of a service's instances and config entries.
#[derive(Debug, Default)]
pub(super) struct ServiceDigest {
    instances: BTreeMap<InstanceKey, u64>,
    entries: Vec<u64>,
}

impl ServiceDigest {
    pub(super) fn of(service: &v1::PeerService) -> Self {
        let instances = service.instances.iter();
        Self {
            instances: instances
                .map(|instance| (instance.into(), message_hash(instance)))
                .collect(),
            entries: service.entries.iter().map(message_hash).collect(),
        }
    }

    /// Becomes the digest of `service`, and returns what has changed.
    pub(super) fn update(&mut self, mut service: v1::PeerService) -> v1::PeerServiceChange {
        let before = std::mem::replace(self, Self::of(&service));
        service.instances.retain(|instance| {
            let key = instance.into();
            before.instances.get(&key) != self.instances.get(&key)
        });
        if before.entries == self.entries {
            service.entries.clear();
        }
        let removed = before
            .instances
            .keys()
            .filter(|key| !self.instances.contains_key(key));
        v1::PeerServiceChange {
            name: service.name,
            instances: service.instances,
            removed: removed.map(Into::into).collect(),
            entries: service.entries,
        }
    }
}

pub(super) const fn changes_nothing(change: &v1::PeerServiceChange) -> bool {
    change.instances.is_empty() && change.removed.is_empty() && change.entries.is_empty()
}

/// Divides a change into one or more parts. Removals come last, so that a service whose instances are replaced is never
/// smaller in between.
pub(super) fn split_change(change: v1::PeerServiceChange) -> Vec<v1::PeerServiceChange> {
    if change.encoded_len() <= BATCH_BYTES {
        return vec![change];
    }
    let empty = || v1::PeerServiceChange {
        name: change.name.clone(),
        ..Default::default()
    };
    let mut parts = vec![v1::PeerServiceChange {
        entries: change.entries,
        ..empty()
    }];
    parts.extend(
        batches(change.instances).map(|instances| v1::PeerServiceChange {
            instances,
            ..empty()
        }),
    );
    parts.extend(
        batches(change.removed).map(|removed| v1::PeerServiceChange { removed, ..empty() }),
    );
    parts
}

/// Groups items in their order. A batch is larger than [`BATCH_BYTES`] only if it has a single item.
pub(super) fn batches<M: prost::Message>(items: Vec<M>) -> impl Iterator<Item = Vec<M>> {
    let mut items = items.into_iter().peekable();
    std::iter::from_fn(move || {
        let first = items.next()?;
        let mut bytes = first.encoded_len();
        let mut batch = vec![first];
        while let Some(item) = items.next_if(|item| bytes + item.encoded_len() <= BATCH_BYTES) {
            bytes += item.encoded_len();
            batch.push(item);
        }
        Some(batch)
    })
}

/// The whole service after a change.
pub(super) fn changed_service(
    service: v1::PeerService,
    change: &v1::PeerServiceChange,
) -> v1::PeerService {
    let all = service
        .instances
        .into_iter()
        .chain(change.instances.iter().cloned());
    let mut instances: BTreeMap<InstanceKey, _> =
        all.map(|instance| ((&instance).into(), instance)).collect();
    for key in &change.removed {
        instances.remove(&key.into());
    }
    v1::PeerService {
        name: service.name,
        instances: instances.into_values().collect(),
        entries: if change.entries.is_empty() {
            service.entries
        } else {
            change.entries.clone()
        },
    }
}

/// The worst status of an instance's checks.
pub(super) fn instance_status(instance: &v1::PeerInstance) -> &'static str {
    let all_are = |statuses: &[&str]| {
        instance
            .checks
            .iter()
            .all(|check| statuses.contains(&check.status.as_str()))
    };
    if all_are(&["passing"]) {
        "passing"
    } else if all_are(&["passing", "warning"]) {
        "warning"
    } else {
        "critical"
    }
}
