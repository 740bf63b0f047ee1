//! Handler for `/v1/internal/ui/calls`, which reports the observed request paths between services and whether
//! intentions allow them.
//!
//! The data is aggregated across all nodes. Clients use it to suggest intentions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use weft_catalog::ReadTrace;
use weft_catalog::acl::AclResource;
use weft_catalog::intention::{CallingService, DefaultPolicy};
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use super::traffic_counts::{STEP_SECONDS, STEPS_MAX, TrafficWindow, calls};
use super::visibility::may_tap;
use super::{ExpectedNodes, is_listed, number, observe, outside_calls, service_name};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Maximum number of service pairs in a response. The pairs with the most requests are kept.
const CALLS_MAX: usize = 5_000;
/// Maximum number of paths per service pair.
const PATHS_MAX: usize = 64;

/// Request counts from one service to another, by path, aggregated across all nodes.
#[derive(Debug, Default, PartialEq, Eq)]
struct RequestedPaths {
    requests: u64,
    since_millis: u64,
    /// Request counts keyed by HTTP method and path prefix.
    paths: BTreeMap<(String, String), u64>,
}

impl RequestedPaths {
    fn add(&mut self, calls: &v1::ObservedCalls) {
        self.requests += calls.requests;
        self.since_millis = match self.since_millis {
            0 => calls.since_millis,
            known => known.min(calls.since_millis),
        };
        for path in &calls.paths {
            let key = (path.method.clone(), path.prefix.clone());
            *self.paths.entry(key).or_default() += path.requests;
        }
    }

    /// Returns the most frequently requested paths.
    fn frequent_paths(&self) -> Vec<(&(String, String), u64)> {
        let mut paths: Vec<_> = self.paths.iter().map(|(path, n)| (path, *n)).collect();
        paths.sort_by_key(|(_, requests)| Reverse(*requests));
        paths.truncate(PATHS_MAX);
        paths
    }
}

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let recent = recent_window(&call)?;
    let request = v1::ObserveRequest {
        calls: true,
        traffic: recent.map(|window| window.query("")),
        ..v1::ObserveRequest::default()
    };
    let found = observe(&call, request, ExpectedNodes::WithProxies).await?;
    let recent: Option<BTreeSet<_>> =
        recent.map(|window| calls(&window, &found.reply.calls).into_keys().collect());
    let mut sums: BTreeMap<(&str, &str), RequestedPaths> = BTreeMap::new();
    for calls in found.reply.reports.iter().flat_map(|report| &report.calls) {
        let names = (calls.source.clone(), calls.destination.clone());
        if recent.as_ref().is_none_or(|recent| recent.contains(&names)) {
            let sum = sums.entry((&calls.source, &calls.destination));
            sum.or_default().add(calls);
        }
    }
    // As with `/v1/connect/intentions/check`, `service:read` on the destination is sufficient.
    sums.retain(|(_, destination), _| {
        is_listed(&call, ServiceName::parse(destination))
            && call
                .guard
                .may_read(AclResource::Service, destination.as_bytes())
    });
    let mut rows: Vec<_> = sums.into_iter().collect();
    rows.sort_by_key(|(_, sum)| Reverse(sum.requests));
    rows.truncate(CALLS_MAX);
    let state = call.api.deps.backend.state();
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let reply = ApiReply::json_from(|json| {
        json.object(|json| {
            json.key("Calls")
                .list(&rows, |json, ((source, destination), sum)| {
                    let caller = CallingService::from_label(source);
                    let decision =
                        reader.intention_decision(caller, destination, DefaultPolicy::Deny);
                    json.object(|json| {
                        json.key("Source").string(service_name(&call, source));
                        json.key("Destination").string(destination);
                        json.key("Requests").number(sum.requests);
                        json.key("SinceMillis").number(sum.since_millis);
                        json.key("Paths").list(
                            sum.frequent_paths(),
                            |json, ((method, prefix), requests)| {
                                json.object(|json| {
                                    json.key("Method").string(method);
                                    json.key("Prefix").string(prefix);
                                    json.key("Requests").number(requests);
                                });
                            },
                        );
                        if !may_tap(&call, [source, destination]) {
                            json.key("PathsHidden").boolean(true);
                        }
                        json.key("Allowed").boolean(decision.rows.allowed);
                        json.key("Reason").string(decision.rows.reason);
                    });
                });
            outside_calls::write(json, &call, &found.reply.reports);
            found.write_coverage(json, &call);
        });
    });
    Ok(call.mark_filtered(reply))
}

/// Returns the window from the `since` parameter until now. Only service pairs with traffic in this window are listed.
/// Returns `None` if `since` is absent or older than the retention period.
fn recent_window(call: &ApiCall) -> Result<Option<TrafficWindow>, ApiError> {
    let Some(since) = number(call, "since")? else {
        return Ok(None);
    };
    let now = call.api.deps.clock.wall().get();
    let seconds = now.saturating_sub(since) / 1_000;
    let steps = seconds / STEP_SECONDS + 1;
    Ok((steps <= STEPS_MAX).then(|| TrafficWindow::before(now, steps)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_paths_are_aggregated_across_nodes() {
        let calls = |since_millis, paths: &[(&str, u64)]| v1::ObservedCalls {
            requests: paths.iter().map(|(_, requests)| requests).sum(),
            since_millis,
            paths: paths
                .iter()
                .map(|(prefix, requests)| v1::ObservedPath {
                    method: "GET".to_owned(),
                    prefix: (*prefix).to_owned(),
                    requests: *requests,
                })
                .collect(),
            ..v1::ObservedCalls::default()
        };
        let mut sum = RequestedPaths::default();
        sum.add(&calls(7, &[("/api/a", 3)]));
        sum.add(&calls(5, &[("/api/a", 1), ("/api/b", 9)]));
        assert_eq!((sum.requests, sum.since_millis), (13, 5));
        let paths: Vec<_> = sum.frequent_paths();
        let paths: Vec<_> = paths.iter().map(|((_, path), n)| (&**path, *n)).collect();
        assert_eq!(paths, [("/api/b", 9), ("/api/a", 4)]);
    }
}
