//! Grace period between gossip reporting a member as failed and the catalog invalidating its sessions and services (ADR
//! 59).
//!
//! Only time during which this leader was running and had a quorum counts towards the grace period. Recoveries and
//! graceful leaves are never delayed.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::v1::stamped::Command;

use crate::time::quorum_history::QuorumHistory;

/// Interval between checks while a node is in its grace period.
pub(crate) const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time counted between two checks. A longer gap means that this process was paused and its member list is
/// stale.
const COUNTED_GAP_MAX: Duration = Duration::from_secs(1);

pub(crate) struct FailureGrace {
    grace: Duration,
    /// Time for which each node has been failed, keyed by node name.
    failed_for: BTreeMap<String, Duration>,
    reviewed_at: Duration,
}

impl FailureGrace {
    pub(crate) const fn new(grace: Duration) -> Self {
        Self {
            grace,
            failed_for: BTreeMap::new(),
            reviewed_at: Duration::ZERO,
        }
    }

    /// Filters out commands that mark a node as failed until the node has been failed continuously for the whole grace
    /// period.
    pub(crate) fn review(
        &mut self,
        now: Duration,
        quorum: QuorumHistory,
        commands: &mut Vec<Command>,
    ) {
        let gap = now.saturating_sub(std::mem::replace(&mut self.reviewed_at, now));
        let before = std::mem::take(&mut self.failed_for);
        commands.retain(|command| {
            let Some(node) = failed_node(command) else {
                return true;
            };
            let so_far = before.get(node).filter(|_| quorum.is_settled(now));
            let failed_for = so_far.map_or(Duration::ZERO, |time| *time + gap.min(COUNTED_GAP_MAX));
            self.failed_for.insert(node.to_owned(), failed_for);
            failed_for >= self.grace
        });
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.failed_for.is_empty()
    }
}

fn failed_node(command: &Command) -> Option<&str> {
    let Command::Register(register) = command else {
        return None;
    };
    let critical = register
        .checks
        .iter()
        .find(|check| check.status == "critical");
    critical.map(|check| check.node.as_str())
}

#[cfg(test)]
mod tests {
    use weft_proto::v1;

    use super::*;
    use crate::config::FAILURE_GRACE;

    /// Simulates a timeline and returns the second in which the node is marked as failed.
    ///
    /// Each letter is one second: the node is alive (`a`) or failed (`f`), or the leader has no quorum (`q`) or is
    /// paused (`p`).
    fn marked_at(seconds: &str) -> Option<usize> {
        let mut grace = FailureGrace::new(FAILURE_GRACE);
        let mut quorum = QuorumHistory::default();
        let check = v1::Check {
            status: "critical".into(),
            ..v1::Check::default()
        };
        let mark = Command::Register(v1::Register {
            checks: vec![check],
            ..v1::Register::default()
        });
        seconds
            .char_indices()
            .filter(|(_, letter)| *letter != 'p')
            .find_map(|(second, letter)| {
                let now = Duration::from_secs(second as u64);
                quorum.observe(now, letter != 'q');
                let mut commands = Vec::from_iter((letter != 'a').then(|| mark.clone()));
                grace.review(now, quorum, &mut commands);
                commands.pop().map(|_| second)
            })
    }

    #[test]
    fn node_is_marked_failed_after_full_grace_period_with_quorum() {
        assert_eq!(marked_at("fffffff"), Some(5));
        assert_eq!(marked_at("ffffaffffa"), None);
        assert_eq!(marked_at("ffppppppppfa"), None);
        assert_eq!(marked_at("ffqqqffffffffffff"), Some(15));
        assert_eq!(marked_at(&("q".repeat(100) + &"f".repeat(100))), Some(134));
    }
}
