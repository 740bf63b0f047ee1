//! Handler for `/v1/agent/connect/edges`, which reports request rates, failures and latencies of recent
//! service-to-service traffic through this node's proxies.
//!
//! The metrics are collected by the proxies.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use weft_api::mesh::traffic::{AgentEdgeEntry, AgentEdgesResponse};
use weft_proto::duration;
use weft_proxy::observe::telemetry::{PairMetrics, ServicePair, TrafficDirection};

use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Default value of the `window` parameter.
const WINDOW: Duration = Duration::from_mins(1);

pub(crate) async fn list(call: ApiCall) -> Result<ApiReply, ApiError> {
    let refused = |why: String| ApiError::bad_request("connect.edges", why);
    let window = match call.query.get("window") {
        None | Some("") => WINDOW,
        Some(text) => {
            duration::parse(text).map_err(|why| refused(format!("window {text:?}: {why}")))?
        }
    };
    let by_service = match call.query.get("by") {
        None | Some("" | "edge") => false,
        Some("service") => true,
        Some(other) => {
            return Err(refused(format!(
                "invalid value {other:?} for by: use edge or service"
            )));
        }
    };
    let deps = &call.api.deps;
    let (covered, edges) = deps.mesh.edges(window, &*deps.clock).await;
    let seconds = covered.as_secs_f64();
    let mut rows: BTreeMap<ServicePair, (PairMetrics, u64)> = BTreeMap::new();
    for (pair, counts, open) in edges {
        let is_selected = |key: &str| call.lists_unless_other(key);
        if !is_selected(&pair.source) && !is_selected(&pair.destination) {
            continue;
        }
        // Aggregate across instances, because a service can have several instances on this node and each proxy keeps
        // separate metrics.
        let pair = ServicePair {
            instance: "".into(),
            ..pair
        };
        let row = rows.entry(if by_service {
            without_remote_service(pair)
        } else {
            pair
        });
        let (sum, sum_open) = row.or_default();
        sum.add(&counts);
        *sum_open += open;
    }
    let rows = rows
        .iter()
        .map(|(pair, (counts, open))| row(pair, counts, *open, seconds));
    let response = AgentEdgesResponse {
        window_seconds: rounded(seconds),
        edges: rows.collect(),
    };
    Ok(ApiReply::json(json!(response).to_string()))
}

/// Clears the remote service in `pair`, so that all traffic to or from the local service is aggregated.
fn without_remote_service(pair: ServicePair) -> ServicePair {
    match pair.direction {
        TrafficDirection::Inbound => ServicePair {
            source: "".into(),
            ..pair
        },
        TrafficDirection::Outbound => ServicePair {
            destination: "".into(),
            ..pair
        },
    }
}

fn row(pair: &ServicePair, counts: &PairMetrics, open: u64, seconds: f64) -> AgentEdgeEntry {
    let per_second = |count: u64| {
        if seconds > 0.0 {
            rounded(count as f64 / seconds)
        } else {
            0.0
        }
    };
    let requests = &counts.requests;
    let within = |share| {
        let time = requests.within(share);
        time.map(|time| rounded(time.as_secs_f64() * 1_000.0))
    };
    let reasons = counts.reasons.iter();
    AgentEdgeEntry {
        direction: pair.direction.name().to_owned(),
        source: pair.source.to_string(),
        destination: pair.destination.to_string(),
        requests: requests.count(),
        requests_per_second: per_second(requests.count()),
        failures: requests.failures(),
        retries: counts.retries.0,
        p50_millis: within(0.5),
        p95_millis: within(0.95),
        p99_millis: within(0.99),
        connections_open: i64::try_from(open).unwrap_or(i64::MAX),
        connections_opened: counts.opened,
        request_bytes_per_second: per_second(counts.request_bytes),
        response_bytes_per_second: per_second(counts.response_bytes),
        reasons: reasons
            .map(|(reason, count)| ((*reason).to_owned(), *count))
            .collect(),
    }
}

fn rounded(number: f64) -> f64 {
    (number * 1_000.0).round() / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_edge_has_all_fields_and_null_latencies() {
        let pair = ServicePair {
            direction: TrafficDirection::Inbound,
            source: "web".into(),
            destination: "db".into(),
            instance: "".into(),
        };
        let expected = json!({
            "Direction": "inbound", "Source": "web", "Destination": "db", "Requests": 0,
            "RequestsPerSecond": 0.0, "Failures": 0, "P50Millis": null, "P95Millis": null,
            "P99Millis": null, "Retries": 0, "ConnectionsOpen": 2, "ConnectionsOpened": 0,
            "RequestBytesPerSecond": 0.0, "ResponseBytesPerSecond": 0.0, "Reasons": {},
        });
        assert_eq!(
            json!(row(&pair, &PairMetrics::default(), 2, 60.0)),
            expected
        );
    }
}
