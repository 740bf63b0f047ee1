//! Retry conditions, retry backoff, and the retry budget.
//!
//! Evaluates the retry conditions from config entries and performs no I/O. Requests that never reached an application
//! are not handled here: `shard::http::outbound_request` sends them to another endpoint regardless of the conditions.
//!
//! See `RetryOn` in the Consul docs, "Service router", and `x-envoy-retry-on` in the Envoy docs, "Router".

use std::time::Duration;

use rand::{Rng, RngExt as _};

use crate::control;

/// Maximum delay before the first retry.
const BACKOFF_BASE: Duration = Duration::from_millis(25);
/// Maximum delay before any retry.
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// Maximum percentage of in-flight requests to a service that may be retries.
const BUDGET_PERCENT: u32 = 20;
/// Number of concurrent retries that is always allowed, regardless of the number of in-flight requests.
const BUDGET_MIN: u32 = 3;

/// A condition that triggers a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RetryCondition {
    /// Retries on any 5xx status, or if there is no response (`5xx`).
    ServerError,
    /// Retries on status 502, 503 or 504 (`gateway-error`).
    GatewayError,
    /// Retries if the connection is lost before a response arrives (`reset`).
    Reset,
    /// Retries if no connection can be established (`connect-failure`).
    ConnectFailure,
    /// Retries if the HTTP/2 stream is refused before being processed (`refused-stream`).
    RefusedStream,
    /// Retries on status 409 (`retriable-4xx`).
    Conflict,
    /// Retries on status 429 from a proxy (`envoy-ratelimited`).
    RateLimited,
    /// Retries on a gRPC status code, such as `cancelled` (1).
    Grpc(u8),
}

/// Names of the conditions in config entries.
const CONDITION_NAMES: [(&str, RetryCondition); 12] = [
    ("5xx", RetryCondition::ServerError),
    ("gateway-error", RetryCondition::GatewayError),
    ("reset", RetryCondition::Reset),
    ("connect-failure", RetryCondition::ConnectFailure),
    ("refused-stream", RetryCondition::RefusedStream),
    ("retriable-4xx", RetryCondition::Conflict),
    ("envoy-ratelimited", RetryCondition::RateLimited),
    ("cancelled", RetryCondition::Grpc(1)),
    ("deadline-exceeded", RetryCondition::Grpc(4)),
    ("resource-exhausted", RetryCondition::Grpc(8)),
    ("internal", RetryCondition::Grpc(13)),
    ("unavailable", RetryCondition::Grpc(14)),
];

impl RetryCondition {
    /// Parses a condition name. Returns `None` if the name is unknown.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        let word = word.trim();
        let found = CONDITION_NAMES.iter().find(|(known, _)| *known == word);
        found.map(|(_, condition)| *condition)
    }

    /// Returns the name of the condition as used in config entries.
    #[must_use]
    pub fn word(self) -> &'static str {
        let found = CONDITION_NAMES.iter().find(|(_, known)| *known == self);
        found.map_or("", |(word, _)| word)
    }
}

/// Retry settings of a route.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteRetryPolicy {
    /// Maximum number of retries. Zero disables retries.
    pub most: u32,
    /// Retry conditions. A request is retried if any condition matches.
    pub on: Vec<RetryCondition>,
    /// Additional HTTP status codes that trigger a retry.
    pub statuses: Vec<u16>,
}

/// Outcome of a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptFailure {
    /// No connection could be established.
    Connect,
    /// The connection was lost before a response.
    Reset,
    /// A response from the application or its proxy. Contains the HTTP status and the gRPC status from the response
    /// head, if any.
    Status(u16, Option<u8>),
    /// The application did not begin to respond within its timeout.
    NoResponse,
    /// The upstream proxy rejected the request because of a rate limit.
    RateLimited,
    /// The overall request timeout has expired, so the request cannot be retried.
    Late,
    /// The request is malformed, or the downstream connection was lost.
    BadRequest,
}

impl AttemptFailure {
    /// Returns the HTTP status sent to the client if the request is not retried.
    #[must_use]
    pub const fn status(self) -> u16 {
        match self {
            Self::Connect => 503,
            Self::Reset => 502,
            Self::Status(status, _) => status,
            Self::RateLimited => 429,
            Self::NoResponse | Self::Late => 504,
            Self::BadRequest => 400,
        }
    }
}

impl RouteRetryPolicy {
    /// Returns `true` if the policy allows a retry after `failure`.
    #[must_use]
    pub fn permits(&self, failure: AttemptFailure) -> bool {
        if self.most == 0 {
            return false;
        }
        let is_on = |condition| self.on.contains(&condition);
        // As in Envoy, if there is no response, match against the status that the proxy would send to the client.
        let status = failure.status();
        let by_status = self.statuses.contains(&status)
            || is_on(RetryCondition::ServerError) && status >= 500
            || is_on(RetryCondition::GatewayError) && matches!(status, 502..=504)
            || is_on(RetryCondition::Conflict) && status == 409;
        match failure {
            AttemptFailure::Late | AttemptFailure::BadRequest => false,
            // A connect failure also matches `refused-stream`, because the application has not received the request.
            // [`AttemptFailure::Reset`] gives no such guarantee.
            AttemptFailure::Connect => {
                by_status
                    || is_on(RetryCondition::ConnectFailure)
                    || is_on(RetryCondition::RefusedStream)
            }
            AttemptFailure::Reset => by_status || is_on(RetryCondition::Reset),
            AttemptFailure::NoResponse => by_status,
            AttemptFailure::RateLimited => by_status || is_on(RetryCondition::RateLimited),
            AttemptFailure::Status(_, grpc) => {
                by_status || grpc.is_some_and(|code| is_on(RetryCondition::Grpc(code)))
            }
        }
    }

    /// Returns the backoff before retry `number` (starting at 1). The delay is jittered so that clients do not retry in
    /// lockstep.
    #[must_use]
    pub fn pause(number: u32, rng: &mut impl Rng) -> Duration {
        let most = BACKOFF_BASE.saturating_mul((1_u32 << number.min(8)) - 1);
        most.min(BACKOFF_MAX).mul_f64(rng.random_range(0.0..1.0))
    }

    /// Returns the maximum number of concurrent retries when `open` requests are in flight.
    #[must_use]
    pub fn budget(open: u32) -> u32 {
        (open / (100 / BUDGET_PERCENT)).max(BUDGET_MIN)
    }
}

impl RouteRetryPolicy {
    /// Reads the retry policy from a route message. Unknown conditions from newer versions are ignored.
    pub(crate) fn from_message(route: &control::RouteMessage) -> Self {
        Self {
            most: route.retries,
            on: route
                .retry_on
                .iter()
                .filter_map(|name| RetryCondition::parse(name))
                .collect(),
            statuses: route
                .retry_statuses
                .iter()
                .filter_map(|status| u16::try_from(*status).ok())
                .collect(),
        }
    }

    /// Writes the retry policy into a route message.
    pub(crate) fn add_to(&self, route: control::RouteMessage) -> control::RouteMessage {
        control::RouteMessage {
            retries: self.most,
            retry_on: self
                .on
                .iter()
                .map(|condition| condition.word().to_owned())
                .collect(),
            retry_statuses: self.statuses.iter().copied().map(u32::from).collect(),
            ..route
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::SmallRng;

    use super::*;

    #[test]
    fn retry_conditions_match_envoy_behavior() {
        use AttemptFailure::{Connect, NoResponse, RateLimited, Reset, Status};
        let cases: &[(&str, &[AttemptFailure], &[AttemptFailure])] = &[
            (
                "5xx",
                &[
                    Connect,
                    Reset,
                    NoResponse,
                    Status(500, None),
                    Status(503, None),
                ],
                &[Status(404, None)],
            ),
            (
                // A missing response counts as status 502 or 503.
                "gateway-error",
                &[Status(502, None), Status(504, None), Reset, Connect],
                &[Status(500, None)],
            ),
            ("connect-failure", &[Connect], &[Reset, Status(503, None)]),
            ("reset", &[Reset], &[Connect]),
            ("refused-stream", &[Connect], &[Reset]),
            ("retriable-4xx", &[Status(409, None)], &[Status(404, None)]),
            ("envoy-ratelimited", &[RateLimited], &[Status(503, None)]),
            (
                "unavailable",
                &[Status(200, Some(14))],
                &[Status(200, Some(0)), Status(200, None)],
            ),
        ];
        for (word, covered, others) in cases {
            let condition = RetryCondition::parse(word).unwrap();
            assert_eq!(condition.word(), *word);
            let retries = |most| RouteRetryPolicy {
                most,
                on: vec![condition],
                statuses: vec![418],
            };
            for failure in covered.iter().chain([&Status(418, None)]) {
                assert!(retries(1).permits(*failure), "{word} {failure:?}");
                assert!(!retries(0).permits(*failure));
            }
            for failure in *others {
                assert!(!retries(1).permits(*failure), "{word} {failure:?}");
            }
            assert!(!retries(1).permits(AttemptFailure::Late));
        }
        assert_eq!(RetryCondition::parse("sometimes"), None);
    }

    #[test]
    fn retry_backoff_grows_up_to_maximum() {
        let mut rng = SmallRng::seed_from_u64(1);
        for (number, most) in [(1, 25), (2, 75), (3, 175), (4, 250), (40, 250)] {
            for _ in 0..100 {
                assert!(RouteRetryPolicy::pause(number, &mut rng) < Duration::from_millis(most));
            }
        }
        assert_eq!(
            [0, 10, 15, 100].map(RouteRetryPolicy::budget),
            [3, 3, 3, 20]
        );
    }
}
