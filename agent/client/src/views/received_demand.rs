//! Tracks which observations a server has requested from this agent, and the stream on which the request arrived.
//!
//! This module only stores and expires the demand. It does not collect observations or send reports.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;
use weft_cluster::ObservationDemands;
use weft_proto::v1;

/// Time in milliseconds after which an observation demand expires unless it is renewed. Servers renew the demand with
/// each bookmark.
const DEMAND_TTL_MILLIS: i64 = 20_000;

/// Identifies a subscription stream on which a server sends views and requests observations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServingStream {
    /// Sequence number of the stream, or 0 if no stream has been opened yet.
    pub number: u64,
    /// Node name of the server.
    pub server_name: String,
}

/// The most recent observation demand received from the servers.
pub(super) struct ReceivedDemand {
    demand: watch::Sender<Option<Arc<v1::ObservationDemand>>>,
    /// Time at which the demand was last received, in monotonic milliseconds.
    received_at: AtomicI64,
    stream: Mutex<ServingStream>,
}

impl Default for ReceivedDemand {
    fn default() -> Self {
        Self {
            demand: watch::Sender::new(None),
            received_at: AtomicI64::new(0),
            stream: Mutex::default(),
        }
    }
}

impl ReceivedDemand {
    pub(super) fn subscribe(&self) -> ObservationDemands {
        self.demand.subscribe()
    }

    pub(super) fn has_subscribers(&self) -> bool {
        self.demand.receiver_count() > 0
    }

    /// Records that a server has accepted a new subscription stream.
    pub(super) fn begin_stream(&self, server_name: &str) {
        let mut stream = self.stream.lock();
        stream.number += 1;
        server_name.clone_into(&mut stream.server_name);
    }

    pub(super) fn stream(&self) -> ServingStream {
        self.stream.lock().clone()
    }

    /// Stores the demand from a bookmark. A bookmark without a demand clears the current demand.
    pub(super) fn receive(&self, demand: Option<&v1::ObservationDemand>, now: i64) {
        let Some(demand) = demand else {
            return self.end();
        };
        self.received_at.store(now, Ordering::Relaxed);
        self.demand.send_replace(Some(Arc::new(demand.clone())));
    }

    /// Clears the demand if it was not renewed in time. This can happen while the stream is busy transferring view
    /// content.
    pub(super) fn end_if_expired(&self, now: i64) {
        let age = now.saturating_sub(self.received_at.load(Ordering::Relaxed));
        if age >= DEMAND_TTL_MILLIS {
            self.end();
        }
    }

    pub(super) fn end(&self) {
        self.demand
            .send_if_modified(|demand| demand.take().is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demand_expires_unless_renewed() {
        let received = ReceivedDemand::default();
        let mut demands = received.subscribe();
        let demand = v1::ObservationDemand {
            reports: true,
            ..v1::ObservationDemand::default()
        };
        received.receive(None, 0);
        assert!(!demands.has_changed().unwrap(), "there was none");
        received.receive(Some(&demand), 1_000);
        assert_eq!(demands.borrow_and_update().as_deref(), Some(&demand));
        received.receive(Some(&demand), 11_000);
        received.end_if_expired(30_999);
        assert!(demands.borrow_and_update().is_some());
        received.end_if_expired(31_000);
        assert!(demands.borrow_and_update().is_none());
        received.receive(Some(&demand), 40_000);
        received.receive(None, 41_000);
        assert!(demands.borrow_and_update().is_none());
    }
}
