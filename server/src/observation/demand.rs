//! Tracks which observations this server requests from agents (the demand), and publishes changes to it.
//!
//! The demand is derived from the queries of the last 20 seconds, and expires unless a query renews it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use weft_cluster::ObservationDemands;
use weft_proto::clock::Clock;
use weft_proto::v1;

use super::{OBSERVATION_LIFETIME, ObservationRefusal};

/// Maximum number of concurrent taps. Each proxy matches every request against every tap.
const TAPS_MAX: usize = 16;
/// Maximum number of concurrent probes. At the limit, a new probe replaces the oldest, which has usually finished.
const PROBES_MAX: usize = 32;
/// Maximum number of concurrent history queries. At the limit, a new query replaces the oldest.
const HISTORIES_MAX: usize = 16;
/// Time for which a history query stays active after it was last repeated.
const HISTORY_LIFETIME: Duration = Duration::from_secs(12);
const PROBE_LIFETIME: Duration = Duration::from_secs(10);

/// Tracks the observations that recent queries have requested from agents.
pub(crate) struct DemandTracker {
    clock: Arc<dyn Clock>,
    needs: Mutex<QueryNeeds>,
    /// The current demand. Updated only when the agents must change what they report.
    published: watch::Sender<Option<Arc<v1::ObservationDemand>>>,
    /// Like `published`, but includes the server time and is therefore updated every second.
    timed: watch::Sender<Option<Arc<v1::ObservationDemand>>>,
}

/// The observations requested by recent queries, each with an expiry time on the monotonic clock.
#[derive(Default)]
struct QueryNeeds {
    reports_until: Duration,
    settle_index: u64,
    settle_until: Duration,
    taps: BTreeMap<String, (v1::RequestTap, Duration)>,
    /// Active probes, oldest first.
    probes: Vec<(v1::ProbeRequest, Duration)>,
    /// Active history queries, oldest first.
    histories: Vec<(v1::HistoryQuery, Duration)>,
}

impl QueryNeeds {
    fn remove_expired(&mut self, now: Duration) {
        self.taps.retain(|_, (_, until)| *until > now);
        self.probes.retain(|(_, until)| *until > now);
        self.histories.retain(|(_, until)| *until > now);
        if self.settle_until <= now {
            self.settle_index = 0;
        }
    }

    fn renew_history(&mut self, query: &v1::HistoryQuery, until: Duration) {
        if let Some(known) = self.histories.iter_mut().find(|(known, _)| known == query) {
            known.1 = until;
            return;
        }
        if self.histories.len() >= HISTORIES_MAX {
            self.histories.remove(0);
        }
        self.histories.push((query.clone(), until));
    }

    /// Returns the demand without the server time, or `None` if there was no recent query.
    fn demand(&self, now: Duration) -> Option<v1::ObservationDemand> {
        (self.reports_until > now).then(|| v1::ObservationDemand {
            server_time_millis: 0,
            reports: true,
            settle_index: self.settle_index,
            taps: self.taps.values().map(|(tap, _)| tap.clone()).collect(),
            probes: self.probes.iter().map(|(probe, _)| probe.clone()).collect(),
            histories: self
                .histories
                .iter()
                .map(|(query, _)| query.clone())
                .collect(),
        })
    }
}

impl DemandTracker {
    /// Creates a tracker with no active demand.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            needs: Mutex::default(),
            published: watch::channel(None).0,
            timed: watch::channel(None).0,
        }
    }

    /// Requests the observations that `query` needs from the agents for the next 20 seconds.
    pub(super) fn renew(&self, query: &v1::ObserveRequest) -> Result<(), ObservationRefusal> {
        let now = self.clock.monotonic();
        let until = now + OBSERVATION_LIFETIME;
        let mut needs = self.needs.lock();
        needs.remove_expired(now);
        if let Some(tap) = &query.tap {
            if needs.taps.len() >= TAPS_MAX && !needs.taps.contains_key(&tap.id) {
                return Err(ObservationRefusal::TapLimit(TAPS_MAX));
            }
            needs.taps.insert(tap.id.clone(), (tap.clone(), until));
        }
        if let Some(probe) = &query.probe
            && needs.probes.iter().all(|(known, _)| known.id != probe.id)
        {
            if needs.probes.len() >= PROBES_MAX {
                needs.probes.remove(0);
            }
            needs.probes.push((probe.clone(), now + PROBE_LIFETIME));
        }
        if let Some(history) = &query.history {
            needs.renew_history(history, now + HISTORY_LIFETIME);
        }
        if query.settle_index > 0 && query.settle_index >= needs.settle_index {
            needs.settle_index = query.settle_index;
            needs.settle_until = until;
        }
        needs.reports_until = until;
        self.publish(needs.demand(now));
        Ok(())
    }

    /// Removes expired requests and publishes the current time. Returns `true` if the demand is still active.
    pub(super) fn refresh(&self) -> bool {
        let now = self.clock.monotonic();
        let mut needs = self.needs.lock();
        needs.remove_expired(now);
        self.publish(needs.demand(now));
        let timed = self.current().map(Arc::new);
        let is_active = timed.is_some();
        self.timed.send_replace(timed);
        is_active
    }

    /// Publishes `demand` if it changed. Must be called with `needs` locked, so that updates are published in order.
    fn publish(&self, demand: Option<v1::ObservationDemand>) {
        let is_changed = self.published.send_if_modified(|published| {
            let is_changed = published.as_deref() != demand.as_ref();
            if is_changed {
                *published = demand.map(Arc::new);
            }
            is_changed
        });
        if is_changed {
            self.timed.send_replace(self.current().map(Arc::new));
        }
    }

    /// Returns the current demand, including the server time.
    pub(crate) fn current(&self) -> Option<v1::ObservationDemand> {
        let published = self.published.borrow().clone()?;
        Some(v1::ObservationDemand {
            server_time_millis: self.clock.wall().get(),
            ..v1::ObservationDemand::clone(&published)
        })
    }

    pub(super) fn is_active(&self) -> bool {
        self.published.borrow().is_some()
    }

    /// Subscribes to changes of the demand. The values do not include the server time.
    pub(crate) fn subscribe(&self) -> ObservationDemands {
        self.published.subscribe()
    }

    /// Subscribes to changes of the demand, with an updated server time every second.
    pub(crate) fn subscribe_with_time(&self) -> ObservationDemands {
        self.timed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::ManualClock;
    use super::*;

    fn tap(id: &str) -> v1::ObserveRequest {
        v1::ObserveRequest {
            tap: Some(v1::RequestTap {
                id: id.to_owned(),
                ..v1::RequestTap::default()
            }),
            ..v1::ObserveRequest::default()
        }
    }

    fn settle(index: u64) -> v1::ObserveRequest {
        v1::ObserveRequest {
            settle_index: index,
            ..v1::ObserveRequest::default()
        }
    }

    #[test]
    fn demand_expires_twenty_seconds_after_last_query() {
        let clock = Arc::new(ManualClock::default());
        let tracker = DemandTracker::new(clock.clone());
        let mut demands = tracker.subscribe();
        assert!(!tracker.is_active() && tracker.current().is_none());
        tracker.renew(&settle(7)).unwrap();
        assert!(demands.has_changed().unwrap());
        let demand = demands.borrow_and_update().clone().unwrap();
        assert!(demand.reports && demand.settle_index == 7);
        clock.advance(15);
        tracker.renew(&settle(3)).unwrap();
        tracker.refresh();
        assert!(!demands.has_changed().unwrap(), "the highest index counts");
        clock.advance(15);
        assert!(tracker.refresh());
        assert_eq!(tracker.current().unwrap().settle_index, 0);
        assert_eq!(tracker.current().unwrap().server_time_millis, 30_000);
        clock.advance(15);
        assert!(!tracker.refresh());
        assert!(demands.borrow_and_update().is_none());
    }

    #[test]
    fn server_time_is_published_even_when_demand_is_unchanged() {
        let clock = Arc::new(ManualClock::default());
        let tracker = DemandTracker::new(clock.clone());
        let mut timed = tracker.subscribe_with_time();
        tracker.renew(&settle(0)).unwrap();
        for seconds in [0, 1, 2] {
            let demand = timed.borrow_and_update().clone().unwrap();
            assert_eq!(demand.server_time_millis, seconds * 1_000);
            clock.advance(1);
            tracker.refresh();
        }
    }

    #[test]
    fn taps_expire_and_are_limited_in_number() {
        let clock = Arc::new(ManualClock::default());
        let tracker = DemandTracker::new(clock.clone());
        for n in 0..TAPS_MAX {
            tracker.renew(&tap(&format!("tap-{n}"))).unwrap();
        }
        let refused = tracker.renew(&tap("one-more"));
        assert_eq!(refused, Err(ObservationRefusal::TapLimit(TAPS_MAX)));
        clock.advance(15);
        tracker.renew(&tap("tap-3")).unwrap();
        clock.advance(15);
        tracker.renew(&tap("one-more")).unwrap();
        let taps = tracker.current().unwrap().taps;
        let ids: Vec<_> = taps.iter().map(|tap| tap.id.as_str()).collect();
        assert_eq!(ids, ["one-more", "tap-3"]);
    }
}
