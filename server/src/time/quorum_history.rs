//! Tracks this server's quorum outages (ADR 59).
//!
//! Nodes and sessions that were unresponsive during an outage may still be healthy, so they are given time to reconnect
//! afterwards. The caller passes in the current time.

use std::time::Duration;

/// Maximum time allowed for members to reconnect after an outage. A pool of 3,000 members takes 17 s.
const RETURN_TIME_MAX: Duration = Duration::from_secs(30);

/// History of this server's quorum outages. Times are on the monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct QuorumHistory {
    lost_at: Option<Duration>,
    /// Time by which all live members should have reconnected after the last outage.
    settled_at: Duration,
    outages: u64,
}

impl QuorumHistory {
    /// Records whether this server currently has a quorum, either as the leader or through contact with a leader.
    pub(crate) fn observe(&mut self, now: Duration, has_quorum: bool) {
        if !has_quorum {
            self.lost_at.get_or_insert(now);
        } else if let Some(lost_at) = self.lost_at.take() {
            self.record_outage(now, now.saturating_sub(lost_at));
        }
    }

    /// Records an outage that has just ended. The grace period is proportional to its length, so a normal election adds
    /// almost no delay.
    pub(crate) fn record_outage(&mut self, now: Duration, length: Duration) {
        self.settled_at = self.settled_at.max(now + (length * 2).min(RETURN_TIME_MAX));
        self.outages += 1;
    }

    /// Returns a counter that is incremented by each outage, or `None` during an outage.
    pub(crate) fn period(&self) -> Option<u64> {
        self.lost_at.is_none().then_some(self.outages)
    }

    /// Returns `true` if there is a quorum and members have had time to reconnect since the last outage.
    pub(crate) fn is_settled(&self, now: Duration) -> bool {
        self.lost_at.is_none() && now >= self.settled_at
    }
}
