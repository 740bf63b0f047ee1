//! The observations that a server requests of this agent, and the stream with which it does so.
//!
//! Owns: when a demand ends. Never: observes anything, or sends a report.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;
use weft_cluster::ObservationDemands;
use weft_proto::v1;

/// A demand ends if it is not repeated within this time, in milliseconds: servers do so with each bookmark.
const DEMAND_TTL_MILLIS: i64 = 20_000;

/// A stream on which a server serves the views and requests observations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServingStream {
    /// Differs for each stream; 0: none has been opened yet.
    pub number: u64,
    /// Node name of the server.
    pub server_name: String,
}

/// The current demand of the servers.
pub(super) struct ReceivedDemand {
    demand: watch::Sender<Option<Arc<v1::ObservationDemand>>>,
    /// When it was last received, in milliseconds on the monotonic clock.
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

    /// Called when a server begins to serve the views.
    pub(super) fn begin_stream(&self, server_name: &str) {
        let mut stream = self.stream.lock();
        stream.number += 1;
        server_name.clone_into(&mut stream.server_name);
    }

    pub(super) fn stream(&self) -> ServingStream {
        self.stream.lock().clone()
    }

    /// Applies the demand of a bookmark; one without a demand ends it.
    pub(super) fn receive(&self, demand: Option<&v1::ObservationDemand>, now: i64) {
        let Some(demand) = demand else {
            return self.end();
        };
        self.received_at.store(now, Ordering::Relaxed);
        self.demand.send_replace(Some(Arc::new(demand.clone())));
    }

    /// Ends a demand that was not repeated in time: a stream may be busy with the content of views for long.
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
    fn a_demand_ends_unless_it_is_repeated() {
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
