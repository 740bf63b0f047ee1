//! Detects imported services that a version 0.1 peer has stopped updating.
//!
//! That version silently skips services larger than 1 MB, so removed instances would remain passing here. A probe is a
//! sync round that deliberately reports wrong hashes. The peer then resends all probed services except those that it
//! skips.

use std::collections::{BTreeMap, BTreeSet};

use weft_catalog::CatalogState;
use weft_catalog::peering::imported_service;
use weft_proto::v1;

use super::exports::SERVICE_BYTES_MAX;

/// Marker service name that is never exported. The peer responds by removing it, which shows that the peer has started
/// the round.
pub(super) const PROBE_MARKER: &str = "consul";
/// Services of at least this size are probed continuously.
const LARGE_BYTES: usize = SERVICE_BYTES_MAX / 4;
/// Number of heartbeats (10 minutes) between probes of all services. Small services need probing too, because a single
/// change can push them over the limit.
const HEARTBEATS_PER_FULL_PROBE: u32 = 40;

/// Probe state for one connection.
#[derive(Debug, Default)]
pub(super) struct FrozenServiceProbe {
    large: BTreeSet<String>,
    /// Services probed in this round that have not been received yet.
    awaited: BTreeSet<String>,
    has_peer_begun: bool,
    heartbeats_until_full_probe: u32,
}

impl FrozenServiceProbe {
    pub(super) fn is_due(&self) -> bool {
        self.awaited.is_empty() && (self.heartbeats_until_full_probe == 0 || !self.large.is_empty())
    }

    /// Turns a new sync round into a probe by invalidating the hashes of the probed services.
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

    /// Records the encoded size of a received service.
    pub(super) fn note_size(&mut self, name: &str, bytes: usize) {
        if bytes >= LARGE_BYTES {
            self.large.insert(name.to_owned());
        }
    }

    /// Returns the frozen services if this heartbeat completes a probe. A peer sends heartbeats only when it has no
    /// more services to send.
    pub(super) fn heartbeat(&mut self) -> BTreeSet<String> {
        self.heartbeats_until_full_probe = self.heartbeats_until_full_probe.saturating_sub(1);
        if self.has_peer_begun {
            std::mem::take(&mut self.awaited)
        } else {
            BTreeSet::new()
        }
    }
}

/// Returns a frozen service with its `passing` checks downgraded to `warning`. Most instances probably still work, so
/// `critical` would cause an outage.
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
