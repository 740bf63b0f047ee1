//! Data of gateways that no server has sent yet.
//!
//! Owns: how long a gateway waits for it. Never: reads the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Longest time that a gateway keeps its previous plan because of one piece of missing data. A route to a service that
/// the agent may not read must not stop all later changes.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// Missing data by gateway and name, with the time since when it is missing.
#[derive(Debug, Default)]
pub(super) struct PendingData(BTreeMap<(String, String), Duration>);

impl PendingData {
    /// Notes what a gateway misses `now`, on the monotonic clock. Returns what it no longer waits for, and whether it
    /// still waits for anything else.
    pub(super) fn update(
        &mut self,
        gateway: &str,
        missing: BTreeSet<String>,
        now: Duration,
    ) -> (BTreeSet<String>, bool) {
        self.0
            .retain(|(id, name), _| id != gateway || missing.contains(name));
        let is_waiting = missing.len();
        let overdue = missing.into_iter().filter(|name| {
            let key = (gateway.to_owned(), name.clone());
            let since = *self.0.entry(key).or_insert(now);
            now.saturating_sub(since) >= TIME_LIMIT
        });
        let overdue: BTreeSet<String> = overdue.collect();
        let is_waiting = is_waiting > overdue.len();
        (overdue, is_waiting)
    }

    /// Keeps only the data of these gateways.
    pub(super) fn retain(&mut self, is_registered: impl Fn(&str) -> bool) {
        self.0.retain(|(id, _), _| is_registered(id));
    }

    /// When the next wait ends, on the monotonic clock.
    pub(super) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let deadlines = self.0.values().map(|since| *since + TIME_LIMIT);
        deadlines.filter(|deadline| *deadline > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_piece_of_data_is_waited_for_once() {
        let mut pending = PendingData::default();
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let at = Duration::from_secs;
        for (gateway, missing, now, overdue, is_waiting) in [
            ("edge", &["web", "db"][..], 0, &[][..], true),
            ("other", &["web"], 9, &[], true),
            ("edge", &["web"], 10, &["web"], false),
            // New data is waited for again, although older data is still missing.
            ("edge", &["db", "web"], 11, &["web"], true),
            ("edge", &["db"], 20, &[], true),
            ("edge", &["db"], 21, &["db"], false),
            ("edge", &[], 22, &[], false),
        ] {
            let found = pending.update(gateway, names(missing), at(now));
            assert_eq!(found, (names(overdue), is_waiting), "{gateway} at {now}");
        }
        assert_eq!(pending.next_deadline(at(12)), Some(at(19)));
        pending.retain(|id| id == "edge");
        assert_eq!(pending.next_deadline(at(12)), None);
    }
}
