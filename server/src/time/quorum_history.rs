//! When this server was without a quorum. Silence of nodes and sessions in that time says nothing about them (ADR 59).
//!
//! Owns: how long the others get to come back afterwards.
//! Never: reads a clock.

use std::time::Duration;

/// Longest time that members need to find the servers again: 17 s in a pool of 3,000.
const RETURN_TIME_MAX: Duration = Duration::from_secs(30);

/// Times are on the monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct QuorumHistory {
    lost_at: Option<Duration>,
    /// When all members that are alive have had the time to return.
    settled_at: Duration,
    outages: u64,
}

impl QuorumHistory {
    /// Records whether this server is in contact with a leader, or as the leader with a quorum.
    pub(crate) fn observe(&mut self, now: Duration, has_quorum: bool) {
        if !has_quorum {
            self.lost_at.get_or_insert(now);
        } else if let Some(lost_at) = self.lost_at.take() {
            self.record_outage(now, now.saturating_sub(lost_at));
        }
    }

    /// Records an outage that has just ended. An ordinary election is so short that it delays nothing.
    pub(crate) fn record_outage(&mut self, now: Duration, length: Duration) {
        self.settled_at = self.settled_at.max(now + (length * 2).min(RETURN_TIME_MAX));
        self.outages += 1;
    }

    /// A number that changes with each outage; `None` during one.
    pub(crate) fn period(&self) -> Option<u64> {
        self.lost_at.is_none().then_some(self.outages)
    }

    /// Whether a member that gossip counts as failed cannot blame an outage for it.
    pub(crate) fn is_settled(&self, now: Duration) -> bool {
        self.lost_at.is_none() && now >= self.settled_at
    }
}
