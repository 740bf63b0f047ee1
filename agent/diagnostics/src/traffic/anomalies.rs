//! Checks that report traffic anomalies relative to the preceding minutes. A server detects the anomalies.

use weft_api::mesh::anomalies::AnomalyEntry;

use super::recent_call::RecentCall;
use crate::diagnostic_check::DiagnosticCheck;
use crate::facts::{AgentCheck, CheckFacts};
use crate::verdict::{CheckProblem, CheckResult, fail_if_marked};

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

/// Appends the most recent change before the anomaly to `text`, if there is one.
pub(super) fn with_change(anomaly: &AnomalyEntry, text: &str) -> String {
    match &*anomaly.change {
        "" => text.to_owned(),
        change => format!("{text}; last change before: {change}"),
    }
}

fn problem(anomaly: &AnomalyEntry, all: &[AnomalyEntry], calls: &[RecentCall]) -> CheckProblem {
    let problem = CheckProblem::new(
        with_change(anomaly, &anomaly.detail)
            + &super::denied_dependency(&anomaly.destination, calls, all),
    )
    .with_remedy(&anomaly.hint);
    let problem = match &*anomaly.destination {
        "" => problem.about("service", &anomaly.source),
        destination => problem.about_call(anomaly.source.clone(), destination.to_owned()),
    };
    match &*anomaly.id {
        "gateways.handshakes" => problem.suspecting("check", "ca.gateways"),
        "gateways.routing" => problem.suspecting("check", "config.status"),
        "calls.stopped" => problem.suspecting("service", &anomaly.source),
        _ => {
            // Suspect the destination's upstream calls, because their errors and latency propagate to its callers.
            let onward = calls
                .iter()
                .filter(|other| other.source == anomaly.destination);
            onward.fold(problem, |problem, other| {
                problem.suspecting_call(&other.source, &other.destination)
            })
        }
    }
}

fn problems(facts: &CheckFacts, id: &str) -> CheckResult {
    let all = facts.anomalies();
    let calls = RecentCall::all(facts);
    let all = &all?.anomalies;
    let calls = calls?;
    let failing: Vec<_> = calls.iter().filter(|call| call.always_fails()).collect();
    let is_reported = |one: &AnomalyEntry| {
        failing
            .iter()
            .any(|call| call.source == one.source && call.destination == one.destination)
    };
    let found = all.iter().filter(|one| one.id == id && !is_reported(one));
    fail_if_marked(found.map(|one| (one.outage, problem(one, all, &calls))))
}
