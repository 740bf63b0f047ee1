//! Per-shard metrics, stored as plain lock-free counters and copied when queried.
//!
//! Counts are keyed by direction, source and destination, and the number of keys is bounded. This module does no
//! formatting and no per-byte work.

mod messages;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weft_base::saturating_millis;
pub use weft_proto::duration_histogram::REQUEST_BOUNDS_MICROS;

pub use self::messages::{decode_pairs, encode_pairs};
use crate::egress::OutsideCalls;
use crate::http::grpc::GrpcStatus;
use crate::observe::called_paths::CalledPaths;
use crate::observe::exchanges::ExchangeMetrics;
use crate::observe::outcome::ClientOutcome;
use crate::tunnel::ConnectionOutcome;

/// Maximum number of service pairs tracked individually. Additional pairs share an overflow row with empty names.
const PAIRS_MAX: usize = 4_096;
/// Maximum number of distinct reason IDs accepted from other processes.
const REASONS_MAX: usize = 256;
/// Upper bounds of the connection duration histogram buckets, in milliseconds. An additional final bucket is unbounded.
pub const DURATION_BOUNDS_MILLIS: [u64; 7] = [10, 100, 1_000, 10_000, 60_000, 600_000, 3_600_000];

/// Request metrics for one service pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestMetrics {
    /// Request counts by the first digit of the status. Index 0 counts requests without a response.
    pub classes: [u64; 6],
    /// Histogram of request durations. See [`REQUEST_BOUNDS_MICROS`].
    pub durations: [u64; REQUEST_BOUNDS_MICROS.len() + 1],
    /// Sum of request durations, in microseconds.
    pub duration_sum: u64,
}

/// Mirroring metrics for one service pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MirrorMetrics {
    /// Number of mirrored requests that received the same status class as the original request.
    pub equal: u64,
    /// Number of mirrored requests that received a different status class than the original request, or no response.
    pub different: u64,
    /// Number of requests not mirrored because the body was too large or too many mirrored requests were in flight.
    pub skipped: u64,
}

impl MirrorMetrics {
    fn add(&mut self, other: &Self) {
        self.equal += other.equal;
        self.different += other.different;
        self.skipped += other.skipped;
    }

    fn checked_since(&self, before: &Self) -> Option<Self> {
        Some(Self {
            equal: self.equal.checked_sub(before.equal)?,
            different: self.different.checked_sub(before.different)?,
            skipped: self.skipped.checked_sub(before.skipped)?,
        })
    }
}

/// Direction of a connection, as seen by the local service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficDirection {
    /// Traffic to a service on this node.
    Inbound,
    /// Traffic from a service on this node.
    Outbound,
}

impl TrafficDirection {
    /// Returns the number of bytes received from the caller and the number of bytes sent to the caller.
    #[must_use]
    pub const fn bytes(self, outcome: &ConnectionOutcome) -> (u64, u64) {
        match self {
            Self::Outbound => (outcome.sent, outcome.received),
            Self::Inbound => (outcome.received, outcome.sent),
        }
    }

    /// Returns the value of the `direction` label in metrics and logs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Inbound => "inbound",
            Self::Outbound => "outbound",
        }
    }
}

/// The source and destination services of traffic. Used as the key for metrics.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServicePair {
    pub direction: TrafficDirection,
    /// Name of the calling service.
    pub source: Arc<str>,
    /// Name of the destination service.
    pub destination: Arc<str>,
    /// Registration ID of the proxy that records the metrics.
    pub instance: Arc<str>,
}

impl ServicePair {
    /// Returns the pair used for connections from clients outside the mesh to `gateway`.
    #[must_use]
    pub fn of_clients(gateway: &Arc<str>) -> Self {
        Self {
            direction: TrafficDirection::Inbound,
            source: weft_proto::traffic_names::CLIENTS.into(),
            destination: gateway.clone(),
            instance: Arc::default(),
        }
    }
}

/// Metrics for one service pair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PairMetrics {
    pub opened: u64,
    pub closed: u64,
    /// Bytes received from the caller.
    pub request_bytes: u64,
    /// Bytes sent to the caller.
    pub response_bytes: u64,
    /// Histogram of the durations of closed connections. See [`DURATION_BOUNDS_MILLIS`].
    pub durations: [u64; DURATION_BOUNDS_MILLIS.len() + 1],
    /// Sum of connection durations, in milliseconds.
    pub duration_sum: u64,
    /// Failure counts by reason ID. Covers connections that failed or closed early, and requests that the application
    /// did not respond to.
    pub reasons: BTreeMap<&'static str, u64>,
    pub exchanges: ExchangeMetrics,
    pub requests: RequestMetrics,
    /// Responses by HTTP status.
    pub statuses: BTreeMap<u32, u64>,
    /// Number of gRPC calls by gRPC status.
    pub grpc_calls: BTreeMap<GrpcStatus, u64>,
    /// Number of requests without mTLS. These requests are forwarded as TCP, so their outcome is unknown and they are
    /// not included in `requests`.
    pub plaintext_requests: u64,
    /// Number of requests and connections sent to a failover target.
    pub failovers: u64,
    /// Number of retries performed, and number of retries prevented by the retry budget.
    pub retries: (u64, u64),
    /// Metrics for requests mirrored to another service.
    pub mirrors: MirrorMetrics,
    /// Methods and path prefixes requested from the local service, excluding denied requests. Empty for outbound pairs.
    pub paths: CalledPaths,
    /// Completion time of the last request with a status below 400, in Unix milliseconds. Zero if there was no such
    /// request. Only set for outbound pairs.
    pub last_success_millis: u64,
}

impl PairMetrics {
    /// Adds the counts of another shard.
    pub fn add(&mut self, other: &Self) {
        self.opened += other.opened;
        self.closed += other.closed;
        self.request_bytes += other.request_bytes;
        self.response_bytes += other.response_bytes;
        self.duration_sum = self.duration_sum.saturating_add(other.duration_sum);
        sum(&mut self.durations, &other.durations);
        self.exchanges.add(&other.exchanges);
        self.requests.add(&other.requests);
        sum_by_key(&mut self.statuses, &other.statuses);
        sum_by_key(&mut self.grpc_calls, &other.grpc_calls);
        self.plaintext_requests += other.plaintext_requests;
        self.failovers += other.failovers;
        self.retries.0 += other.retries.0;
        self.retries.1 += other.retries.1;
        self.mirrors.add(&other.mirrors);
        self.paths.add(&other.paths);
        self.last_success_millis = self.last_success_millis.max(other.last_success_millis);
        sum_by_key(&mut self.reasons, &other.reasons);
    }

    /// Returns the change since `before`. If any counter has decreased, assumes that the counters were reset and
    /// returns the current values.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        self.checked_since(before).unwrap_or_else(|| self.clone())
    }

    fn checked_since(&self, before: &Self) -> Option<Self> {
        Some(Self {
            opened: self.opened.checked_sub(before.opened)?,
            closed: self.closed.checked_sub(before.closed)?,
            request_bytes: self.request_bytes.checked_sub(before.request_bytes)?,
            response_bytes: self.response_bytes.checked_sub(before.response_bytes)?,
            durations: difference(&self.durations, &before.durations)?,
            duration_sum: self.duration_sum.checked_sub(before.duration_sum)?,
            reasons: difference_by_key(&self.reasons, &before.reasons)?,
            statuses: difference_by_key(&self.statuses, &before.statuses)?,
            grpc_calls: difference_by_key(&self.grpc_calls, &before.grpc_calls)?,
            plaintext_requests: self
                .plaintext_requests
                .checked_sub(before.plaintext_requests)?,
            failovers: self.failovers.checked_sub(before.failovers)?,
            requests: RequestMetrics {
                classes: difference(&self.requests.classes, &before.requests.classes)?,
                durations: difference(&self.requests.durations, &before.requests.durations)?,
                duration_sum: self
                    .requests
                    .duration_sum
                    .checked_sub(before.requests.duration_sum)?,
            },
            retries: (
                self.retries.0.checked_sub(before.retries.0)?,
                self.retries.1.checked_sub(before.retries.1)?,
            ),
            mirrors: self.mirrors.checked_since(&before.mirrors)?,
            last_success_millis: if self.last_success_millis == before.last_success_millis {
                0
            } else {
                self.last_success_millis
            },
            exchanges: self.exchanges.checked_since(&before.exchanges)?,
            paths: self.paths.since(&before.paths),
        })
    }
}

/// Interns a reason ID received from another process. The string is leaked, which is acceptable because there are only
/// a few dozen IDs. Returns `proxy.other` for new IDs once `REASONS_MAX` is reached.
pub(crate) fn static_reason(reason: &str) -> &'static str {
    static KNOWN: Mutex<BTreeMap<String, &'static str>> = Mutex::new(BTreeMap::new());
    let mut known = KNOWN.lock();
    if let Some(reason) = known.get(reason) {
        return reason;
    }
    if known.len() >= REASONS_MAX {
        return "proxy.other";
    }
    let kept: &'static str = Box::leak(reason.to_owned().into_boxed_str());
    known.insert(reason.to_owned(), kept);
    kept
}

fn sum(ours: &mut [u64], theirs: &[u64]) {
    for (ours, theirs) in ours.iter_mut().zip(theirs) {
        *ours += theirs;
    }
}

fn sum_by_key<K: Ord + Clone>(ours: &mut BTreeMap<K, u64>, theirs: &BTreeMap<K, u64>) {
    for (key, count) in theirs {
        *ours.entry(key.clone()).or_default() += count;
    }
}

/// Returns the increase of each counter that has changed, or `None` if any counter has decreased.
fn difference_by_key<K: Ord + Copy>(
    now: &BTreeMap<K, u64>,
    before: &BTreeMap<K, u64>,
) -> Option<BTreeMap<K, u64>> {
    let all = now.iter().map(|(key, count)| {
        Some((
            *key,
            count.checked_sub(before.get(key).copied().unwrap_or_default())?,
        ))
    });
    all.filter(|row| !matches!(row, Some((_, 0)))).collect()
}

fn difference<const N: usize>(now: &[u64; N], before: &[u64; N]) -> Option<[u64; N]> {
    let mut increments = [0; N];
    for ((increment, now), before) in increments.iter_mut().zip(now).zip(before) {
        *increment = now.checked_sub(*before)?;
    }
    Some(increments)
}

/// Metrics of a single shard, or the sum over several shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyMetrics {
    pairs: BTreeMap<ServicePair, PairMetrics>,
    /// Number of failed handshakes and other rejections of unauthenticated callers, keyed by destination service and
    /// reason ID.
    pub handshakes: BTreeMap<(Arc<str>, &'static str), u64>,
    /// Connections to hosts outside the mesh.
    pub outside: OutsideCalls,
    /// Number of outlier ejections, keyed by the service of the ejected instance.
    pub ejections: BTreeMap<Arc<str>, u64>,
    /// Number of in-flight inbound requests and open TCP connections, keyed by proxy ID.
    pub open_inbound: BTreeMap<String, u64>,
}

impl ProxyMetrics {
    /// Clears last-success timestamps that are later than `now_millis`. After the clock is set back, a future timestamp
    /// would mask newer successes and keep appearing as a recent success.
    pub(crate) fn forget_successes_after(&mut self, now_millis: u64) {
        for counts in self
            .pairs
            .values_mut()
            .filter(|counts| counts.last_success_millis > now_millis)
        {
            counts.last_success_millis = 0;
        }
    }

    /// Builds metrics from rows received from another process.
    pub(crate) fn of_rows(
        pairs: BTreeMap<ServicePair, PairMetrics>,
        handshakes: BTreeMap<(Arc<str>, &'static str), u64>,
    ) -> Self {
        Self {
            pairs,
            handshakes,
            ..Self::default()
        }
    }

    /// Counts a new connection.
    pub fn opened(&mut self, pair: &ServicePair) {
        self.of(pair).opened += 1;
    }

    /// Records that the source of `pair` uses its destination, without counting a connection.
    pub fn note_caller(&mut self, pair: &ServicePair) {
        self.of(pair);
    }

    /// Counts a closed connection. Bytes are counted separately as they are transferred.
    pub fn closed(&mut self, pair: &ServicePair, outcome: &ConnectionOutcome, took: Duration) {
        let counts = self.of(pair);
        counts.closed += 1;

        let millis = saturating_millis(took);
        let bucket = DURATION_BOUNDS_MILLIS.partition_point(|bound| *bound < millis);
        counts.durations[bucket] += 1;
        counts.duration_sum = counts.duration_sum.saturating_add(millis);
        if let Some(reason) = outcome.reset {
            *counts.reasons.entry(reason.id()).or_default() += 1;
        }
    }

    /// Counts a connection that could not be established, or that was allowed only because of audit mode.
    pub fn refused(&mut self, pair: &ServicePair, reason: &'static str) {
        *self.of(pair).reasons.entry(reason).or_default() += 1;
    }

    /// Counts a finished request and returns the metrics of `pair`. Bytes are counted separately as they are
    /// transferred.
    pub fn count_request(
        &mut self,
        pair: &ServicePair,
        outcome: ClientOutcome,
        took: Duration,
    ) -> &mut PairMetrics {
        let counts = self.answered(pair, outcome.status(), outcome.reason, took, (0, 0));
        if let Some(status) = outcome.grpc_status {
            *counts.grpc_calls.entry(status).or_default() += 1;
        }
        counts
    }

    /// Counts a finished request and returns the metrics of `pair` for further updates.
    ///
    /// `status` is 0 if there was no response, and `reason` is set if the application did not respond. `bytes` contains
    /// the request and response body sizes.
    pub fn answered(
        &mut self,
        pair: &ServicePair,
        status: u16,
        reason: Option<&'static str>,
        took: Duration,
        bytes: (u64, u64),
    ) -> &mut PairMetrics {
        let counts = self.of(pair);
        counts.request_bytes += bytes.0;
        counts.response_bytes += bytes.1;
        let class = usize::from(status / 100).min(5);
        counts.requests.classes[class] += 1;
        if status > 0 {
            *counts.statuses.entry(status.into()).or_default() += 1;
        }
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = REQUEST_BOUNDS_MICROS.partition_point(|bound| *bound < micros);
        counts.requests.durations[bucket] += 1;
        counts.requests.duration_sum = counts.requests.duration_sum.saturating_add(micros);
        if let Some(reason) = reason {
            *counts.reasons.entry(reason).or_default() += 1;
        }
        counts
    }

    /// Counts a retry. `is_allowed` is false if the retry was prevented by the retry budget.
    pub fn retried(&mut self, pair: &ServicePair, is_allowed: bool) {
        let retries = &mut self.of(pair).retries;
        retries.0 += u64::from(is_allowed);
        retries.1 += u64::from(!is_allowed);
    }

    /// Returns the mirroring metrics of `pair`.
    pub fn mirrors(&mut self, pair: &ServicePair) -> &mut MirrorMetrics {
        &mut self.of(pair).mirrors
    }

    /// Counts a caller that could not be authenticated to `service`.
    pub fn handshake_failed(&mut self, service: &Arc<str>, reason: &'static str) {
        *self
            .handshakes
            .entry((service.clone(), reason))
            .or_default() += 1;
    }

    /// Returns the metrics of each service pair.
    #[must_use]
    pub fn pairs(&self) -> &BTreeMap<ServicePair, PairMetrics> {
        &self.pairs
    }

    /// Adds the metrics of another shard.
    pub fn add(&mut self, other: &Self) {
        for (pair, theirs) in &other.pairs {
            self.of(pair).add(theirs);
        }
        sum_by_key(&mut self.handshakes, &other.handshakes);
        sum_by_key(&mut self.ejections, &other.ejections);
        sum_by_key(&mut self.open_inbound, &other.open_inbound);
        for (host, counts) in other.outside.iter() {
            self.outside.add(host, counts);
        }
    }

    /// Keeps only the pairs for which `is_kept` is true.
    pub fn retain_pairs(&mut self, is_kept: impl Fn(&ServicePair) -> bool) {
        self.pairs.retain(|pair, _| is_kept(pair));
    }

    /// Adds the metrics of a proxy that has exited. The proxy ID is dropped, so that all exited proxies of a service
    /// share the same rows.
    pub fn add_ended(&mut self, mut ended: Self) {
        ended.open_inbound.clear();
        for (pair, mut counts) in std::mem::take(&mut ended.pairs) {
            counts.closed = counts.opened;
            self.of(&ServicePair {
                instance: Arc::default(),
                ..pair
            })
            .add(&counts);
        }
        self.add(&ended);
    }

    pub(crate) fn of(&mut self, pair: &ServicePair) -> &mut PairMetrics {
        if self.pairs.len() >= PAIRS_MAX && !self.pairs.contains_key(pair) {
            let rest = ServicePair {
                direction: pair.direction,
                source: Arc::default(),
                destination: Arc::default(),
                instance: Arc::default(),
            };
            return self.pairs.entry(rest).or_default();
        }
        self.pairs.entry(pair.clone()).or_default()
    }
}

impl RequestMetrics {
    /// Returns the total number of requests.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.classes.iter().sum()
    }

    /// Returns the number of requests that received a 5xx status or no response.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.classes[0] + self.classes[5]
    }

    /// Returns the latency at the quantile `share`, interpolated from the histogram buckets. Returns `None` if there
    /// are no requests.
    #[must_use]
    pub fn within(&self, share: f64) -> Option<Duration> {
        weft_proto::traffic::quantile_micros(&self.durations, self.duration_sum, share)
            .map(Duration::from_micros)
    }

    fn add(&mut self, other: &Self) {
        sum(&mut self.classes, &other.classes);
        sum(&mut self.durations, &other.durations);
        self.duration_sum = self.duration_sum.saturating_add(other.duration_sum);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ResetReason;

    fn pair(direction: TrafficDirection, source: &str) -> ServicePair {
        ServicePair {
            direction,
            source: source.into(),
            destination: "db".into(),
            instance: "db-proxy".into(),
        }
    }

    #[test]
    fn closed_connections_are_counted_by_duration_and_reason() {
        let mut telemetry = ProxyMetrics::default();
        let outcome = ConnectionOutcome {
            sent: 3,
            received: 5,
            reset: Some(ResetReason::Idle),
        };
        for direction in [TrafficDirection::Inbound, TrafficDirection::Outbound] {
            telemetry.opened(&pair(direction, "web"));
            telemetry.closed(
                &pair(direction, "web"),
                &outcome,
                Duration::from_millis(150),
            );
        }

        let counts = &telemetry.pairs()[&pair(TrafficDirection::Outbound, "web")];
        assert_eq!(counts.durations, [0, 0, 1, 0, 0, 0, 0, 0]);
        assert_eq!(counts.reasons["proxy.idle"], 1);
        let mut sum = telemetry.clone();
        sum.add(&telemetry);
        assert_eq!(
            sum.pairs()[&pair(TrafficDirection::Inbound, "web")].opened,
            2
        );
    }

    #[test]
    fn latency_quantiles_are_interpolated_from_buckets() {
        let mut telemetry = ProxyMetrics::default();
        let pair = pair(TrafficDirection::Inbound, "web");
        assert_eq!(RequestMetrics::default().within(0.5), None);
        for millis in 1..=100 {
            telemetry.answered(&pair, 200, None, Duration::from_millis(millis), (0, 0));
        }
        telemetry.answered(&pair, 0, None, Duration::from_secs(3_600), (0, 0));
        let requests = telemetry.pairs()[&pair].requests;
        assert_eq!((requests.count(), requests.failures()), (101, 1));
        let within = |share| requests.within(share).unwrap().as_millis();
        assert_eq!(within(0.5), 50);
        assert!((94..=96).contains(&within(0.95)), "{}", within(0.95));
        assert_eq!(within(1.0), 30_000, "nobody knows how much longer");
    }

    #[test]
    fn service_instances_are_counted_separately() {
        let mut telemetry = ProxyMetrics::default();
        let one = pair(TrafficDirection::Inbound, "web");
        let other = ServicePair {
            instance: "db-2-proxy".into(),
            ..one.clone()
        };
        telemetry.opened(&one);
        telemetry.opened(&other);
        telemetry.retried(&other, true);
        let metrics = telemetry.pairs().values().map(|c| (c.opened, c.retries));
        let mut metrics: Vec<_> = metrics.collect();
        metrics.sort_unstable();
        assert_eq!(metrics, [(1, (0, 0)), (1, (1, 0))]);
    }

    #[test]
    fn metrics_delta_includes_paths_and_survives_encoding() {
        let mut telemetry = ProxyMetrics::default();
        let pair = pair(TrafficDirection::Inbound, "web");
        let mut count_request = || {
            let counts = telemetry.answered(&pair, 200, None, Duration::ZERO, (0, 0));
            counts.paths.count("GET", "/a", 200, Duration::ZERO);
            counts.exchanges.stalled_millis += 5;
            counts.clone()
        };
        let before = count_request();
        let now = count_request();
        // The second delta simulates a counter reset after a proxy restart.
        for difference in [now.since(&before), before.since(&now)] {
            assert_eq!(difference, before);
        }
        let pairs = BTreeMap::from([(pair, now)]);
        assert_eq!(decode_pairs(&encode_pairs(pairs.clone())), Some(pairs));
    }

    #[test]
    fn pairs_over_limit_share_overflow_row() {
        let mut telemetry = ProxyMetrics::default();
        for n in 0..PAIRS_MAX + 100 {
            telemetry.opened(&pair(TrafficDirection::Inbound, &format!("web-{n}")));
        }
        assert_eq!(telemetry.pairs().len(), PAIRS_MAX + 1);
        let rest = telemetry.pairs().keys().next().unwrap();
        assert_eq!((&*rest.source, &*rest.instance), ("", ""));
        assert_eq!(
            telemetry.pairs().values().map(|c| c.opened).sum::<u64>(),
            (PAIRS_MAX + 100) as u64
        );
    }
}
