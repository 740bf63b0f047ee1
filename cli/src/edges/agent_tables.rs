//! Renders tables of the traffic handled by one agent's proxies.

use weft_api::mesh::traffic::AgentEdgeEntry;

use super::{EdgeOrder, bytes_cell, latency_cell};
use crate::output::{cell, key_value_list, row};
use crate::traffic_rates::percentage;

/// Builds one row per pair of services. If both services are on this node and the caller has no other instances, only
/// the caller's metrics are shown.
pub(super) fn edge_rows(
    edges: &[AgentEdgeEntry],
    order: EdgeOrder,
    is_wide: bool,
) -> Vec<Vec<String>> {
    let mut shown: Vec<&AgentEdgeEntry> = edges
        .iter()
        .filter(|edge| !edge.is_inbound() || !edges.iter().any(|outbound| covers(outbound, edge)))
        .collect();
    shown.sort_by_key(|edge| (&edge.source, &edge.destination));
    if order == EdgeOrder::BusiestFirst {
        let bytes =
            |edge: &AgentEdgeEntry| edge.request_bytes_per_second + edge.response_bytes_per_second;
        shown.sort_by(|a, b| {
            b.requests_per_second
                .total_cmp(&a.requests_per_second)
                .then(bytes(b).total_cmp(&bytes(a)))
        });
    }
    let mut rows = vec![[row(["Source", "Destination"]), metric_headers(is_wide)].concat()];
    for edge in shown {
        rows.push(
            [
                row([&edge.source, &edge.destination]),
                metric_cells(edge, is_wide),
            ]
            .concat(),
        );
    }
    rows
}

/// Returns `true` if a local outbound edge accounts for all traffic of an inbound edge. Traffic from callers on other
/// nodes appears only on the inbound edge.
fn covers(outbound: &AgentEdgeEntry, inbound: &AgentEdgeEntry) -> bool {
    let size = |edge: &AgentEdgeEntry| edge.requests + edge.connections_opened;
    // Allow for one second of traffic, because sidecar tasks report their metrics up to a second apart.
    let not_yet_reported = inbound.requests_per_second.ceil() as u64 + 1;
    !outbound.is_inbound()
        && (&outbound.source, &outbound.destination) == (&inbound.source, &inbound.destination)
        && size(outbound) + not_yet_reported >= size(inbound)
}

pub(super) fn service_rows(edges: &[AgentEdgeEntry], is_wide: bool) -> Vec<Vec<String>> {
    let mut rows: Vec<_> = edges
        .iter()
        .map(|edge| {
            [
                row([edge.local_service(), &edge.direction]),
                metric_cells(edge, is_wide),
            ]
            .concat()
        })
        .collect();
    rows.sort();
    rows.insert(
        0,
        [row(["Service", "Direction"]), metric_headers(is_wide)].concat(),
    );
    rows
}

fn metric_headers(is_wide: bool) -> Vec<String> {
    let mut headers = row([
        "Requests/s",
        "Failed",
        "P50",
        "P95",
        "P99",
        "Connections",
        "In/s",
        "Out/s",
    ]);
    if is_wide {
        headers.extend(row(["Requests", "Retries"]));
    }
    headers.push("Reasons".to_owned());
    headers
}

fn metric_cells(edge: &AgentEdgeEntry, is_wide: bool) -> Vec<String> {
    let mut cells = if edge.requests > 0 {
        vec![
            format!("{:.1}", edge.requests_per_second),
            percentage(edge.failures, edge.requests),
        ]
    } else {
        row(["-", "-"])
    };
    cells.extend([edge.p50_millis, edge.p95_millis, edge.p99_millis].map(latency_cell));
    cells.push(edge.connections_open.to_string());
    cells.extend(
        [
            edge.request_bytes_per_second,
            edge.response_bytes_per_second,
        ]
        .map(bytes_cell),
    );
    if is_wide {
        cells.extend([edge.requests, edge.retries].map(|count| count.to_string()));
    }
    cells.push(cell(key_value_list(&edge.reasons, " ")));
    cells
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn edge(direction: &str, source: &str, destination: &str, rate: f64) -> AgentEdgeEntry {
        let edge = json!({"Direction": direction, "Source": source, "Destination": destination, "Requests": (rate * 60.0) as u64,
            "RequestsPerSecond": rate, "Failures": 3, "P50Millis": 1.25, "P95Millis": 40.0, "P99Millis": 2500.0,
            "ConnectionsOpen": 2, "RequestBytesPerSecond": 12.0, "ResponseBytesPerSecond": 2_097_152.0,
            "Reasons": {"proxy.timeout": 3}});
        weft_api::decode(&edge).unwrap()
    }

    #[test]
    fn local_call_is_listed_once_with_caller_metrics() {
        let edges = [
            edge("inbound", "web", "db", 1.0),
            edge("outbound", "web", "db", 1.0),
            edge("inbound", "cron", "db", 5.0),
            edge("inbound", "a", "b", 0.0),
        ];
        let shown = |order| {
            let rows = edge_rows(&edges, order, false).into_iter().skip(1);
            rows.map(|row| row.join(" ")).collect::<Vec<_>>()
        };
        let metrics = "1.2ms 40ms 2.5s 2 12B 2.0MiB proxy.timeout=3";
        let cron = format!("cron db 5.0 1.0% {metrics}");
        let web = format!("web db 1.0 5.0% {metrics}");
        let quiet = format!("a b - - {metrics}");
        assert_eq!(
            shown(EdgeOrder::Name),
            [quiet.clone(), cron.clone(), web.clone()]
        );
        assert_eq!(shown(EdgeOrder::BusiestFirst), [cron, web, quiet]);
    }

    #[test]
    fn service_table_has_one_row_per_direction() {
        let rows = service_rows(
            &[
                edge("outbound", "db", "", 1.0),
                edge("inbound", "", "db", 1.0),
            ],
            false,
        );
        let shown: Vec<_> = rows.iter().map(|row| row[..2].join(" ")).collect();
        assert_eq!(shown, ["Service Direction", "db inbound", "db outbound"]);
    }
}
