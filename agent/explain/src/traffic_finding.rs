//! The results of the evaluation of traffic, which `check`, `status`, `explain` and the web UI display.

use weft_proto::v1;

use crate::evidence::hide_route;

/// ID of the check that reports traffic that has stopped.
pub(crate) const STOPPED_CHECK_ID: &str = "calls.stopped";

/// What is wrong with one call, or with all calls of a gateway.
#[derive(Clone, Debug, PartialEq)]
pub struct TrafficAnomaly {
    /// ID of the check that reports the anomaly.
    pub check_id: &'static str,
    /// The calling service. Unlike in the texts, this name is set even if the user may not read the service.
    pub source: String,
    /// The called service. Empty if the anomaly affects all calls of a gateway.
    pub destination: String,
    /// True if all or most requests fail.
    pub is_outage: bool,
    pub detail: String,
    /// Summary and age of the catalog change that preceded the anomaly. Empty if no such change was found.
    pub change: String,
    pub remedy: String,
    /// Subjects of the findings of other checks that would explain this anomaly.
    pub suspects: Vec<v1::FindingSubject>,
}

/// One fault: its deepest anomaly, and the anomalies that follow from it.
#[derive(Clone, Debug, PartialEq)]
pub struct TrafficFinding {
    pub cause: TrafficAnomaly,
    pub consequences: Vec<TrafficAnomaly>,
    pub evidence: v1::FindingEvidence,
    /// Services whose health checks fail because of this fault.
    pub unhealthy_services: Vec<String>,
    /// Description of a limit that requests have reached, with its value and setting.
    pub limit: Option<String>,
    /// The method and path prefix that the texts mention, or an empty string.
    pub route: String,
    /// True if a proxy recorded the reason, which the steps of a call's explanation examine further.
    pub is_recorded_by_proxy: bool,
}

/// The result of an evaluation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TrafficEvaluation {
    /// The findings, outages first.
    pub findings: Vec<TrafficFinding>,
    /// The sources and destinations of the calls that have too little traffic for a comparison.
    pub not_enough_data: Vec<(String, String)>,
}

impl TrafficAnomaly {
    /// Returns the detail, followed by the preceding change.
    #[must_use]
    pub fn detail_with_change(&self) -> String {
        match &*self.change {
            "" => self.detail.clone(),
            change => format!("{}; last change before: {change}", self.detail),
        }
    }
}

impl TrafficFinding {
    /// Returns the cause, followed by its consequences.
    pub fn anomalies(&self) -> impl Iterator<Item = &TrafficAnomaly> {
        std::iter::once(&self.cause).chain(&self.consequences)
    }

    /// Removes the route from the texts, because a path can contain a secret.
    pub fn hide_route(&mut self) {
        hide_route(
            &std::mem::take(&mut self.route),
            &mut self.cause.detail,
            Some(&mut self.evidence),
        );
    }

    #[must_use]
    pub fn is_outage(&self) -> bool {
        self.anomalies().any(|anomaly| anomaly.is_outage)
    }

    /// Returns `true` if the finding is only that traffic has stopped, which may be the regular end of a long job.
    #[must_use]
    pub fn is_stop(&self) -> bool {
        self.cause.check_id == STOPPED_CHECK_ID
    }
}
