//! Data of proxies that no server has sent yet.
//!
//! Owns: how long a proxy waits for it. Never: reads the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Longest time that a proxy keeps its previous plan because of one piece of missing data. A route to a service that
/// the agent may not read must not stop all later changes.
pub const PENDING_DATA_TIMEOUT: Duration = Duration::from_secs(10);

/// Missing data by proxy and name, with the time since when it is missing.
#[derive(Debug, Default)]
pub(crate) struct PendingData(BTreeMap<(String, String), Duration>);

impl PendingData {
    /// Notes what a proxy misses `now`, on the monotonic clock. Returns what it no longer waits for, and whether it
    /// still waits for anything else.
    pub(crate) fn update(
        &mut self,
        proxy: &str,
        missing: BTreeSet<String>,
        now: Duration,
    ) -> (BTreeSet<String>, bool) {
        self.0
            .retain(|(id, name), _| id != proxy || missing.contains(name));
        let is_waiting = missing.len();
        let overdue = missing.into_iter().filter(|name| {
            let key = (proxy.to_owned(), name.clone());
            let since = *self.0.entry(key).or_insert(now);
            now.saturating_sub(since) >= PENDING_DATA_TIMEOUT
        });
        let overdue: BTreeSet<String> = overdue.collect();
        let is_waiting = is_waiting > overdue.len();
        (overdue, is_waiting)
    }

    /// Keeps only the data of these proxies.
    pub(crate) fn retain(&mut self, is_registered: impl Fn(&str) -> bool) {
        self.0.retain(|(id, _), _| is_registered(id));
    }

    /// When the next wait ends, on the monotonic clock.
    pub(crate) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let deadlines = self.0.values().map(|since| *since + PENDING_DATA_TIMEOUT);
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
        for (proxy, missing, now, overdue, is_waiting) in [
            ("edge", &["web", "db"][..], 0, &[][..], true),
            ("other", &["web"], 9, &[], true),
            ("edge", &["web"], 10, &["web"], false),
            // New data is waited for again, although older data is still missing.
            ("edge", &["db", "web"], 11, &["web"], true),
            ("edge", &["db"], 20, &[], true),
            ("edge", &["db"], 21, &["db"], false),
            ("edge", &[], 22, &[], false),
        ] {
            let found = pending.update(proxy, names(missing), at(now));
            assert_eq!(found, (names(overdue), is_waiting), "{proxy} at {now}");
        }
        assert_eq!(pending.next_deadline(at(12)), Some(at(19)));
        pending.retain(|id| id == "edge");
        assert_eq!(pending.next_deadline(at(12)), None);
    }
}
