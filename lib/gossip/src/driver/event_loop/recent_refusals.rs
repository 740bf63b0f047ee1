//! Gauges that count the frames rejected in a recent time window.

use std::time::Duration;

use crate::metrics::GossipMetrics;

/// Window length for the gauges of recently rejected frames. A node with the wrong key or datacenter retries within
/// half of this time (`retry_interval`).
const RECENT_PERIOD: Duration = Duration::from_secs(40);

/// Totals of rejected frames at the start of the current period and of the previous period.
#[derive(Default)]
pub(super) struct RecentRefusals {
    begun: Duration,
    before: [u64; 3],
    earlier: [u64; 3],
}

impl RecentRefusals {
    /// Updates the gauges of recently rejected frames. A gauge returns to zero at most two periods after the last
    /// rejection.
    pub(super) fn update_gauges(&mut self, now: Duration, metrics: &GossipMetrics) {
        let refused = [
            (&metrics.decrypt_failures, &metrics.decrypt_failures_recent),
            (&metrics.clear_refused, &metrics.clear_refused_recent),
            (
                &metrics.foreign_datacenter,
                &metrics.foreign_datacenter_recent,
            ),
        ];
        let counts = refused.map(|(count, _)| count.get());
        if now >= self.begun + RECENT_PERIOD {
            self.begun = now;
            self.earlier = self.before;
            self.before = counts;
        }
        for ((count, (_, recent_refusals)), earlier) in
            counts.into_iter().zip(refused).zip(self.earlier)
        {
            recent_refusals.set(count.saturating_sub(earlier));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_rejection_gauges_return_to_zero_after_two_periods() {
        let metrics = GossipMetrics::default();
        let mut recent_refusals = RecentRefusals::default();
        let mut shown = Vec::new();
        for second in (0..300).step_by(5) {
            if (100..=150).contains(&second) {
                metrics.decrypt_failures.add(1);
            }
            recent_refusals.update_gauges(Duration::from_secs(second), &metrics);
            if metrics.decrypt_failures_recent.get() > 0 {
                shown.push(second);
            }
        }
        assert_eq!(shown.first(), Some(&100));
        assert!((190..=230).contains(shown.last().unwrap()), "{shown:?}");
        assert_eq!(metrics.clear_refused_recent.get(), 0);
    }
}
