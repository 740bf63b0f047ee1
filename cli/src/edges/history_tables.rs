//! Renders the parts of `weft stat -since` that show when something happened.

use weft_api::mesh::traffic::{ClusterCallEntry, ClusterTrafficResponse};

use super::latency_cell;
use crate::local_time::LocalClock;
use crate::output::{cell, row};
use crate::traffic_rates::percentage;

/// Returns the time from which a step has data. The history can begin within a step.
fn begin_millis(traffic: &ClusterTrafficResponse, step: usize) -> u64 {
    let begin = traffic.from_millis + step as u64 * traffic.step_seconds * 1_000;
    begin.max(traffic.retained_since_millis)
}

/// Returns the step with the most failed and denied requests among `calls`, and the numbers of those and of all requests.
fn worst_step<'a>(calls: impl Iterator<Item = &'a ClusterCallEntry>) -> Option<(usize, u64, u64)> {
    let mut steps: Vec<(u64, u64)> = Vec::new();
    for call in calls {
        steps.resize(steps.len().max(call.series.len()), (0, 0));
        for (sum, [requests, failures, refusals]) in steps.iter_mut().zip(&call.series) {
            *sum = (sum.0 + failures + refusals, sum.1 + requests);
        }
    }
    let (step, (bad, requests)) = steps
        .into_iter()
        .enumerate()
        .rev()
        .max_by_key(|(_, (bad, _))| *bad)?;
    (bad > 0).then_some((step, bad, requests.max(bad)))
}

/// Extends the rows by service and direction with the time at which most requests failed.
pub(super) fn add_worst_column(
    rows: &mut [Vec<String>],
    traffic: &ClusterTrafficResponse,
    clock: &LocalClock,
) {
    let Some((header, rows)) = rows.split_first_mut() else {
        return;
    };
    header.push("Worst".to_owned());
    for cells in rows {
        let is_inbound = cells[1] == "inbound";
        let calls = traffic.calls.iter().chain(&traffic.clients);
        let own = calls.filter(|call| {
            *(if is_inbound {
                &call.destination
            } else {
                &call.source
            }) == cells[0]
        });
        let worst = worst_step(own).map(|(step, bad, requests)| {
            format!(
                "{} at {}",
                percentage(bad, requests),
                clock.format(begin_millis(traffic, step))
            )
        });
        cells.push(cell(worst.unwrap_or_default()));
    }
}

pub(super) fn has_no_inbound_traffic(traffic: &ClusterTrafficResponse) -> bool {
    traffic.received.iter().all(|step| step.requests == 0)
}

/// Builds one row for each step of a service's inbound traffic, from the first step that an agent has recorded.
pub(super) fn step_rows(traffic: &ClusterTrafficResponse, clock: &LocalClock) -> Vec<Vec<String>> {
    let is_covered = |step: usize| traffic.covered.get(step).copied().unwrap_or(true);
    let steps = traffic
        .received
        .iter()
        .enumerate()
        .skip_while(|(step, _)| !is_covered(*step));
    let mut rows = vec![row([
        "Time", "Requests", "Failed", "Denied", "4xx", "P50", "P99",
    ])];
    rows.extend(steps.map(|(step, received)| {
        let time = clock.format(begin_millis(traffic, step));
        if !is_covered(step) {
            return row([&time, "unknown", "-", "-", "-", "-", "-"]);
        }
        let shares = [received.failures, received.refusals, received.client_errors].map(|count| {
            match received.requests {
                0 => cell(""),
                requests => percentage(count, requests),
            }
        });
        let latencies = [received.p50_millis, received.p99_millis].map(latency_cell);
        [time, received.requests.to_string()]
            .into_iter()
            .chain(shares)
            .chain(latencies)
            .collect()
    }));
    rows
}

pub(super) fn notes(
    traffic: &ClusterTrafficResponse,
    since_millis: u64,
    clock: &LocalClock,
) -> Vec<String> {
    let mut notes = Vec::new();
    let first = traffic
        .covered
        .iter()
        .position(|is_covered| *is_covered)
        .unwrap_or_default();
    let begin = begin_millis(traffic, first);
    if begin > since_millis + traffic.step_seconds * 1_000 {
        notes.push(format!(
            "the history begins at {} {}",
            clock.format(begin),
            clock.zone()
        ));
    }
    if let Some((step, ..)) = worst_step(traffic.calls.iter()) {
        let end = begin_millis(traffic, step + 1).min(traffic.until_millis);
        let time = clock.format(begin_millis(traffic, step).midpoint(end));
        notes.push(format!(
            "for the cause of the worst step: weft explain -at {time}"
        ));
    }
    notes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn traffic() -> ClusterTrafficResponse {
        let received =
            |requests: u64, failures: u64| json!({"Requests": requests, "Failures": failures});
        let response = json!({
            "FromMillis": 3_600_000, "UntilMillis": 4_800_000, "StepSeconds": 300, "Covered": [false, true, false, true],
            "Calls": [{"Source": "web", "Destination": "db", "Series": [[0, 0, 0], [50, 1, 0], [0, 0, 0], [40, 10, 0]]}],
            "Received": [received(0, 0), received(50, 1), received(0, 0), received(40, 10)],
        });
        weft_api::decode(&response).unwrap()
    }

    fn clock() -> LocalClock {
        LocalClock::new(7_200_000, jiff::tz::TimeZone::UTC)
    }

    #[test]
    fn step_without_history_is_unknown_rather_than_idle() {
        let rows = Vec::from_iter(
            step_rows(&traffic(), &clock())
                .iter()
                .map(|row| row[..3].join(" ")),
        );
        assert_eq!(
            rows[1..],
            [
                "01:05:00 50 2.0%",
                "01:10:00 unknown -",
                "01:15:00 40 25.0%"
            ]
        );
    }

    #[test]
    fn worst_step_leads_to_its_explanation() {
        let mut rows = [
            ["Service", "Direction"],
            ["db", "inbound"],
            ["db", "outbound"],
        ]
        .map(row);
        add_worst_column(&mut rows, &traffic(), &clock());
        assert_eq!(
            rows.map(|row| row[2].clone()),
            ["Worst", "25.0% at 01:15:00", "-"]
        );
        let expected = [
            "the history begins at 01:05:00 UTC",
            "for the cause of the worst step: weft explain -at 01:17:30",
        ];
        assert_eq!(notes(&traffic(), 0, &clock()), expected);
    }

    #[test]
    fn suggested_time_lies_within_a_short_history() {
        let short = ClusterTrafficResponse {
            retained_since_millis: 4_700_000,
            until_millis: 4_740_000,
            ..traffic()
        };
        assert!(notes(&short, 0, &clock())[1].ends_with("-at 01:18:40"));
    }
}
