//! `weft intention audit`: lists the calls that are allowed only because of audit mode.
//!
//! Combines exact counts from the traffic metrics with sampled requests, which provide the paths and matching rules.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::{AgentHttpClient, ClientArgs, decode};
use crate::failure::CliResult;
use crate::observation;
use crate::output::{self, OutputFormat, row};

/// Reason ID for requests and connections that would be denied if audit mode were disabled.
const AUDITED: &str = "intention.audited";
/// Maximum number of requests listed for each pair of services.
const LISTED_REQUESTS_MAX: usize = 4;

#[derive(clap::Args)]
pub(super) struct IntentionAuditArgs {
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// The audited calls from one service to another.
#[derive(Debug, Default, PartialEq, Eq)]
struct AuditedCalls {
    /// Number of requests, or number of connections if the service does not use HTTP.
    count: u64,
    /// Method and first two path segments of the sampled requests, such as `GET /api/orders`.
    requests: BTreeSet<String>,
    /// Intentions that would deny the calls. Contains `default policy` for calls that match no intention.
    denied_by: BTreeSet<String>,
}

/// The response of `/v1/internal/ui/traffic`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct IntentionAuditTraffic {
    calls: Vec<IntentionAuditCall>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct IntentionAuditCall {
    source: String,
    destination: String,
    /// The number of requests for each reason id.
    reasons: BTreeMap<String, u64>,
}

/// The response of `/v1/internal/ui/refusals`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct IntentionAuditSamples {
    refusals: Vec<IntentionAuditSample>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct IntentionAuditSample {
    source: String,
    destination: String,
    /// HTTP method. Empty for a TCP connection.
    method: String,
    path: String,
    rule: String,
    /// The number of similar requests that were not recorded.
    skipped: u64,
}

type CallsByServices = BTreeMap<(String, String), AuditedCalls>;

pub(super) async fn audit(client: AgentHttpClient) -> CliResult {
    let window = [("window", "15m")];
    let traffic = observation::read(&client, "/v1/internal/ui/traffic", &window).await?;
    crate::service_names::note_other_namespaces(&client).await;
    let reason = [("reason", AUDITED)];
    let requests = client.get_as("/v1/internal/ui/refusals", &reason).await?;
    let calls = audited_calls(&decode(&traffic)?, &requests);
    if client.format() == OutputFormat::Json {
        return output::json(&objects(&calls));
    }
    observation::note_missing(&traffic);
    if calls.is_empty() {
        return output::line("No call has been audited: none would be denied.");
    }
    output::table(&rows(&calls))
}

fn audited_calls(
    traffic: &IntentionAuditTraffic,
    samples: &IntentionAuditSamples,
) -> CallsByServices {
    let mut calls = CallsByServices::new();
    for request in &samples.refusals {
        let services = (request.source.clone(), request.destination.clone());
        let of_pair = calls.entry(services).or_default();
        of_pair.count += 1 + request.skipped;
        if !request.method.is_empty() {
            let path = first_segments(&request.path);
            of_pair
                .requests
                .insert(format!("{} {path}", request.method));
        }
        let rule = match request.rule.as_str() {
            "" => "default policy",
            rule => rule,
        };
        of_pair.denied_by.insert(rule.to_owned());
    }
    for call in &traffic.calls {
        let count = call.reasons.get(AUDITED).copied().unwrap_or_default();
        if count > 0 {
            let services = (call.source.clone(), call.destination.clone());
            let of_pair = calls.entry(services).or_default();
            // The proxies only sample requests, so the traffic metrics may have a higher count.
            of_pair.count = of_pair.count.max(count);
        }
    }
    calls
}

/// Returns the first two segments of a path. For example, `/api/orders/17` yields `/api/orders`.
fn first_segments(path: &str) -> &str {
    let third_slash = path.match_indices('/').nth(2);
    third_slash.map_or(path, |(end, _)| &path[..end])
}

fn rows(calls: &CallsByServices) -> Vec<Vec<String>> {
    let mut rows = vec![row([
        "Source",
        "Destination",
        "Calls",
        "Denied by",
        "Requests",
    ])];
    for ((source, destination), of_pair) in calls {
        let requests: Vec<&str> = of_pair.requests.iter().map(String::as_str).collect();
        let more = match requests.len().saturating_sub(LISTED_REQUESTS_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let named = requests[..requests.len().min(LISTED_REQUESTS_MAX)].join(", ");
        let denied_by: Vec<&str> = of_pair.denied_by.iter().map(String::as_str).collect();
        let cells = [
            source.clone(),
            destination.clone(),
            of_pair.count.to_string(),
            denied_by.join(", "),
            named + &more,
        ];
        let or_dash = |cell: String| {
            if cell.is_empty() {
                "-".to_owned()
            } else {
                cell
            }
        };
        rows.push(cells.map(or_dash).to_vec());
    }
    rows
}

fn objects(calls: &CallsByServices) -> Value {
    let objects = calls.iter().map(|((source, destination), of_pair)| {
        json!({
            "Source": source, "Destination": destination, "Count": of_pair.count,
            "Requests": of_pair.requests, "DeniedBy": of_pair.denied_by,
        })
    });
    objects.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_combines_traffic_counts_with_sampled_rules() {
        let request = |source: &str, method: &str, path: &str, rule: &str, skipped: u64| {
            json!({"Source": source, "Destination": "db", "Method": method, "Path": path, "Rule": rule,
                "Skipped": skipped, "Audited": true})
        };
        let requests = json!({"Refusals": [
            request("web", "GET", "/api/orders/17", "* => db", 0),
            request("web", "GET", "/api/orders", "* => db", 5),
            request("web", "PUT", "/", "* => db", 0),
            request("cron", "", "", "", 0),
        ]});
        let traffic = json!({"Calls": [
            {"Source": "web", "Destination": "db", "Requests": 50, "Reasons": {"intention.audited": 31}},
            {"Source": "api", "Destination": "db", "Requests": 50, "Reasons": {"intention.audited": 2}},
            {"Source": "shop", "Destination": "db", "Requests": 50, "Reasons": {"proxy.connect": 2}},
        ]});
        let calls = audited_calls(&decode(&traffic).unwrap(), &decode(&requests).unwrap());
        let rows: Vec<String> = rows(&calls)[1..]
            .iter()
            .map(|row| row.join(" | "))
            .collect();
        let expected = [
            "api | db | 2 | - | -",
            "cron | db | 1 | default policy | -",
            "web | db | 31 | * => db | GET /api/orders, PUT /",
        ];
        assert_eq!(rows, expected);
        let object = &objects(&calls)[2];
        assert_eq!(
            (&object["Count"], &object["DeniedBy"][0]),
            (&json!(31), &json!("* => db"))
        );
    }
}
