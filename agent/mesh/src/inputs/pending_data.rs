//! Tracks the data that proxies have not yet received from the servers, and limits how long a proxy waits for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum time that a proxy keeps its previous plan while waiting for one missing item. Without this limit, a route to
/// a service that the agent cannot read would block all later changes.
pub const PENDING_DATA_TIMEOUT: Duration = Duration::from_secs(10);

/// The time at which each item was first found missing, by proxy ID and item name.
#[derive(Debug, Default)]
pub(crate) struct PendingData(BTreeMap<(String, String), Duration>);

impl PendingData {
    /// Records the items that a proxy is missing at the monotonic time `now`. Returns the overdue items, and whether
    /// the proxy is still waiting for any other item.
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

    /// Removes the entries of proxies that are no longer registered.
    pub(crate) fn retain(&mut self, is_registered: impl Fn(&str) -> bool) {
        self.0.retain(|(id, _), _| is_registered(id));
    }

    /// Returns the next monotonic time at which a wait times out.
    pub(crate) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let deadlines = self.0.values().map(|since| *since + PENDING_DATA_TIMEOUT);
        deadlines.filter(|deadline| *deadline > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_missing_item_has_separate_timeout() {
        let mut pending = PendingData::default();
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let at = Duration::from_secs;
        for (proxy, missing, now, overdue, is_waiting) in [
            ("edge", &["web", "db"][..], 0, &[][..], true),
            ("other", &["web"], 9, &[], true),
            ("edge", &["web"], 10, &["web"], false),
            // A newly missing item starts a new wait, even though an older item is already overdue.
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
