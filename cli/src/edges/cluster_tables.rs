//! Renders tables of the traffic in the whole datacenter.

use std::collections::BTreeMap;

use weft_api::mesh::traffic::{ClusterCallEntry, ClusterTrafficResponse};
use weft_proto::traffic_names::is_service;

use super::{EdgeOrder, bytes_cell, latency_cell};
use crate::output::{cell, key_value_list, row};
use crate::traffic_rates::TrafficRates;

/// Builds one row per pair of services, plus one row for the external clients of each gateway.
pub(super) fn edge_rows(
    traffic: &ClusterTrafficResponse,
    order: EdgeOrder,
    is_wide: bool,
) -> Vec<Vec<String>> {
    let mut calls: Vec<&ClusterCallEntry> = traffic.calls.iter().chain(&traffic.clients).collect();
    calls.sort_by_key(|call| (&call.source, &call.destination));
    if order == EdgeOrder::BusiestFirst {
        calls.sort_by(|a, b| b.per_second.total_cmp(&a.per_second));
    }
    let mut headers = [
        row(["Source", "Destination"]),
        row(TrafficRates::HEADERS),
        row(["P50", "P95", "P99", "Bytes/s"]),
    ]
    .concat();
    if is_wide {
        headers.extend(row(["Requests", "Retries"]));
    }
    headers.push("Reasons".to_owned());
    let mut rows = vec![headers];
    for call in calls {
        let mut rates = TrafficRates::default();
        rates.add(call);
        let mut cells = vec![cell(&call.source), cell(&call.destination)];
        cells.extend(rates.cells());
        let latencies = [call.p50_millis, call.p95_millis, call.p99_millis];
        cells.extend(latencies.map(|millis| latency_cell(call.uses_http.then_some(millis))));
        cells.push(bytes_cell(call.bytes_per_second));
        if is_wide {
            cells.extend([call.requests, call.retries].map(|count| count.to_string()));
        }
        cells.push(cell(key_value_list(&call.reasons, " ")));
        rows.push(cells);
    }
    rows
}

/// Aggregated metrics of a service's calls in one direction.
#[derive(Default)]
struct DirectionTotal {
    rates: TrafficRates,
    /// Highest p99 latency among the calls. The maximum is used because percentiles cannot be summed.
    highest_p99_millis: Option<f64>,
    bytes_per_second: f64,
}

/// Builds one row per service and direction. If `only` is set, other services are omitted.
pub(super) fn service_rows(
    traffic: &ClusterTrafficResponse,
    only: Option<&str>,
) -> Vec<Vec<String>> {
    let mut totals: BTreeMap<[&str; 2], DirectionTotal> = BTreeMap::new();
    for call in traffic.calls.iter().chain(&traffic.clients) {
        for (service, direction) in [(&call.destination, "inbound"), (&call.source, "outbound")] {
            if !is_service(service) || only.is_some_and(|only| !only.eq_ignore_ascii_case(service))
            {
                continue;
            }
            let total = totals.entry([service, direction]).or_default();
            total.rates.add(call);
            total.bytes_per_second += call.bytes_per_second;
            if call.uses_http {
                total.highest_p99_millis = Some(
                    call.p99_millis
                        .max(total.highest_p99_millis.unwrap_or_default()),
                );
            }
        }
    }
    let mut rows = vec![
        [
            row(["Service", "Direction"]),
            row(TrafficRates::HEADERS),
            row(["MaxP99", "Bytes/s"]),
        ]
        .concat(),
    ];
    for (names, total) in totals {
        let mut cells = row(names);
        cells.extend(total.rates.cells());
        cells.extend([
            latency_cell(total.highest_p99_millis),
            bytes_cell(total.bytes_per_second),
        ]);
        rows.push(cells);
    }
    rows
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn traffic() -> ClusterTrafficResponse {
        let call = |source: &str, destination: &str, rate: u64, p99: u64| {
            json!({"Source": source, "Destination": destination, "Requests": rate * 60, "PerSecond": rate, "Failures": 6,
                "UsesHTTP": p99 > 0, "P50Millis": 1, "P95Millis": 2, "P99Millis": p99, "BytesPerSecond": 100})
        };
        let calls = [
            call("edge", "web", 1, 20),
            call("job", "web", 1, 40),
            call("web", "db", 5, 0),
        ];
        weft_api::decode(&json!({"Calls": calls, "Clients": [call("(clients)", "edge", 1, 20)]}))
            .unwrap()
    }

    #[test]
    fn tcp_edges_show_no_latency() {
        let rows = edge_rows(&traffic(), EdgeOrder::BusiestFirst, false);
        assert_eq!(rows[1].join(" "), "web db 5.0 2.0% 0.0% - - - 100B -");
        assert_eq!(
            rows[2].join(" "),
            "(clients) edge 1.0 10.0% 0.0% 1.0ms 2.0ms 20ms 100B -"
        );
    }

    #[test]
    fn service_calls_are_aggregated_by_direction() {
        let rows: Vec<String> = service_rows(&traffic(), Some("WEB"))
            .iter()
            .map(|row| row.join(" "))
            .collect();
        assert_eq!(
            rows[1..],
            [
                "web inbound 2.0 10.0% 0.0% 40ms 200B",
                "web outbound 5.0 2.0% 0.0% - 100B"
            ]
        );
        assert!(
            service_rows(&traffic(), None)
                .iter()
                .all(|row| row[0] != "(clients)")
        );
    }
}
