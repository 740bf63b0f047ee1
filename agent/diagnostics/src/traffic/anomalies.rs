//! Checks that report traffic anomalies relative to the preceding minutes. A server detects the anomalies.

use serde::Deserialize;

use super::recent_call::{RecentCall, typed_rows};
use crate::diagnostic_check::DiagnosticCheck;
use crate::facts::{ANOMALIES, AgentCheck, CheckFacts};
use crate::verdict::{CheckProblem, CheckResult, CheckVerdict, fail_if_marked};

pub(crate) const MESH_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "gateways.handshakes",
        condition: "clients can connect to the gateways",
        hint: "correct the certificate chain, or use the same protocol on both sides",
        evaluate: |facts| problems(facts, "gateways.handshakes"),
    },
    DiagnosticCheck {
        id: "gateways.routing",
        condition: "gateways still forward requests to the same services",
        hint: "review the last change of the routes: weft changes",
        evaluate: |facts| problems(facts, "gateways.routing"),
    },
    DiagnosticCheck {
        id: "calls.status",
        condition: "no call that used to succeed now gets client errors or redirects",
        hint: "review the last changes: weft changes",
        evaluate: |facts| problems(facts, "calls.status"),
    },
    DiagnosticCheck {
        id: "calls.slow",
        condition: "no fast call has become slower than a second",
        hint: "check the load and the log of the called service",
        evaluate: |facts| problems(facts, "calls.slow"),
    },
    DiagnosticCheck {
        id: "calls.stopped",
        condition: "no steady traffic has stopped",
        hint: "check the log of the caller, or the load balancer in front of the gateway",
        evaluate: |facts| problems(facts, "calls.stopped"),
    },
];

/// A row of [`ANOMALIES`].
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ReportedAnomaly {
    #[serde(rename = "ID")]
    id: String,
    pub(super) source: String,
    pub(super) destination: String,
    outage: bool,
    detail: String,
    change: String,
    hint: String,
}

impl ReportedAnomaly {
    pub(super) fn all(facts: &CheckFacts) -> Result<Vec<Self>, CheckVerdict> {
        typed_rows(&facts.response(ANOMALIES)?["Anomalies"])
    }

    /// Appends the most recent change before the anomaly to `text`, if there is one.
    pub(super) fn with_change(&self, text: &str) -> String {
        match &*self.change {
            "" => text.to_owned(),
            change => format!("{text}; last change before: {change}"),
        }
    }

    fn problem(&self, all: &[Self], calls: &[RecentCall]) -> CheckProblem {
        let problem = CheckProblem::new(
            self.with_change(&self.detail)
                + &super::denied_dependency(&self.destination, calls, all),
        )
        .with_remedy(&self.hint);
        let problem = match &*self.destination {
            "" => problem.about("service", &self.source),
            destination => problem.about_call(self.source.clone(), destination.to_owned()),
        };
        match &*self.id {
            "gateways.handshakes" => problem.suspecting("check", "ca.gateways"),
            "gateways.routing" => problem.suspecting("check", "config.status"),
            "calls.stopped" => problem.suspecting("service", &self.source),
            _ => {
                // Suspect the destination's upstream calls, because their errors and latency propagate to its callers.
                let onward = calls
                    .iter()
                    .filter(|other| other.source == self.destination);
                onward.fold(problem, |problem, other| {
                    problem.suspecting_call(&other.source, &other.destination)
                })
            }
        }
    }
}

fn problems(facts: &CheckFacts, id: &str) -> CheckResult {
    let all = ReportedAnomaly::all(facts);
    let calls = RecentCall::all(facts);
    let all = all?;
    let calls = calls?;
    let failing: Vec<_> = calls.iter().filter(|call| call.always_fails()).collect();
    let is_reported = |one: &ReportedAnomaly| {
        failing
            .iter()
            .any(|call| call.source == one.source && call.destination == one.destination)
    };
    let found = all.iter().filter(|one| one.id == id && !is_reported(one));
    fail_if_marked(found.map(|one| (one.outage, one.problem(&all, &calls))))
}
