//! Throttles repeated log messages: the first of a kind is logged at once, repetitions once a second with their number.
//!
//! Owns: counting the suppressed messages. A full disk under load must not be filled by its own log.
//! Never: decides what a failure is.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

/// Minimum time between two messages of the same kind.
const EVERY: Duration = Duration::from_secs(1);
/// Maximum number of kinds that are remembered. There are fewer reason ids.
const REASONS_MAX: usize = 512;

/// Time of the last message of each kind, and the number suppressed since.
#[derive(Debug, Default)]
pub(super) struct HttpLogThrottle {
    by_reason: Mutex<HashMap<String, ThrottledMessage>>,
}

#[derive(Debug, Clone, Copy)]
struct ThrottledMessage {
    at: Duration,
    left_out: u64,
}

impl HttpLogThrottle {
    /// Returns `Some(n)` if the message should be logged now; `n` is the number suppressed since the last one.
    pub(super) fn admit(&self, reason: &str, now: Duration) -> Option<u64> {
        let mut by_reason = self.by_reason.lock();
        let Some(logged) = by_reason.get_mut(reason) else {
            let first = ThrottledMessage {
                at: now,
                left_out: 0,
            };
            if by_reason.len() >= REASONS_MAX {
                by_reason.clear();
            }
            by_reason.insert(reason.to_owned(), first);
            return Some(0);
        };
        if now.saturating_sub(logged.at) < EVERY {
            logged.left_out += 1;
            return None;
        }
        let left_out = std::mem::take(&mut logged.left_out);
        logged.at = now;
        Some(left_out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_are_counted_not_said() {
        let (complaints, ms) = (HttpLogThrottle::default(), Duration::from_millis);
        assert_eq!(complaints.admit("raft.disk_full", ms(0)), Some(0));
        for n in 1..1_000 {
            assert_eq!(complaints.admit("raft.disk_full", ms(n)), None);
        }
        assert_eq!(
            complaints.admit("raft.no_leader", ms(500)),
            Some(0),
            "another kind"
        );
        assert_eq!(complaints.admit("raft.disk_full", ms(1_000)), Some(999));
        assert_eq!(complaints.admit("raft.disk_full", ms(9_000)), Some(0));
    }
}
