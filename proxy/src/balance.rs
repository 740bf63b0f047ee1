//! Load balancing and outlier detection.
//!
//! Tracks the load and failures of each endpoint, selects endpoints, ejects outliers, and applies slow start to new
//! endpoints. Performs no I/O: the caller passes in the time (`now`) and the random number generator (`rng`).
//!
//! See Mitzenmacher, "The Power of Two Choices", and the Envoy docs on "Slow start mode" and "Outlier detection"
//! (failure counts, increasing ejection times, maximum ejection percentage). Consul's `passive_health_check` configures
//! outlier detection.

mod gateway_hop;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::time::Duration;

use rand::{Rng, RngExt as _};
use weft_base::saturating_millis;

pub use self::gateway_hop::{EndpointKey, GatewayHop};
use crate::rendezvous;

/// Time constant for the exponential decay of latency samples.
const LATENCY_DECAY: Duration = Duration::from_secs(10);
/// Weight of a new measurement in the average latency.
const LATENCY_SAMPLE_WEIGHT: f64 = 0.25;
/// Offset added to both latencies before comparing them. Smaller differences are caused by scheduling noise rather than
/// by the endpoints.
const LATENCY_NOISE_MICROS: f64 = 5_000.0;
/// Latency ratio up to which two endpoints are treated as equally fast.
const LATENCY_TOLERANCE: f64 = 2.0;
/// Latency recorded for a failure. Also the upper bound for a single latency sample.
const LATENCY_FAILED: Duration = Duration::from_secs(1);
/// Minimum number of responses within [`OutlierDetection::interval`] for an endpoint to be included in failure rate
/// outlier detection (Envoy's `success_rate_request_volume`).
const FAILURE_RATE_MIN_RESPONSES: u32 = 100;
/// Minimum number of endpoints with enough responses for failure rate outlier detection to run (Envoy's
/// `success_rate_minimum_hosts`).
const FAILURE_RATE_MIN_ENDPOINTS: usize = 5;
/// Standard deviations above the mean failure rate at which an endpoint is ejected (Envoy's
/// `success_rate_stdev_factor`).
const FAILURE_RATE_STDEV_FACTOR: f64 = 1.9;
/// Minimum fraction of its weight that a new endpoint is given during slow start (Envoy's `min_weight_percent`).
const SLOW_START_FACTOR_MIN: f64 = 0.1;
/// Maximum number of times to resample when the selected endpoint is still warming up. The limit prevents a few warm
/// endpoints from receiving all requests.
const WARM_DRAWS_MAX: u32 = 8;
/// Base ejection time for an endpoint that has never accepted a connection.
const NEVER_REACHED_EJECTION: Duration = Duration::from_secs(1);

/// Load balancing policy. Consul's `LoadBalancer.BalancingPolicy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BalancingPolicy {
    /// Picks two random endpoints and uses the endpoint with the lower load × latency. Idle endpoints with similar
    /// latency receive traffic in proportion to their weights. This is the default.
    #[default]
    LeastLoad,
    /// Weighted round-robin (`round_robin`).
    RoundRobin,
    /// Picks two random endpoints and uses the endpoint with fewer connections (`least_request`).
    LeastConnections,
    /// Weighted random selection (`random`).
    Random,
    /// Selects by request hash (`ring_hash` and `maglev`). Falls back to random selection if the request has no hash
    /// key.
    Hash,
}

/// Outlier detection. Consul's `PassiveHealthCheck`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutlierDetection {
    /// Number of consecutive failures after which an endpoint is ejected. Zero disables this check.
    pub max_failures: u32,
    /// Probability, in percent, that an endpoint is ejected when it reaches `max_failures`.
    pub enforced_percent: u32,
    /// Number of consecutive [`EndpointFailure::Gateway`] failures after which an endpoint is ejected. Zero disables
    /// this check.
    pub max_gateway_failures: u32,
    /// Probability, in percent, that an endpoint is ejected when it reaches `max_gateway_failures`.
    pub enforced_gateway_percent: u32,
    /// Duration of the first ejection. The n-th ejection lasts n times as long.
    pub base_ejection: Duration,
    /// Maximum ejection duration. If `base_ejection` is longer, it is used as the maximum instead.
    pub max_ejection: Duration,
    /// Maximum percentage of endpoints that can be ejected at the same time. At least one endpoint can always be
    /// ejected.
    pub max_percent: u32,
    /// Interval between comparisons of endpoint failure rates. Zero disables the comparison.
    pub interval: Duration,
}

impl Default for OutlierDetection {
    fn default() -> Self {
        Self {
            max_failures: 5,
            enforced_percent: 100,
            max_gateway_failures: 5,
            enforced_gateway_percent: 0,
            base_ejection: Duration::from_secs(30),
            max_ejection: Duration::from_secs(300),
            max_percent: 10,
            interval: Duration::from_secs(10),
        }
    }
}

/// A failure that counts for outlier detection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointFailure {
    /// An application error: any 5xx status other than 502, 503 and 504.
    Application,
    /// Status 502, 503 or 504, or no response at all.
    Gateway,
}

impl EndpointFailure {
    /// Classifies an HTTP status. Returns `None` if the status does not indicate an endpoint failure.
    #[must_use]
    pub const fn of_status(status: u16) -> Option<Self> {
        match status {
            502..=504 => Some(Self::Gateway),
            500.. => Some(Self::Application),
            _ => None,
        }
    }
}

/// An instance of a service.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// Address of the instance's proxy, or of the instance itself if it has no proxy.
    pub address: SocketAddr,
    /// Relative weight, usually 1. Endpoints with weight 0 are never selected.
    pub weight: u32,
    /// Id of the proxy registration, if the endpoint is on this node.
    pub local_proxy_id: Option<Arc<str>>,
    /// Load and failure statistics, preserved across configuration changes.
    pub state: Arc<EndpointState>,
    /// The mesh gateway that listens on `address`, or `None` if the instance is reached directly.
    pub behind: Option<GatewayHop>,
    /// True if connections to this endpoint do not use TLS.
    pub is_plaintext: bool,
}

impl Endpoint {
    /// Returns a sort key that orders endpoints the same way as endpoint plans.
    pub(crate) fn sort_key(&self) -> (Option<&str>, &SocketAddr) {
        (
            self.behind.as_ref().map(|hop| &*hop.instance),
            &self.address,
        )
    }

    /// Returns this endpoint's distance from the hash `number`. The endpoint with the smallest distance is selected
    /// (weighted rendezvous hashing).
    fn distance(&self, number: u64) -> f64 {
        if let Some(hop) = &self.behind {
            // The instance label is a 16-digit hexadecimal number.
            let id = u64::from_str_radix(&hop.instance, 16).unwrap_or_default();
            return rendezvous::distance(number, id, self.weight);
        }
        let input = match self.address {
            SocketAddr::V4(address) => u64::from(address.ip().to_bits()),
            SocketAddr::V6(address) => {
                let bits = address.ip().to_bits();
                (bits >> 64) as u64 ^ bits as u64
            }
        };
        let id = input << 16 ^ u64::from(self.address.port());
        rendezvous::distance(number, id, self.weight)
    }
}

/// Load and failures of one endpoint, shared by all shards.
#[derive(Debug, Default)]
pub struct EndpointState {
    active: AtomicU32,
    /// Average latency in microseconds, stored as the bits of an `f64`. Zero if there are no samples yet.
    latency: AtomicU64,
    measured_millis: AtomicU64,
    /// Whether a connection has ever succeeded.
    known: AtomicBool,
    failures: AtomicU32,
    gateway_failures: AtomicU32,
    /// Time at which a balancer with slow start first saw the endpoint, in milliseconds on the caller's clock. Zero if
    /// not seen yet.
    seen_millis: AtomicU64,
    /// End of the current ejection, in milliseconds of the caller's clock.
    out_until_millis: AtomicU64,
    /// Number of past ejections. Decreases by one for each `base_ejection` period since the last ejection ended.
    ejections: AtomicU32,
    /// Total and failed request counts since failure rates were last compared.
    requests: AtomicU32,
    failed_requests: AtomicU32,
}

impl EndpointState {
    /// Counts a connection as active until the guard is dropped.
    #[must_use]
    pub fn begin(self: &Arc<Self>) -> ActiveConnection {
        self.active.fetch_add(1, Relaxed);
        ActiveConnection(self.clone())
    }

    /// Returns the number of active connections.
    #[must_use]
    pub fn active(&self) -> u32 {
        self.active.load(Relaxed)
    }

    /// Returns `true` if the endpoint is currently ejected.
    #[must_use]
    pub fn is_ejected(&self, now: Duration) -> bool {
        self.out_until_millis.load(Relaxed) > saturating_millis(now)
    }

    /// Records a successful response, which resets the consecutive failure counts.
    pub fn record_success(&self) {
        self.reset_failures();
    }

    /// Ends the current ejection and resets the ejection count.
    pub fn readmit(&self) {
        self.ejections.store(0, Relaxed);
        self.out_until_millis.store(0, Relaxed);
    }

    fn reset_failures(&self) {
        self.failures.store(0, Relaxed);
        self.gateway_failures.store(0, Relaxed);
    }

    fn is_known(&self) -> bool {
        self.known.load(Relaxed)
    }

    /// Records a successful connection attempt and its latency.
    pub fn record_connection(&self, took: Duration, now: Duration) {
        self.known.store(true, Relaxed);
        self.reset_failures();
        self.record_latency(took, now);
    }

    /// Records a latency sample: the time to connect, or the time to the start of a response.
    pub fn record_latency(&self, took: Duration, now: Duration) {
        let took = took.min(LATENCY_FAILED).as_secs_f64() * 1e6;
        let old = self.latency_micros(now);
        let new = old + (took - old) * LATENCY_SAMPLE_WEIGHT;
        self.latency.store(new.to_bits(), Relaxed);
        self.measured_millis.store(saturating_millis(now), Relaxed);
    }

    /// Returns the average latency. The value decays while there are no new samples, so that a previously slow endpoint
    /// is eventually tried again.
    fn latency_micros(&self, now: Duration) -> f64 {
        let latency = f64::from_bits(self.latency.load(Relaxed));
        match saturating_millis(now).saturating_sub(self.measured_millis.load(Relaxed)) {
            0 => latency,
            age => latency * (-(age as f64) / LATENCY_DECAY.as_millis() as f64).exp(),
        }
    }

    /// Returns the ratio of this endpoint's latency to the latency of `other`, adjusted for `LATENCY_TOLERANCE`.
    /// Returns 1 if the ratio is within the tolerance.
    fn slowness(&self, other: &Self, now: Duration) -> f64 {
        let [own, other] =
            [self, other].map(|state| state.latency_micros(now) + LATENCY_NOISE_MICROS);
        let ratio = own / other;
        ratio / ratio.clamp(1.0 / LATENCY_TOLERANCE, LATENCY_TOLERANCE)
    }
}

/// Guard that counts a connection towards its endpoint's load until dropped.
#[derive(Debug)]
pub struct ActiveConnection(Arc<EndpointState>);

impl Drop for ActiveConnection {
    fn drop(&mut self) {
        self.0.active.fetch_sub(1, Relaxed);
    }
}

/// Chooses among the endpoints of one target.
#[derive(Clone, Debug)]
pub struct EndpointBalancer {
    endpoints: Vec<Endpoint>,
    /// Indexes into `endpoints`, sorted by [`Endpoint::sort_key`].
    sorted: Vec<usize>,
    /// Cumulative weights.
    weights: Vec<u64>,
    policy: BalancingPolicy,
    outlier: OutlierDetection,
    /// Time at which failure rates were last compared, in milliseconds on the caller's clock.
    compared_millis: Arc<AtomicU64>,
    /// Duration over which a new endpoint ramps up to its full weight. Zero disables slow start.
    slow_start: Duration,
    /// Time at which the oldest endpoint was first seen, in milliseconds on the caller's clock. Zero if not computed
    /// yet.
    oldest_millis: Arc<AtomicU64>,
}

/// Round-robin position. Each shard has a separate cursor.
#[derive(Debug, Default)]
pub struct RoundRobinCursor(u64);

impl EndpointBalancer {
    /// Creates a balancer over `endpoints`. Endpoints with weight 0 are ignored.
    #[must_use]
    pub fn new(
        endpoints: Vec<Endpoint>,
        policy: BalancingPolicy,
        outlier: OutlierDetection,
    ) -> Self {
        let endpoints: Vec<Endpoint> = endpoints.into_iter().filter(|e| e.weight > 0).collect();
        let mut sum = 0;
        let weights = endpoints.iter().map(|endpoint| {
            sum += u64::from(endpoint.weight);
            sum
        });
        let mut sorted: Vec<_> = (0..endpoints.len()).collect();
        sorted.sort_unstable_by_key(|at| endpoints[*at].sort_key());
        Self {
            sorted,
            weights: weights.collect(),
            endpoints,
            policy,
            outlier,
            compared_millis: Arc::default(),
            slow_start: Duration::ZERO,
            oldest_millis: Arc::default(),
        }
    }

    /// Ramps up traffic to new endpoints over `window`, so that they can warm up. Has no effect with
    /// [`BalancingPolicy::Hash`].
    #[must_use]
    pub fn with_slow_start(mut self, window: Duration) -> Self {
        self.slow_start = window;
        self
    }

    #[must_use]
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    pub(crate) fn find(&self, key: &EndpointKey) -> Option<&Endpoint> {
        let key = (key.instance.as_deref(), &key.address);
        let found = self
            .sorted
            .binary_search_by_key(&key, |at| self.endpoints[*at].sort_key());
        found.ok().map(|found| &self.endpoints[self.sorted[found]])
    }

    pub(crate) const fn policy(&self) -> BalancingPolicy {
        self.policy
    }

    /// Returns `true` if at least one endpoint is available, i.e. not ejected.
    #[must_use]
    pub fn has_any(&self, now: Duration) -> bool {
        self.endpoints.iter().any(|e| !e.is_out(now))
    }

    /// Selects an endpoint that is neither ejected nor in `tried`. Returns `None` if there is no such endpoint.
    /// `hashed` is the key for [`BalancingPolicy::Hash`].
    pub fn pick(
        &self,
        cursor: &mut RoundRobinCursor,
        tried: &[EndpointKey],
        now: Duration,
        hashed: Option<u64>,
        rng: &mut impl Rng,
    ) -> Option<&Endpoint> {
        let other = |e: &Endpoint| !e.is_instance_in(tried);
        let found = self.pick_matching(other, cursor, now, hashed, rng);
        if found.is_some() || tried.iter().all(|key| key.instance.is_none()) {
            return found;
        }
        // Every instance has been tried, so fall back to reaching an instance through a different gateway.
        self.pick_matching(|e| !e.is_in(tried), cursor, now, hashed, rng)
    }

    /// Selects an endpoint that is not ejected and satisfies `is_wanted`.
    pub(crate) fn pick_matching(
        &self,
        is_wanted: impl Fn(&Endpoint) -> bool,
        cursor: &mut RoundRobinCursor,
        now: Duration,
        hashed: Option<u64>,
        rng: &mut impl Rng,
    ) -> Option<&Endpoint> {
        let fits = |e: &Endpoint| !e.is_out(now) && is_wanted(e);
        if let (BalancingPolicy::Hash, Some(number)) = (self.policy, hashed) {
            let fit = self.endpoints.iter().filter(|e| fits(e));
            return fit.min_by(|a, b| a.distance(number).total_cmp(&b.distance(number)));
        }
        let first = self.draw(now, rng, |rng| match self.policy {
            BalancingPolicy::RoundRobin => self.next(cursor),
            _ => self.weighted(rng),
        })?;
        let one = self.from(first, fits)?;
        if matches!(
            self.policy,
            BalancingPolicy::RoundRobin | BalancingPolicy::Random | BalancingPolicy::Hash
        ) {
            return self.endpoints.get(one);
        }
        let second = self.draw(now, rng, |rng| self.weighted(rng))?;
        let other = self.from(second, |e| {
            fits(e) && !Arc::ptr_eq(&e.state, &self.endpoints[one].state)
        });
        let one = &self.endpoints[one];
        let Some(other) = other.map(|at| &self.endpoints[at]) else {
            return Some(one);
        };
        let slowness = match self.policy {
            BalancingPolicy::LeastLoad => one.state.slowness(&other.state, now),
            _ => 1.0,
        };
        let load = |e: &Endpoint| f64::from(e.state.active() + 1) / f64::from(e.weight);
        let prefers_other = if one.state.active() == 0 && other.state.active() == 0 {
            // Without concurrent requests, a strict comparison would always pick the same endpoint. Prefer the first
            // sample instead, which is distributed by weight.
            slowness > 1.0 && rng.random_range(0.0..slowness) > 1.0
        } else {
            load(other) < load(one) * slowness
        };
        Some(if prefers_other { other } else { one })
    }

    /// Returns the untried endpoint with the earliest ejection expiry. Used when all endpoints are ejected, because
    /// trying an ejected endpoint is no worse than failing immediately.
    #[must_use]
    pub fn last_resort(&self, tried: &[EndpointKey]) -> Option<&Endpoint> {
        let untried = self.endpoints.iter();
        let untried = untried.filter(|e| !e.is_in(tried));
        untried.min_by_key(|e| e.state.out_until_millis.load(Relaxed))
    }

    /// Records a failed connection or request. Returns `true` if this failure caused the endpoint to be ejected.
    pub fn record_failure(
        &self,
        endpoint: &Endpoint,
        failure: EndpointFailure,
        now: Duration,
        rng: &mut impl Rng,
    ) -> bool {
        let state = &endpoint.state;
        let outlier = &self.outlier;
        let hop = endpoint.behind.as_ref();
        if hop.is_some_and(|hop| hop.gateway.is_ejected(now)) {
            // The gateway has failed, not the instance.
            return false;
        }
        state.record_latency(LATENCY_FAILED, now);
        state.failures.fetch_add(1, Relaxed);
        match failure {
            EndpointFailure::Gateway => state.gateway_failures.fetch_add(1, Relaxed),
            EndpointFailure::Application => state.gateway_failures.swap(0, Relaxed),
        };
        let mut is_due = |failures: &AtomicU32, limit: u32, percent: u32| {
            if limit == 0 || percent == 0 || failures.load(Relaxed) < limit {
                return false;
            }
            let is_enforced = percent >= 100 || rng.random_range(0..100) < percent;
            if !is_enforced {
                // The ejection was not enforced, so reset the count and wait for another `limit` failures.
                failures.store(0, Relaxed);
            }
            is_enforced
        };
        let is_out = is_due(
            &state.failures,
            outlier.max_failures,
            outlier.enforced_percent,
        ) || is_due(
            &state.gateway_failures,
            outlier.max_gateway_failures,
            outlier.enforced_gateway_percent,
        );
        is_out && self.eject(endpoint, now)
    }

    /// Records the outcome of a request. `failure` is `None` on success.
    ///
    /// Returns `true` if this call ejected any endpoint, either `endpoint` itself or an endpoint with an outlying
    /// failure rate.
    pub fn record_response(
        &self,
        endpoint: &Endpoint,
        failure: Option<EndpointFailure>,
        now: Duration,
        rng: &mut impl Rng,
    ) -> bool {
        let state = &endpoint.state;
        state.requests.fetch_add(1, Relaxed);
        let has_ejected_outlier = self.compare(now);
        let Some(failure) = failure else {
            state.record_success();
            return has_ejected_outlier;
        };
        state.failed_requests.fetch_add(1, Relaxed);
        self.record_failure(endpoint, failure, now, rng) || has_ejected_outlier
    }

    /// Compares the endpoints' failure rates if the interval has passed.
    fn compare(&self, now: Duration) -> bool {
        let last = self.compared_millis.load(Relaxed);
        let interval = self.outlier.interval;
        let is_time =
            !interval.is_zero() && saturating_millis(now) >= last + saturating_millis(interval);
        let is_ours = is_time
            && self
                .compared_millis
                .compare_exchange(last, saturating_millis(now), Relaxed, Relaxed)
                .is_ok();
        if !is_ours {
            return false;
        }
        let rates = self.endpoints.iter().filter_map(|endpoint| {
            let requests = endpoint.state.requests.swap(0, Relaxed);
            let failed = endpoint.state.failed_requests.swap(0, Relaxed);
            let rate = f64::from(failed) / f64::from(requests.max(1));
            (requests >= FAILURE_RATE_MIN_RESPONSES).then_some((endpoint, rate))
        });
        let rates: Vec<_> = rates.collect();
        // The first comparison covers an interval of unknown length.
        if rates.len() < FAILURE_RATE_MIN_ENDPOINTS || last == 0 {
            return false;
        }
        let mean = |values: &mut dyn Iterator<Item = f64>| values.sum::<f64>() / rates.len() as f64;
        let usual = mean(&mut rates.iter().map(|(_, rate)| *rate));
        let spread = mean(&mut rates.iter().map(|(_, rate)| (rate - usual).powi(2))).sqrt();
        let worst = usual + FAILURE_RATE_STDEV_FACTOR * spread;
        let bad = rates.iter().filter(|(_, rate)| *rate > worst);
        bad.fold(false, |any, (endpoint, _)| self.eject(endpoint, now) || any)
    }

    /// Ejects an endpoint. Returns `false` if the endpoint is already ejected or the ejection limit has been reached.
    fn eject(&self, endpoint: &Endpoint, now: Duration) -> bool {
        let state = &endpoint.state;
        if state.is_ejected(now) {
            return false;
        }
        let out = self.endpoints.iter().filter(|e| e.state.is_ejected(now));
        let out = out.count() as u64;
        let all = self.endpoints.len() as u64;
        let most = (all * u64::from(self.outlier.max_percent) / 100).max(1);
        if out >= most {
            return false;
        }
        // The longer the endpoint has been healthy since its last ejection, the shorter the next ejection.
        let ended = state.out_until_millis.load(Relaxed);
        let healthy_millis = saturating_millis(now).saturating_sub(ended);
        // Eject an endpoint that has never been reached only briefly. It may be starting up, because services are
        // registered before their proxies listen.
        let base = if state.is_known() {
            self.outlier.base_ejection
        } else {
            self.outlier.base_ejection.min(NEVER_REACHED_EJECTION)
        };
        let base = base.max(Duration::from_millis(1));
        let forgiven =
            u32::try_from(healthy_millis / saturating_millis(base).max(1)).unwrap_or(u32::MAX);
        let times = state.ejections.load(Relaxed).saturating_sub(forgiven) + 1;
        state.ejections.store(times, Relaxed);
        let longest = self.outlier.max_ejection.max(base);
        let pause = base.saturating_mul(times).min(longest);
        state
            .out_until_millis
            .store(saturating_millis(now + pause), Relaxed);
        state.reset_failures();
        true
    }

    /// Samples an endpoint index with `draw`. If the endpoint is still warming up, resamples with a probability that
    /// decreases as the endpoint ages.
    fn draw<R: Rng>(
        &self,
        now: Duration,
        rng: &mut R,
        mut draw: impl FnMut(&mut R) -> Option<usize>,
    ) -> Option<usize> {
        let mut at = draw(rng)?;
        if self.slow_start.is_zero() {
            return Some(at);
        }
        let oldest = self.slow_start_factor(self.first_seen(now), now);
        for _ in 0..WARM_DRAWS_MAX {
            let seen = self.endpoints[at].state.seen_millis.load(Relaxed);
            if rng.random_range(0.0..oldest) < self.slow_start_factor(seen, now) {
                break;
            }
            at = draw(rng)?;
        }
        Some(at)
    }

    /// Returns the time at which the oldest endpoint was first seen. The first call records `now` as the first-seen
    /// time of all new endpoints.
    fn first_seen(&self, now: Duration) -> u64 {
        let known = self.oldest_millis.load(Acquire);
        if known != 0 {
            return known;
        }
        let now = saturating_millis(now).max(1);
        let seen = self.endpoints.iter().map(|endpoint| {
            let seen = &endpoint.state.seen_millis;
            match seen.compare_exchange(0, now, Relaxed, Relaxed) {
                Ok(_) => now,
                Err(before) => before,
            }
        });
        let oldest = seen.min().unwrap_or(now);
        // `Release` publishes the `seen_millis` stores above, because a shard that reads this value skips them.
        self.oldest_millis.store(oldest, Release);
        oldest
    }

    /// Returns the slow start weight factor for an endpoint first seen at `seen_millis`.
    fn slow_start_factor(&self, seen_millis: u64, now: Duration) -> f64 {
        let age = saturating_millis(now).saturating_sub(seen_millis) as f64;
        (age / self.slow_start.as_millis().max(1) as f64).clamp(SLOW_START_FACTOR_MIN, 1.0)
    }

    /// Returns the index of the first endpoint that satisfies `fits`, starting at `at` and wrapping around.
    fn from(&self, at: usize, fits: impl Fn(&Endpoint) -> bool) -> Option<usize> {
        let count = self.endpoints.len();
        (0..count)
            .map(|step| (at + step) % count)
            .find(|at| fits(&self.endpoints[*at]))
    }

    fn weighted(&self, rng: &mut impl Rng) -> Option<usize> {
        let sum = *self.weights.last()?;
        Some(self.at(rng.random_range(0..sum)))
    }

    /// Returns the next round-robin index. The cursor advances by the golden ratio of the total weight, so that picks
    /// of a high-weight endpoint are spread evenly.
    fn next(&self, cursor: &mut RoundRobinCursor) -> Option<usize> {
        let sum = *self.weights.last()?;
        let turn = cursor.0;
        cursor.0 = (turn + stride(sum)) % sum;
        Some(self.at(turn % sum))
    }

    fn at(&self, position: u64) -> usize {
        self.weights.partition_point(|sum| *sum <= position)
    }
}

/// Returns a step close to `sum` × 0.618 that is coprime with `sum`, so that every position is visited exactly once per
/// round.
fn stride(sum: u64) -> u64 {
    let near = (sum as f64 * 0.618_033_988_75) as u64;
    (near.max(1)..=sum)
        .find(|step| gcd(*step, sum) == 1)
        .unwrap_or(1)
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests;
