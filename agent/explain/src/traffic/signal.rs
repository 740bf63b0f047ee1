//! The signals that are compared for every call, instance and route. Each signal turns counters into a [`Sample`].

use weft_proto::duration_histogram::REQUEST_BOUNDS_MICROS;
use weft_proto::traffic::total;
use weft_proto::v1;

use super::comparison::Sample;

pub(super) const CLIENT_GONE: &str = "proxy.client_gone";

/// A kind of bad event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signal {
    /// Requests and connections that failed or were denied.
    Failed,
    /// Requests that the application itself answered with a server error.
    ServerErrors,
    /// Requests that were answered with a client error or a redirect.
    Rejected,
    /// Requests that the caller abandoned.
    Abandoned,
    /// Requests and TCP responses that took longer than this number of microseconds.
    Slow(u64),
    /// TCP connections that the destination closed first.
    Closed,
    /// TCP exchanges after which the connection ended, whichever side closed it.
    Reconnected,
    /// TCP connections that ended without any response.
    Unanswered,
    /// Seconds that TCP connections spent waiting for an overdue response.
    Stalled,
}

impl Signal {
    pub(super) fn sample(self, counts: &v1::CallCounts) -> Sample {
        let of_connections = |sample: fn(&v1::ConnectionCounts) -> Sample| {
            counts.connections.as_ref().map(sample).unwrap_or_default()
        };
        let of_requests = |bad: u64| {
            Sample::new(
                bad,
                total(&counts.durations).max(total(counts.statuses.values())),
            )
        };
        match self {
            Self::Failed => Sample::new(
                counts.failures.saturating_add(counts.refusals),
                operations(counts),
            ),
            Self::ServerErrors => {
                let errors = total(counts.statuses.range(500..).map(|(_, count)| count));
                of_requests(errors.saturating_sub(total(counts.reasons.values())))
            }
            Self::Rejected => of_requests(
                counts
                    .client_errors
                    .saturating_sub(counts.refusals)
                    .saturating_add(counts.redirects()),
            ),
            Self::Abandoned => of_requests(counts.with_reason(CLIENT_GONE)),
            Self::Slow(micros) => slower_than(latencies(counts).0, micros),
            Self::Closed => of_connections(|all| {
                Sample::new(all.closed_by_destination, all.responses().max(all.closed))
            }),
            Self::Reconnected => of_connections(|all| Sample::new(all.closed, all.responses())),
            Self::Unanswered => of_connections(|all| {
                Sample::new(
                    all.closed.saturating_sub(all.responses()),
                    all.responses().max(all.closed),
                )
            }),
            Self::Stalled => of_connections(|all| {
                let seconds = all.stalled_millis / 1_000;
                Sample::new(seconds, seconds.saturating_add(all.responses()))
            }),
        }
    }

    /// Returns an empty sample for the signals that are not counted by route.
    pub(super) fn of_route(self, route: &v1::RouteCounts) -> Sample {
        match self {
            Self::Failed | Self::ServerErrors | Self::Abandoned => {
                Sample::new(route.failures, route.requests)
            }
            Self::Rejected => Sample::new(
                route.client_errors.saturating_add(route.redirects),
                route.requests,
            ),
            Self::Slow(micros) => slower_than(&route.durations, micros),
            Self::Closed | Self::Reconnected | Self::Unanswered | Self::Stalled => {
                Sample::default()
            }
        }
    }

    /// Describes the bad events, to follow a percentage.
    pub(super) fn bad_events(self) -> String {
        match self {
            Self::Failed => "failed".to_owned(),
            Self::ServerErrors => "got a server error".to_owned(),
            Self::Rejected => "got a client error or a redirect".to_owned(),
            Self::Abandoned => "were abandoned by the caller".to_owned(),
            Self::Slow(micros) => format!("took more than {}", super::text::duration(micros)),
            Self::Closed => "ended with the destination closing the connection".to_owned(),
            Self::Reconnected => "were the last of their connection".to_owned(),
            Self::Unanswered => "ended without a response".to_owned(),
            Self::Stalled => "were stalled".to_owned(),
        }
    }
}

/// Returns the number of requests or, for TCP, of exchanges and connection attempts.
pub(super) fn operations(counts: &v1::CallCounts) -> u64 {
    if uses_http(counts) {
        return counts.requests;
    }
    let responses = counts
        .connections
        .as_ref()
        .map_or(0, v1::ConnectionCounts::responses);
    counts
        .requests
        .max(total(&[responses, counts.failures, counts.refusals]))
}

pub(super) fn uses_http(counts: &v1::CallCounts) -> bool {
    total(&counts.durations) > 0 || !counts.statuses.is_empty()
}

/// Returns the histogram and the sum of the request durations or, for TCP, of the times to the first byte.
pub(super) fn latencies(counts: &v1::CallCounts) -> (&[u64], u64) {
    match &counts.connections {
        Some(all) if !uses_http(counts) => (&all.first_bytes, all.first_byte_sum_micros),
        _ => (&counts.durations, counts.duration_sum_micros),
    }
}

pub(super) fn mean_micros(counts: &v1::CallCounts) -> Option<u64> {
    let (histogram, sum) = latencies(counts);
    sum.checked_div(total(histogram))
}

fn slower_than(histogram: &[u64], micros: u64) -> Sample {
    let fast_buckets = REQUEST_BOUNDS_MICROS.partition_point(|bound| *bound <= micros);
    Sample::new(total(histogram.iter().skip(fast_buckets)), total(histogram))
}
