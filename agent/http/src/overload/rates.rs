//! Rate limits for all requests to a server (`limits.request_limits`), for each client address on any agent
//! (`limits.source_limits`), and for requests that a client agent forwards to servers (`limits.rpc_rate`).
//!
//! Requests that an operator needs to handle an overload are exempt. Performs no I/O: the caller passes in the time and
//! sends the error response.
//!
//! See the Consul docs, "limits", `request_limits`, and the generic cell rate algorithm (ITU-T I.371).

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use http::{Method, StatusCode};
use parking_lot::Mutex;
use weft_base::{RateBucket, RequestPace};
use weft_config::runtime::LimitMode;

use crate::request::error::ApiError;

/// Burst size, expressed as seconds' worth of requests at the configured rate. Matches Consul's servers.
const BURST_SECONDS: f64 = 10.0;
/// Maximum number of tracked client addresses. Additional addresses share a single bucket.
const SOURCES_MAX: usize = 16_384;
/// Minimum interval between sweeps for idle client addresses. Each sweep blocks all requests.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Prefix length by which IPv6 addresses are grouped into one source, because a subscriber usually has an entire /64.
const V6_NETWORK_BITS: u32 = 64;

/// Mode and rates of a limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RateLimit {
    /// Whether excess requests are ignored, only counted, or rejected.
    pub mode: LimitMode,
    /// Reads per second, or `None` for no limit.
    pub read: Option<f64>,
    /// Writes per second, or `None` for no limit.
    pub write: Option<f64>,
}

impl Default for RateLimit {
    fn default() -> Self {
        Self {
            mode: LimitMode::Disabled,
            read: None,
            write: None,
        }
    }
}

/// All rate limits. Replaced when the configuration is reloaded.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct HttpRateLimits {
    /// Limit on requests to this server, both direct and forwarded by agents (`limits.request_limits`).
    pub server: RateLimit,
    /// Limit on requests to this agent per client address (`limits.source_limits`).
    pub source: RateLimit,
    /// Rate per second (`limits.rpc_rate`) and burst size (`limits.rpc_max_burst`) for requests that this agent
    /// forwards to servers.
    pub rpc: Option<(f64, u32)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Read,
    Write,
}

/// A rate limit that a request exceeds.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ExceededLimit {
    /// Name of the configuration setting that defines the limit.
    pub(crate) setting: &'static str,
    /// Configured requests per second.
    pub(crate) rate: f64,
    pub(crate) enforced: bool,
    reason: &'static str,
    kind: RequestKind,
}

/// Counts a request in `bucket`, and returns `true` if the request is within the limit. A rate of 0 rejects every request.
fn admit(bucket: &mut RateBucket, now: Duration, rate: f64, burst: f64) -> bool {
    rate > 0.0
        && bucket
            .take(RequestPace::per_second(rate, burst), now)
            .is_ok()
}

#[derive(Clone, Copy, Debug, Default)]
struct RateBuckets {
    read: RateBucket,
    write: RateBucket,
}

impl RateBuckets {
    fn bucket(&mut self, kind: RequestKind) -> &mut RateBucket {
        match kind {
            RequestKind::Read => &mut self.read,
            RequestKind::Write => &mut self.write,
        }
    }

    fn is_idle(&self, now: Duration) -> bool {
        self.read.is_idle(now) && self.write.is_idle(now)
    }
}

impl RateLimit {
    fn of(&self, kind: RequestKind) -> Option<f64> {
        match kind {
            _ if self.mode == LimitMode::Disabled => None,
            RequestKind::Read => self.read,
            RequestKind::Write => self.write,
        }
    }
}

#[derive(Debug, Default)]
struct RateLimiterState {
    limits: HttpRateLimits,
    server: RateBuckets,
    rpc: RateBucket,
    sources: HashMap<IpAddr, RateBuckets>,
    /// Buckets shared by all new client addresses while `sources` is full.
    others: RateBuckets,
    /// Time of the last search for idle sources, on the monotonic clock.
    swept_at: Duration,
}

/// The configured rate limits and their current usage.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    state: Mutex<RateLimiterState>,
    /// Whether any limit is enabled. Allows skipping the lock when rate limiting is off.
    is_enabled: std::sync::atomic::AtomicBool,
}

impl RateLimiter {
    /// Replaces the limits without resetting the current usage.
    pub(crate) fn set(&self, limits: HttpRateLimits) {
        let on = |limit: RateLimit| limit.mode != LimitMode::Disabled;
        let any = on(limits.server) || on(limits.source) || limits.rpc.is_some();
        let mut state = self.state.lock();
        if !on(limits.source) {
            state.sources = HashMap::new();
        }
        state.limits = limits;
        self.is_enabled
            .store(any, std::sync::atomic::Ordering::Release);
    }

    /// Returns `true` if any limit is enabled.
    pub(crate) fn is_on(&self) -> bool {
        self.is_enabled.load(std::sync::atomic::Ordering::Acquire)
    }

    /// Counts a request from a client of this agent. Returns the limit if it is exceeded.
    pub(crate) fn count_from_client(
        &self,
        client: Option<IpAddr>,
        method: &Method,
        path: &str,
        now: Duration,
    ) -> Option<ExceededLimit> {
        // Unix socket clients are not rate limited, because the socket's file mode controls access.
        let client = client.filter(|_| self.is_on() && !is_exempt(path))?;
        let kind = kind(method, path);
        let mut state = self.state.lock();
        let limit = state.limits.source;
        let rate = limit.of(kind)?;
        let bucket = state.source(network(client), now).bucket(kind);
        let admitted = admit(bucket, now, rate, rate * BURST_SECONDS);
        let setting = match kind {
            RequestKind::Read => "limits.source_limits.read_rate",
            RequestKind::Write => "limits.source_limits.write_rate",
        };
        (!admitted).then_some(ExceededLimit {
            setting,
            rate,
            enforced: limit.mode == LimitMode::Enforcing,
            reason: "http.rate.source",
            kind,
        })
    }

    /// Counts a request to this server, from a client or through an agent. Returns the limit if it is exceeded.
    pub(crate) fn count_at_server(
        &self,
        method: &Method,
        path: &str,
        now: Duration,
    ) -> Option<ExceededLimit> {
        if !self.is_on() || is_exempt(path) {
            return None;
        }
        let kind = kind(method, path);
        let mut state = self.state.lock();
        let limit = state.limits.server;
        let rate = limit.of(kind)?;
        let bucket = state.server.bucket(kind);
        let admitted = admit(bucket, now, rate, rate * BURST_SECONDS);
        let setting = match kind {
            RequestKind::Read => "limits.request_limits.read_rate",
            RequestKind::Write => "limits.request_limits.write_rate",
        };
        (!admitted).then_some(ExceededLimit {
            setting,
            rate,
            enforced: limit.mode == LimitMode::Enforcing,
            reason: "http.rate.server",
            kind,
        })
    }

    /// Counts a request that is forwarded to a server. Returns the limit if it is exceeded.
    pub(crate) fn count_forwarded(&self, now: Duration) -> Option<ExceededLimit> {
        if !self.is_on() {
            return None;
        }
        let mut state = self.state.lock();
        let (rate, burst) = state.limits.rpc?;
        let admitted = admit(&mut state.rpc, now, rate, f64::from(burst));
        (!admitted).then_some(ExceededLimit {
            setting: "limits.rpc_rate",
            rate,
            enforced: true,
            reason: "http.rate.rpc",
            kind: RequestKind::Read,
        })
    }
}

impl RateLimiterState {
    fn source(&mut self, client: IpAddr, now: Duration) -> &mut RateBuckets {
        if self.sources.len() >= SOURCES_MAX && !self.sources.contains_key(&client) {
            if now >= self.swept_at + SWEEP_INTERVAL {
                self.swept_at = now;
                self.sources.retain(|_, pair| !pair.is_idle(now));
            }
            if self.sources.len() >= SOURCES_MAX {
                return &mut self.others;
            }
        }
        self.sources.entry(client).or_default()
    }
}

impl ExceededLimit {
    /// Builds the error response, using Consul's message where Consul has one. `is_leader` is true if this server is the
    /// leader, in which case retrying a write on another server would not help.
    pub(crate) fn failure(&self, is_leader: bool) -> ApiError {
        let setting = self.setting;
        let rate = self.rate;
        if self.reason == "http.rate.server" && is_leader && self.kind == RequestKind::Write {
            let text = format!(
                "rate limit exceeded for operation that can only be performed by the leader, try again later ({setting} = {rate})"
            );
            let mut failure = ApiError::too_many(self.reason, text);
            failure.status = StatusCode::SERVICE_UNAVAILABLE;
            return failure;
        }
        let text = match self.reason {
            "http.rate.server" => {
                "rate limit exceeded, try again later or against a different server"
            }
            "http.rate.rpc" => "RPC rate limit exceeded",
            _ => "Your IP is issuing too many requests, please rate limit your calls",
        };
        ApiError::too_many(self.reason, format!("{text} ({setting} = {rate})"))
    }
}

/// Classifies a request as a read or a write for rate limiting. POST requests to `/v1/discovery-chain/` change nothing,
/// so they count as reads.
fn kind(method: &Method, path: &str) -> RequestKind {
    let reads = matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS);
    if reads || path.starts_with("/v1/discovery-chain/") {
        RequestKind::Read
    } else {
        RequestKind::Write
    }
}

/// Returns `true` for paths that are exempt from rate limits, because an operator needs them to diagnose and resolve an
/// overload. Consul also exempts its status and operator endpoints.
fn is_exempt(path: &str) -> bool {
    path.starts_with("/v1/status/")
        || path.starts_with("/v1/operator/")
        || matches!(
            path,
            "/v1/agent/reload" | "/v1/agent/leave" | "/v1/agent/metrics" | "/v1/agent/self"
        )
}

fn network(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(address) => {
            let mask = u128::MAX << (128 - V6_NETWORK_BITS);
            Ipv6Addr::from_bits(address.to_bits() & mask).into()
        }
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KV_PATH: &str = "/v1/kv/a";

    fn enforcing(read: f64, write: f64) -> RateLimit {
        RateLimit {
            mode: LimitMode::Enforcing,
            read: Some(read),
            write: Some(write),
        }
    }

    fn rates(limits: HttpRateLimits) -> RateLimiter {
        let rates = RateLimiter::default();
        rates.set(limits);
        rates
    }

    fn address(text: &str) -> Option<IpAddr> {
        Some(text.parse().unwrap())
    }

    fn count_admitted(count: u32, mut admit: impl FnMut() -> Option<ExceededLimit>) -> u32 {
        (0..count).map(|_| u32::from(admit().is_none())).sum()
    }

    #[test]
    fn limiter_admits_burst_then_configured_rate() {
        let rates = rates(HttpRateLimits {
            server: enforcing(5.0, 1.0),
            ..HttpRateLimits::default()
        });
        let at = Duration::from_secs;
        assert_eq!(
            count_admitted(200, || rates.count_at_server(
                &Method::GET,
                KV_PATH,
                at(100)
            )),
            50
        );
        assert_eq!(
            count_admitted(200, || rates.count_at_server(
                &Method::PUT,
                KV_PATH,
                at(100)
            )),
            10
        );
        assert_eq!(
            count_admitted(200, || rates.count_at_server(
                &Method::GET,
                KV_PATH,
                at(103)
            )),
            15
        );
        assert_eq!(
            count_admitted(200, || rates.count_at_server(
                &Method::PUT,
                KV_PATH,
                at(103)
            )),
            3
        );
        assert_eq!(
            count_admitted(200, || rates.count_at_server(
                &Method::GET,
                KV_PATH,
                at(1_000)
            )),
            50
        );
        let operator = "/v1/operator/raft/transfer-leader";
        assert_eq!(
            count_admitted(200, || rates.count_at_server(
                &Method::PUT,
                operator,
                at(1_000)
            )),
            200
        );
    }

    #[test]
    fn zero_rate_rejects_all_and_unset_rate_admits_all() {
        let closed = rates(HttpRateLimits {
            server: enforcing(0.0, 0.0),
            ..HttpRateLimits::default()
        });
        assert_eq!(
            count_admitted(9, || closed.count_at_server(
                &Method::GET,
                KV_PATH,
                Duration::ZERO
            )),
            0
        );
        let open = rates(HttpRateLimits::default());
        assert_eq!(
            count_admitted(9, || open.count_at_server(
                &Method::GET,
                KV_PATH,
                Duration::ZERO
            )),
            9
        );
        assert_eq!(
            count_admitted(9, || open.count_forwarded(Duration::ZERO)),
            9
        );
    }

    #[test]
    fn each_source_network_has_separate_bucket() {
        let rates = rates(HttpRateLimits {
            source: enforcing(2.0, 2.0),
            ..HttpRateLimits::default()
        });
        let now = Duration::from_secs(9);
        for (client, expected) in [
            ("192.0.2.1", 20),
            ("::ffff:192.0.2.1", 0),
            ("192.0.2.2", 20),
            ("2001:db8::1", 20),
            ("2001:db8::2", 0),
            ("2001:db8:0:1::1", 20),
        ] {
            let admit = || rates.count_from_client(address(client), &Method::GET, KV_PATH, now);
            assert_eq!(count_admitted(99, admit), expected, "{client}");
        }
        assert_eq!(
            count_admitted(99, || rates.count_from_client(
                None,
                &Method::GET,
                KV_PATH,
                now
            )),
            99
        );
    }

    #[test]
    fn excess_sources_share_bucket_until_idle_sources_are_swept() {
        let rates = rates(HttpRateLimits {
            source: enforcing(0.1, 0.1),
            ..HttpRateLimits::default()
        });
        let client = |n: usize| Some(IpAddr::from(u32::try_from(n).unwrap().to_be_bytes()));
        let now = Duration::from_secs(1);
        for n in 0..SOURCES_MAX {
            assert_eq!(
                rates.count_from_client(client(n), &Method::GET, KV_PATH, now),
                None
            );
        }
        let newcomers: u32 = (SOURCES_MAX..SOURCES_MAX + 9)
            .map(|n| {
                u32::from(
                    rates
                        .count_from_client(client(n), &Method::GET, KV_PATH, now)
                        .is_none(),
                )
            })
            .sum();
        assert_eq!(newcomers, 1);
        assert_eq!(rates.state.lock().sources.len(), SOURCES_MAX);
        let later = Duration::from_secs(60);
        assert_eq!(
            rates.count_from_client(client(SOURCES_MAX), &Method::GET, KV_PATH, later),
            None
        );
        assert_eq!(rates.state.lock().sources.len(), 1);
    }

    #[test]
    fn idle_sources_are_swept_at_most_once_per_second() {
        let rates = rates(HttpRateLimits {
            source: enforcing(100.0, 100.0),
            ..HttpRateLimits::default()
        });
        let client = |n: usize| Some(IpAddr::from(u32::try_from(n).unwrap().to_be_bytes()));
        let at = |millis| Duration::from_millis(millis);
        for n in 0..=SOURCES_MAX {
            assert_eq!(
                rates.count_from_client(client(n), &Method::GET, KV_PATH, at(1_000)),
                None
            );
        }
        // All sources are idle again, but the last sweep was less than a second ago.
        rates.count_from_client(client(SOURCES_MAX + 1), &Method::GET, KV_PATH, at(1_500));
        assert_eq!(rates.state.lock().sources.len(), SOURCES_MAX);
        rates.count_from_client(client(SOURCES_MAX + 1), &Method::GET, KV_PATH, at(2_000));
        assert_eq!(rates.state.lock().sources.len(), 1);
    }

    #[test]
    fn rate_limit_error_has_consul_message_and_setting_name() {
        let beyond = |reason, setting, kind| ExceededLimit {
            setting,
            rate: 2.5,
            enforced: true,
            reason,
            kind,
        };
        let write = beyond(
            "http.rate.server",
            "limits.request_limits.write_rate",
            RequestKind::Write,
        );
        for (beyond, is_leader, status, text) in [
            (
                &write,
                false,
                429,
                "rate limit exceeded, try again later or against a different server (limits.request_limits.write_rate = 2.5)",
            ),
            (
                &write,
                true,
                503,
                "rate limit exceeded for operation that can only be performed by the leader, try again later (limits.request_limits.write_rate = 2.5)",
            ),
            (
                &beyond("http.rate.rpc", "limits.rpc_rate", RequestKind::Read),
                false,
                429,
                "RPC rate limit exceeded (limits.rpc_rate = 2.5)",
            ),
        ] {
            let failure = beyond.failure(is_leader);
            assert_eq!((failure.status.as_u16(), &*failure.text), (status, text));
        }
    }
}
