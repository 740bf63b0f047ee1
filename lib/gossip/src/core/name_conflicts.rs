//! Handling of duplicate node names.
//!
//! Decides whether this node must stop because its name is already in use. Does not modify the member table.

use std::net::SocketAddr;
use std::time::Duration;

use rand::RngExt;

use super::{GossipAction, GossipCore, KIND_NOTICE, MembershipPhase};
use crate::swim_identity::SwimIdentity;
use crate::wire::GossipNotice;

/// Period after startup during which a name conflict makes this node stop. An established member never stops because of
/// a conflict.
const NAME_CONFLICT_STARTUP_PERIOD: Duration = Duration::from_secs(120);
/// How long a name conflict must keep being reported before this node stops. The delay covers the case where the other
/// node with the name has just died.
const NAME_TAKEN_DELAY: Duration = Duration::from_secs(10);
/// Average number of members per sweep that notify a node of its name conflict.
const NAME_CONFLICT_REPORTERS: f64 = 3.0;

/// Tracks the reports that another live member has this node's name.
#[derive(Debug)]
pub(super) struct NameTakenReports {
    node_started: Duration,
    first_report: Option<Duration>,
    has_requested_stop: bool,
}

impl NameTakenReports {
    pub(super) fn new(node_started: Duration) -> Self {
        Self {
            node_started,
            first_report: None,
            has_requested_stop: false,
        }
    }

    /// Records a report and returns `true` if this node must stop. Returns `true` at most once.
    fn record(&mut self, now: Duration) -> bool {
        if now >= self.node_started + NAME_CONFLICT_STARTUP_PERIOD {
            return false;
        }
        let since = *self.first_report.get_or_insert(now);
        now >= since + NAME_TAKEN_DELAY && !std::mem::replace(&mut self.has_requested_stop, true)
    }
}

impl GossipCore {
    /// Notifies nodes that have the same name as another live node. Each member does so with a small probability per
    /// sweep.
    pub(super) fn notify_name_rivals(&mut self) {
        let share = (NAME_CONFLICT_REPORTERS / (self.swim.num_members() + 1) as f64).min(1.0);
        let own = self.swim.identity().id;
        let rivals: Vec<(SwimIdentity, SocketAddr)> = self.table.rivals().collect();
        for (rival, holder) in rivals {
            // Do not report the conflict if this node holds the name, because it is not a neutral observer.
            let is_own = self.table.by_name(&rival.name).map(|r| r.peer.id) == Some(own);
            if !is_own && self.rng.random_bool(share) {
                let notice = GossipNotice::NameTaken { holder };
                self.effects
                    .send(rival.address, KIND_NOTICE, &notice.encode());
            }
        }
    }

    /// Handles a member's report that the live node at `holder` has this node's name.
    pub(super) fn handle_name_taken(&mut self, from: SocketAddr, holder: SocketAddr) {
        let is_from_member = self.table.id_at(from).is_some();
        if !is_from_member || self.phase != MembershipPhase::Running {
            return;
        }
        if self.name_taken.record(self.effects.now) {
            self.effects.actions.push_back(GossipAction::NameTaken {
                name: self.config.name.clone(),
                holder,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STARTED: Duration = Duration::from_secs(1_000);

    #[test]
    fn lasting_conflict_requests_stop_once() {
        let mut reports = NameTakenReports::new(STARTED);
        let first = STARTED + NAME_TAKEN_DELAY;
        assert!(!reports.record(first));
        assert!(!reports.record(first + NAME_TAKEN_DELAY / 2));
        assert!(reports.record(first + NAME_TAKEN_DELAY));
        assert!(!reports.record(first + NAME_TAKEN_DELAY * 2));
    }

    #[test]
    fn conflict_after_startup_period_does_not_request_stop() {
        let mut reports = NameTakenReports::new(STARTED);
        assert!(!reports.record(STARTED));
        assert!(!reports.record(STARTED + NAME_CONFLICT_STARTUP_PERIOD));
    }
}
