//! Finds the services that a peer of version 0.1 has stopped updating.
//!
//! That version skips a service above 1 MB without a notice, so instances that are gone would stay passing here. A probe
//! is a round that reports wrong hashes: the peer sends all these services again, except the ones that it skips.
//!
//! Owns: which services are probed, and when a probe has ended. Never: writes.

use std::collections::{BTreeMap, BTreeSet};

use weft_catalog::CatalogState;
use weft_catalog::peering::imported_service;
use weft_proto::v1;

use super::exports::SERVICE_BYTES_MAX;

/// Never exported, so the peer answers with its removal. That shows that the peer has begun the round.
pub(super) const PROBE_MARKER: &str = "consul";
/// Services of this size are probed again and again.
const LARGE_BYTES: usize = SERVICE_BYTES_MAX / 4;
/// A small service can exceed the limit in one step, so all are probed after so many heartbeats: 10 minutes.
const HEARTBEATS_PER_FULL_PROBE: u32 = 40;

/// The probes during one connection.
#[derive(Debug, Default)]
pub(super) struct FrozenServiceProbe {
    large: BTreeSet<String>,
    /// Probed in this round, and not received since.
    awaited: BTreeSet<String>,
    has_peer_begun: bool,
    heartbeats_until_full_probe: u32,
}

impl FrozenServiceProbe {
    pub(super) fn is_due(&self) -> bool {
        self.awaited.is_empty() && (self.heartbeats_until_full_probe == 0 || !self.large.is_empty())
    }

    /// Makes a probe of the round that begins with these hashes.
    pub(super) fn begin(&mut self, hashes: &mut BTreeMap<String, u64>) {
        self.has_peer_begun = false;
        self.awaited.append(&mut self.large);
        if self.heartbeats_until_full_probe == 0 {
            self.heartbeats_until_full_probe = HEARTBEATS_PER_FULL_PROBE;
            self.awaited.extend(hashes.keys().cloned());
        }
        hashes.extend(self.awaited.iter().map(|name| (name.clone(), 0)));
        hashes.insert(PROBE_MARKER.to_owned(), 0);
    }

    /// Records a message of the current round.
    pub(super) fn received(&mut self, export: &v1::PeerExport) {
        self.has_peer_begun = true;
        for name in &export.removed {
            self.awaited.remove(name);
        }
        for service in &export.services {
            self.awaited.remove(&service.name);
        }
    }

    /// Records the size in which an imported service was sent.
    pub(super) fn note_size(&mut self, name: &str, bytes: usize) {
        if bytes >= LARGE_BYTES {
            self.large.insert(name.to_owned());
        }
    }

    /// Returns the frozen services if this heartbeat ends a probe. A peer sends none while it has services to send.
    pub(super) fn heartbeat(&mut self) -> BTreeSet<String> {
        self.heartbeats_until_full_probe = self.heartbeats_until_full_probe.saturating_sub(1);
        if self.has_peer_begun {
            std::mem::take(&mut self.awaited)
        } else {
            BTreeSet::new()
        }
    }
}

/// A frozen service with `warning` instead of `passing`. Most instances probably still work, so `critical` would cause an
/// outage.
pub(super) fn with_unknown_health(import: &CatalogState, name: &str) -> v1::PeerService {
    let mut service = imported_service(import, name);
    let checks = service
        .instances
        .iter_mut()
        .flat_map(|instance| &mut instance.checks);
    for check in checks.filter(|check| check.status == "passing") {
        "warning".clone_into(&mut check.status);
    }
    service
}
