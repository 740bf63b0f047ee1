//! Request and error rates of the whole datacenter, in total and by service.

use std::collections::BTreeMap;

use serde::Serialize;
use weft_api::mesh::traffic::{ClusterCallEntry, ClusterTrafficResponse};

use super::client::{AgentHttpClient, decode};
use super::failure::CliFailure;
use super::inventory::in_listed_namespaces;
use super::observation;

pub(crate) const TRAFFIC_PATH: &str = "/v1/internal/ui/traffic";

/// Aggregated request counts and rates. For non-HTTP services, each connection counts as one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct TrafficRates {
    pub(crate) requests: u64,
    pub(crate) requests_per_second: f64,
    pub(crate) failures: u64,
    /// Number of requests denied by an intention.
    pub(crate) denied: u64,
}

impl TrafficRates {
    pub(crate) const HEADERS: [&str; 3] = ["Requests/s", "Failed", "Denied"];

    pub(crate) fn add(&mut self, call: &ClusterCallEntry) {
        self.requests += call.requests;
        self.requests_per_second += call.per_second;
        self.failures += call.failures;
        self.denied += call.refusals;
    }

    /// Returns the table cells that correspond to [`Self::HEADERS`].
    pub(crate) fn cells(self) -> [String; 3] {
        if self.requests == 0 {
            return ["0", "-", "-"].map(str::to_owned);
        }
        [
            rounded(self.requests_per_second),
            percentage(self.failures, self.requests),
            percentage(self.denied, self.requests),
        ]
    }
}

pub(crate) fn percentage(part: u64, total: u64) -> String {
    format!("{}%", rounded(100.0 * part as f64 / total.max(1) as f64))
}

/// Formats a number with one decimal place. Small nonzero values are shown as `<0.1`, so that rare failures do not
/// appear as zero.
fn rounded(number: f64) -> String {
    if number > 0.0 && number < 0.05 {
        "<0.1".to_owned()
    } else {
        format!("{number:.1}")
    }
}

/// Cluster-wide traffic over the last minute.
#[derive(Debug, Default)]
pub(crate) struct ClusterTraffic {
    pub(crate) total: TrafficRates,
    received_by_service: BTreeMap<String, TrafficRates>,
    /// One message for each group of agents that has not reported.
    pub(crate) gaps: Vec<String>,
}

impl ClusterTraffic {
    pub(crate) async fn read(client: &AgentHttpClient) -> Result<Self, CliFailure> {
        let response = observation::read(&in_listed_namespaces(client), TRAFFIC_PATH, &[]).await?;
        Ok(Self {
            gaps: observation::missing(&response),
            ..Self::from(&decode(&response)?)
        })
    }

    /// Returns the inbound traffic rates of a service or gateway.
    pub(crate) fn received_by(&self, service: &str) -> TrafficRates {
        self.received_by_service
            .get(service)
            .copied()
            .unwrap_or_default()
    }
}

impl From<&ClusterTrafficResponse> for ClusterTraffic {
    fn from(response: &ClusterTrafficResponse) -> Self {
        let mut traffic = Self::default();
        for call in &response.calls {
            traffic.total.add(call);
        }
        for call in response.calls.iter().chain(&response.clients) {
            let destination = call.destination.clone();
            traffic
                .received_by_service
                .entry(destination)
                .or_default()
                .add(call);
        }
        traffic
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn gateway_request_is_counted_once_in_total() {
        let call = |source: &str, destination: &str, failures: u64| json!({"Source": source, "Destination": destination, "Requests": 60, "PerSecond": 1, "Failures": failures, "Refusals": 3});
        let response = json!({"Calls": [call("edge", "web", 6), call("job", "web", 0)], "Clients": [call("(clients)", "edge", 6)]});
        let traffic = ClusterTraffic::from(&weft_api::decode(&response).unwrap());
        assert_eq!(traffic.total.cells(), ["2.0", "5.0%", "5.0%"]);
        assert_eq!(
            traffic.received_by("edge").cells(),
            ["1.0", "10.0%", "5.0%"]
        );
        assert_eq!(traffic.received_by("job").cells(), ["0", "-", "-"]);
    }

    #[test]
    fn rare_failures_are_not_rounded_to_zero() {
        assert_eq!(percentage(1, 100_000), "<0.1%");
        assert_eq!(percentage(0, 100_000), "0.0%");
    }
}
