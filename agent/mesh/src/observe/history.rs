//! Stores the last 15 minutes of traffic between services: connections, requests, errors and latencies.
//!
//! Metrics are kept in compressed 5-second intervals, up to a size limit. The caller fetches telemetry from the proxies.
//! Instances are not aggregated here. [`super::archive`] keeps older traffic.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use weft_proto::traffic_names::CLIENTS;
use weft_proxy::observe::telemetry::{
    PairMetrics, ProxyMetrics, ServicePair, decode_pairs, encode_pairs,
};

use super::compression::{compress, decompress};

/// Length of an interval.
pub(crate) const INTERVAL_LENGTH: Duration = Duration::from_secs(5);
/// Retention period. Older intervals are dropped.
pub(crate) const RETENTION: Duration = Duration::from_mins(15);
/// Maximum total size of all intervals. Above this limit, the oldest intervals are dropped early.
const INTERVALS_BYTES_MAX: usize = 3 << 20;

/// Traffic metrics by time interval.
#[derive(Default)]
pub(crate) struct TrafficHistory {
    /// End time of the last interval, and the cumulative counters at that time.
    sum: Option<(Duration, BTreeMap<ServicePair, PairMetrics>)>,
    marks: VecDeque<TrafficInterval>,
    size_bytes: usize,
}

struct TrafficInterval {
    from: Duration,
    until: Duration,
    compressed: Box<[u8]>,
}

/// Traffic between two monotonic timestamps.
pub(crate) struct CountedInterval {
    pub(crate) from: Duration,
    pub(crate) until: Duration,
    pub(crate) pairs: BTreeMap<ServicePair, PairMetrics>,
}

impl TrafficInterval {
    fn counted(&self) -> CountedInterval {
        let pairs = decompress(&self.compressed).and_then(|bytes| decode_pairs(&bytes));
        CountedInterval {
            from: self.from,
            until: self.until,
            pairs: pairs.unwrap_or_default(),
        }
    }
}

impl TrafficHistory {
    /// Returns `true` if no baseline has been recorded yet. Traffic before the baseline cannot be assigned to an
    /// interval.
    pub(crate) fn is_new(&self) -> bool {
        self.sum.is_none()
    }

    /// Ends the current interval and records the traffic counted since the previous interval ended.
    pub(crate) fn end_interval(&mut self, now: Duration, telemetry: &ProxyMetrics) {
        let sum = since(&BTreeMap::new(), telemetry).collect();
        let Some((from, before)) = self.sum.replace((now, sum)) else {
            return;
        };
        let compressed: Box<[u8]> =
            compress(&encode_pairs(since(&before, telemetry).collect())).into();
        self.size_bytes += compressed.len();
        self.marks.push_back(TrafficInterval {
            from,
            until: now,
            compressed,
        });
        let horizon = now.saturating_sub(RETENTION);
        while let Some(oldest) = self.marks.front()
            && (oldest.until < horizon || self.size_bytes > INTERVALS_BYTES_MAX)
        {
            self.size_bytes -= oldest.compressed.len();
            self.marks.pop_front();
        }
    }

    /// Adds `earlier` to the baseline, so that counts from before the current interval are not attributed to it.
    pub(crate) fn skip(&mut self, earlier: &ProxyMetrics) {
        if let Some((_, sum)) = &mut self.sum {
            sum.extend(earlier.pairs().clone());
        }
    }

    /// Returns the end time of the last interval, or `None` if no baseline has been recorded yet.
    pub(crate) fn last_mark(&self) -> Option<Duration> {
        self.sum.as_ref().map(|(at, _)| *at)
    }

    /// Returns the start time of the first interval, or `None` if no baseline has been recorded yet.
    pub(crate) fn begins_at(&self) -> Option<Duration> {
        let first = self.marks.front().map(|mark| mark.from);
        first.or_else(|| self.last_mark())
    }

    /// Returns the finished intervals that end after `after`, oldest first.
    pub(crate) fn finished_after(&self, after: Duration) -> impl Iterator<Item = CountedInterval> {
        let marks = self.marks.iter().filter(move |mark| mark.until > after);
        marks.map(TrafficInterval::counted)
    }

    /// Returns the open interval, or `None` if no baseline has been recorded yet. `telemetry` holds the counters as of
    /// `now`.
    pub(crate) fn open_interval(
        &self,
        now: Duration,
        telemetry: &ProxyMetrics,
    ) -> Option<CountedInterval> {
        self.sum.as_ref().map(|(from, before)| CountedInterval {
            from: *from,
            until: now,
            pairs: since(before, telemetry).collect(),
        })
    }

    /// Returns the period actually covered and the traffic during approximately the last `window`. `telemetry` holds
    /// the counters as of `now`.
    pub(crate) fn traffic_within(
        &self,
        window: Duration,
        now: Duration,
        telemetry: &ProxyMetrics,
    ) -> (Duration, BTreeMap<ServicePair, PairMetrics>) {
        let Some((last, before)) = &self.sum else {
            return (Duration::ZERO, BTreeMap::new());
        };
        let mut from = *last;
        let mut sums: BTreeMap<ServicePair, PairMetrics> = since(before, telemetry).collect();
        let since = now.saturating_sub(window);
        for mark in self.marks.iter().rev() {
            // Include an interval if at least half of it lies within the window.
            if (mark.from + mark.until) / 2 < since {
                break;
            }
            from = mark.from;
            for (pair, counts) in mark.counted().pairs {
                sums.entry(pair).or_default().add(&counts);
            }
        }
        sums.retain(|pair, _| &*pair.source != CLIENTS);
        (now.saturating_sub(from), sums)
    }
}

/// Returns the counter increase for each pair that had traffic. Failed handshakes are attributed to the source
/// [`CLIENTS`].
fn since<'a>(
    before: &'a BTreeMap<ServicePair, PairMetrics>,
    now: &'a ProxyMetrics,
) -> impl Iterator<Item = (ServicePair, PairMetrics)> + 'a {
    let increase = |pair: &ServicePair, counts: &PairMetrics| {
        let nothing = PairMetrics::default();
        let increments = counts.since(before.get(pair).unwrap_or(&nothing));
        (increments != nothing).then(|| (pair.clone(), increments))
    };
    let mut clients: BTreeMap<ServicePair, PairMetrics> = BTreeMap::new();
    for ((service, reason), count) in &now.handshakes {
        let counts = clients.entry(ServicePair::of_clients(service)).or_default();
        counts.reasons.insert(reason, *count);
    }
    let pairs = now
        .pairs()
        .iter()
        .filter_map(move |(pair, counts)| increase(pair, counts));
    pairs.chain(
        clients
            .into_iter()
            .filter_map(move |(pair, counts)| increase(&pair, &counts)),
    )
}

#[cfg(test)]
mod tests {
    use weft_proxy::observe::telemetry::TrafficDirection;

    use super::*;

    fn pair() -> ServicePair {
        ServicePair {
            direction: TrafficDirection::Outbound,
            source: "web".into(),
            destination: "db".into(),
            instance: "web-proxy".into(),
        }
    }

    #[test]
    fn window_includes_only_traffic_within_window() {
        let mut telemetry = ProxyMetrics::default();
        let mut history = TrafficHistory::default();
        let at = Duration::from_secs;
        // Simulate traffic from before this agent started.
        telemetry.answered(&pair(), 500, None, Duration::ZERO, (0, 0));
        assert!(history.is_new());
        history.end_interval(at(100), &telemetry);
        assert!(!history.is_new());
        for second in 1..=300 {
            telemetry.answered(&pair(), 200, None, Duration::from_millis(1), (0, 0));
            if second % 5 == 0 {
                history.end_interval(at(100 + second), &telemetry);
            }
        }
        telemetry.answered(&pair(), 503, Some("proxy.limit"), Duration::ZERO, (0, 0));
        let query = |window| {
            let (covered, sums) = history.traffic_within(at(window), at(402), &telemetry);
            (covered.as_secs(), sums[&pair()].requests.classes)
        };
        assert_eq!(query(1), (2, [0, 0, 0, 0, 0, 1]));
        assert_eq!(query(60), (62, [0, 0, 60, 0, 0, 1]));
        assert_eq!(query(3_600), (302, [0, 0, 300, 0, 0, 1]));
        let (_, sums) = history.traffic_within(at(60), at(402), &telemetry);
        assert_eq!(sums[&pair()].reasons["proxy.limit"], 1);
    }

    #[test]
    fn counters_restart_from_zero_after_proxy_restart() {
        let mut telemetry = ProxyMetrics::default();
        telemetry.answered(&pair(), 200, None, Duration::ZERO, (0, 0));
        telemetry.answered(&pair(), 200, None, Duration::ZERO, (0, 0));
        let mut history = TrafficHistory::default();
        history.end_interval(Duration::from_secs(1), &telemetry);
        let mut telemetry = ProxyMetrics::default();
        telemetry.answered(&pair(), 200, None, Duration::ZERO, (0, 0));
        let (_, sums) = history.traffic_within(RETENTION, Duration::from_secs(2), &telemetry);
        assert_eq!(sums[&pair()].requests.classes[2], 1);
    }

    #[test]
    fn failed_handshake_is_counted_in_one_interval_only() {
        let mut history = TrafficHistory::default();
        let mut telemetry = ProxyMetrics::default();
        history.end_interval(Duration::ZERO, &telemetry);
        telemetry.handshake_failed(&"edge".into(), "tls.not_tls");
        history.end_interval(INTERVAL_LENGTH, &telemetry);
        let finished = history.finished_after(Duration::ZERO).next().unwrap();
        assert!(
            finished
                .pairs
                .contains_key(&ServicePair::of_clients(&"edge".into()))
        );
        let open = history
            .open_interval(INTERVAL_LENGTH * 2, &telemetry)
            .unwrap();
        assert!(open.pairs.is_empty());
    }

    #[test]
    fn oldest_intervals_are_dropped_when_size_limit_is_exceeded() {
        use rand::{RngExt as _, SeedableRng as _};

        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        let mut history = TrafficHistory::default();
        for moment in 0..12 {
            let mut telemetry = ProxyMetrics::default();
            for _ in 0..1_000 {
                // Random names do not compress.
                let name: String = (0..40)
                    .map(|_| format!("{:x}", rng.random::<u64>()))
                    .collect();
                telemetry.opened(&ServicePair {
                    source: name.into(),
                    ..pair()
                });
            }
            history.end_interval(Duration::from_secs(5 * moment), &telemetry);
        }
        assert!(
            (5..11).contains(&history.marks.len()),
            "{}",
            history.marks.len()
        );
        assert!(history.size_bytes <= INTERVALS_BYTES_MAX);
    }
}
