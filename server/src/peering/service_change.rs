//! Computes per-instance diffs of an exported service and splits them into parts of bounded size. Both ends of a
//! peering connection use these functions.

use std::collections::BTreeMap;

use prost::Message as _;
use weft_catalog::peering::{InstanceKey, message_hash};
use weft_proto::v1;

/// Target size of a change part, a message or a command. A log entry is limited to 1 MiB.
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

    /// Replaces this digest with the digest of `service` and returns the difference.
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

/// Splits a change into one or more parts. Removals are placed last, so that a service never temporarily shrinks while
/// its instances are being replaced.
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

/// Groups items into batches, preserving their order. A batch exceeds [`BATCH_BYTES`] only if it contains a single
/// item.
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

/// Applies a change and returns the resulting service.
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

/// Returns the worst status of an instance's checks.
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
