//! Per-peer metrics for peerings.
//!
//! Unlike other labels, peer names are chosen by users. This is acceptable because there are few peers and alerts must
//! identify the peer. The metrics of deleted peerings are removed.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use weft_catalog::peering::{exported_services, imported_bytes};
use weft_catalog::{PEER_SERVICES_MAX, peer_instances_max};
use weft_cluster::{CapacityLimit, LimitUsage};

use super::ServerPeerings;
use super::import_size::IMPORTED_BYTES_MAX;
use super::records::{all_peerings, imported_names};
use super::status::status_from_reply;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Number of metric updates between measurements of the import size, which iterate over every row. A change in the
/// number of services also triggers a measurement.
const UPDATES_PER_MEASUREMENT: u32 = 12;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct PeerLabel {
    peer: String,
}

/// Peering metrics, labeled by peer.
#[derive(Default)]
pub(super) struct PeeringMetrics {
    connected: Family<PeerLabel, Gauge>,
    heartbeat_age: Family<PeerLabel, Gauge>,
    imported: Family<PeerLabel, Gauge>,
    imported_bytes: Family<PeerLabel, Gauge>,
    exported: Family<PeerLabel, Gauge>,
    /// Peers that currently have metrics.
    peers: Mutex<BTreeSet<String>>,
}

impl PeeringMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_peering_connected",
            "1 if this server has the connection to the peer. Add up the values of all servers: 0 means that the peer is disconnected",
            self.connected.clone(),
        );
        registry.register(
            "weft_peering_heartbeat_age_seconds",
            "Time since the peer's last heartbeat, on the server that has or had the connection",
            self.heartbeat_age.clone(),
        );
        registry.register(
            "weft_peering_imported_services",
            "Services imported from the peer",
            self.imported.clone(),
        );
        registry.register(
            "weft_peering_imported_bytes",
            "Size of what is imported from the peer; at most a minute old",
            self.imported_bytes.clone(),
        );
        registry.register(
            "weft_peering_exported_services",
            "Services exported to the peer",
            self.exported.clone(),
        );
    }

    fn remove(&self, peer: &str) {
        let label = PeerLabel {
            peer: peer.to_owned(),
        };
        for family in [
            &self.connected,
            &self.heartbeat_age,
            &self.imported,
            &self.imported_bytes,
            &self.exported,
        ] {
            family.remove(&label);
        }
    }
}

impl ServerPeerings {
    /// Returns the usage of the import limits for each peer.
    pub(crate) fn limit_usage(&self) -> Vec<LimitUsage> {
        let state = self.core.state();
        let of_peers = all_peerings(&state).into_iter().flat_map(|peering| {
            let counts = state.imported(&peering.name).counts();
            let label = PeerLabel {
                peer: peering.name.clone(),
            };
            let bytes = self
                .metrics
                .imported_bytes
                .get(&label)
                .map_or(0, |size| size.get());
            [
                CapacityLimit::ImportedServices.usage(counts.services, PEER_SERVICES_MAX),
                CapacityLimit::ImportedInstances
                    .usage(counts.instances, peer_instances_max(&state)),
                CapacityLimit::ImportedBytes.usage(
                    usize::try_from(bytes).unwrap_or_default(),
                    IMPORTED_BYTES_MAX,
                ),
            ]
            .map(|usage| usage.of(&peering.name))
        });
        of_peers.collect()
    }
}

/// Updates the metrics until the server stops.
pub(super) async fn refresh(peerings: &ServerPeerings) {
    let mut stop = peerings.core.stop.subscribe();
    for number in (0..UPDATES_PER_MEASUREMENT).cycle() {
        update(peerings, number == 0);
        tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => return,
            () = tokio::time::sleep(peerings.core.clock.until_tick(REFRESH_INTERVAL)) => {}
        }
    }
}

fn update(peerings: &ServerPeerings, measures_all: bool) {
    let state = peerings.core.state();
    let all = all_peerings(&state);
    let current: BTreeSet<String> = all.iter().map(|peering| peering.name.clone()).collect();
    peerings.streams.retain(|peer| current.contains(peer));
    let metrics = &peerings.metrics;
    let count = |rows: usize| i64::try_from(rows).unwrap_or(i64::MAX);
    for peer in &current {
        let label = PeerLabel { peer: peer.clone() };
        let imported = count(imported_names(&state, peer).len());
        let before = metrics.imported.get_or_create(&label).set(imported);
        let size = metrics.imported_bytes.get_or_create(&label).clone();
        if measures_all || imported != before {
            size.set(count(imported_bytes(&state, peer)));
        }
        let exported = exported_services(&state, peer).len();
        metrics.exported.get_or_create(&label).set(count(exported));
        metrics.connected.get_or_create(&label).set(0);
    }
    for stream in peerings.streams.reply().streams {
        let label = PeerLabel {
            peer: stream.peer.clone(),
        };
        let status = status_from_reply("", stream);
        let connected = metrics.connected.get_or_create(&label);
        connected.set(i64::from(status.is_connected));
        if let Some(age) = status.last_heartbeat {
            let age = i64::try_from(age.as_secs()).unwrap_or(i64::MAX);
            metrics.heartbeat_age.get_or_create(&label).set(age);
        }
    }
    let before = std::mem::replace(&mut *metrics.peers.lock(), current.clone());
    for gone in before.difference(&current) {
        metrics.remove(gone);
    }
}
