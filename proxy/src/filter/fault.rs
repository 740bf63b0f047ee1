//! Fault injection: delays or aborts a fraction of a route's requests to test how callers handle failures.
//!
//! This module only selects the affected requests and checks whether the fault has expired.
//! `shard::http::request_retries` performs the delay or sends the error response.
//!
//! See the Istio docs, "HTTPFaultInjection", and the Envoy docs, "Fault injection".

use std::io;
use std::time::Duration;

use rand::{Rng, RngExt as _};
use weft_catalog::config_entry::routing::{FAULT_AHEAD_MAX, HttpMatch};
use weft_catalog::request_conditions::{RequestAttributes, RouteMatcher};
use weft_proto::ids::UnixMillis;

use crate::control::{self, condition, nanos};

/// Reason ID for a request that was delayed by fault injection.
pub const FAULT_DELAY: &str = "fault.delay";
/// Reason ID for a request that was aborted by fault injection.
pub const FAULT_ABORT: &str = "fault.abort";
/// 100 %, in hundredths of a percent.
const ALL: u32 = 10_000;

/// Fault injection settings of a route, as sent by the control plane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteFaultPlan {
    /// Time at which fault injection expires.
    pub until: UnixMillis,
    /// Condition that requests must match, in addition to the route's condition.
    pub test: HttpMatch,
    pub delay: Option<DelayFault>,
    pub abort: Option<AbortFault>,
}

/// Delays requests before they are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayFault {
    pub time: Duration,
    /// Fraction of requests to delay, in hundredths of a percent.
    pub share: u32,
}

/// Responds to requests with an error instead of forwarding them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortFault {
    /// HTTP status.
    pub status: u16,
    /// Status for gRPC requests. If `None`, the gRPC status is derived from `status`.
    pub grpc_status: Option<u8>,
    /// Fraction of requests to abort, in hundredths of a percent.
    pub share: u32,
}

/// Fault injection settings of a route, with a compiled request matcher.
#[derive(Debug)]
pub struct FaultInjector {
    plan: RouteFaultPlan,
    test: RouteMatcher,
}

/// The faults to inject into a single request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InjectedFault {
    /// Delay before forwarding the request, or zero for no delay.
    pub delay: Duration,
    /// Error to respond with. If `None`, the request is forwarded.
    pub abort: Option<AbortFault>,
}

impl FaultInjector {
    /// Creates an injector from `plan` and compiles its request matcher.
    #[must_use]
    pub fn new(plan: &RouteFaultPlan) -> Self {
        Self {
            test: RouteMatcher::new(&plan.test),
            plan: plan.clone(),
        }
    }

    /// Randomly selects the faults to inject into `request` at time `now`. Delay and abort are sampled independently.
    pub fn draw(
        &self,
        request: &RequestAttributes<'_>,
        now: UnixMillis,
        rng: &mut impl Rng,
    ) -> InjectedFault {
        if !self.is_active(now) || !self.test.matches(request) {
            return InjectedFault::default();
        }
        let mut hits = |share: u32| rng.random_range(0..ALL) < share;
        let delay = self.plan.delay.filter(|delay| hits(delay.share));
        InjectedFault {
            delay: delay.map_or(Duration::ZERO, |delay| delay.time),
            abort: self.plan.abort.filter(|abort| hits(abort.share)),
        }
    }

    /// Returns `true` if the fault has not expired and expires at most `FAULT_AHEAD_MAX` from now. Writes with a later
    /// expiry are rejected, so the second check only disables entries that bypassed validation.
    fn is_active(&self, now: UnixMillis) -> bool {
        let left = self.plan.until.get().checked_sub(now.get());
        left.is_some_and(|left| left > 0 && Duration::from_millis(left) <= FAULT_AHEAD_MAX)
    }
}

impl From<&RouteFaultPlan> for control::RouteFaultMessage {
    fn from(plan: &RouteFaultPlan) -> Self {
        let delay = plan.delay;
        let abort = plan.abort;
        Self {
            until_millis: plan.until.get(),
            condition_json: plan.test.json(),
            delay_nanos: delay.map_or(0, |delay| nanos(delay.time)),
            delay_share: delay.map_or(0, |delay| delay.share),
            abort_status: abort.map_or(0, |abort| u32::from(abort.status)),
            abort_grpc_status: abort.and_then(|abort| abort.grpc_status.map(u32::from)),
            abort_share: abort.map_or(0, |abort| abort.share),
        }
    }
}

impl TryFrom<control::RouteFaultMessage> for RouteFaultPlan {
    type Error = io::Error;

    fn try_from(message: control::RouteFaultMessage) -> io::Result<Self> {
        Ok(Self {
            until: UnixMillis(message.until_millis),
            test: condition(&message.condition_json)?,
            delay: (message.delay_share > 0).then(|| DelayFault {
                time: Duration::from_nanos(message.delay_nanos),
                share: message.delay_share,
            }),
            abort: (message.abort_share > 0).then(|| AbortFault {
                status: u16::try_from(message.abort_status).unwrap_or(500),
                grpc_status: message
                    .abort_grpc_status
                    .and_then(|code| code.try_into().ok()),
                share: message.abort_share,
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::SmallRng;

    use super::*;

    const NOW: UnixMillis = UnixMillis(1_000_000);
    const DAY: u64 = 86_400_000;

    fn plan(until: u64) -> RouteFaultPlan {
        let test = r#"{"Header":[{"Name":"x-test","Exact":"1"}]}"#;
        RouteFaultPlan {
            until: UnixMillis(until),
            test: HttpMatch::from_json(test).unwrap(),
            delay: Some(DelayFault {
                time: Duration::from_secs(2),
                share: 2_500,
            }),
            abort: Some(AbortFault {
                status: 503,
                grpc_status: None,
                share: 100,
            }),
        }
    }

    /// Returns the number of delayed requests and the number of aborted requests out of 100,000.
    fn count_injected_faults(plan: &RouteFaultPlan, mark: &'static str) -> (u32, u32) {
        let fault = FaultInjector::new(plan);
        let mut rng = SmallRng::seed_from_u64(5);
        let request = RequestAttributes {
            method: "GET",
            path: "/",
            query: "",
            field: &|name| {
                if name == "x-test" {
                    vec![mark.as_bytes()]
                } else {
                    vec![]
                }
            },
        };
        let mut counts = (0, 0);
        for _ in 0..100_000 {
            let injected = fault.draw(&request, NOW, &mut rng);
            counts.0 += u32::from(!injected.delay.is_zero());
            counts.1 += u32::from(injected.abort.is_some());
        }
        counts
    }

    #[test]
    fn fault_affects_configured_fraction_of_requests_until_expiry() {
        let (delayed, aborted) = count_injected_faults(&plan(NOW.get() + 1), "1");
        assert!((24_000..26_000).contains(&delayed), "{delayed}");
        assert!((800..1_200).contains(&aborted), "{aborted}");
        assert_eq!(
            count_injected_faults(&plan(NOW.get() + 1), "2"),
            (0, 0),
            "other header"
        );
        assert_eq!(
            count_injected_faults(&plan(NOW.get()), "1"),
            (0, 0),
            "it is over"
        );
        assert_ne!(count_injected_faults(&plan(NOW.get() + DAY), "1"), (0, 0));
        assert_eq!(
            count_injected_faults(&plan(NOW.get() + DAY + 1), "1"),
            (0, 0),
            "too late"
        );
    }
}
