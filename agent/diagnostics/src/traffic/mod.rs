//! Checks that report the findings about the mesh's traffic. A server evaluates the traffic, and these checks only sort
//! its anomalies by ID, so that they agree with `weft explain`.

pub(crate) mod gone_services;

use weft_api::agent::findings::FindingEvidenceEntry;
use weft_api::mesh::anomalies::AnomalyEntry;
use weft_base::counted;
use weft_proto::traffic_names::is_service;
use weft_proto::v1;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::verdict::{CheckProblem, CheckResult, CheckVerdict, fail_if_marked};

/// The checks whose anomalies a server of version 0.2 lists.
const OF_OLDER_SERVERS: [&str; 5] = [
    "gateways.handshakes",
    "gateways.routing",
    "calls.status",
    "calls.slow",
    "calls.stopped",
];

pub(crate) const FAILURE_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "calls.failing",
        condition: "calls between services succeed",
        hint: "run weft explain call with the names of both services",
        evaluate: |facts| problems(facts, "calls.failing"),
    },
    DiagnosticCheck {
        id: "calls.retried",
        condition: "calls succeed at the first attempt",
        hint: "find the failing instance with weft tap",
        evaluate: |facts| problems(facts, "calls.retried"),
    },
    DiagnosticCheck {
        id: "calls.denied",
        condition: "no call is denied for lack of an intention",
        hint: "create an intention that allows the call, or one that denies it explicitly",
        evaluate: |facts| problems(facts, "calls.denied"),
    },
    DiagnosticCheck {
        id: "calls.protocol",
        condition: "services use their configured protocol",
        hint: "set Protocol in the service-defaults of the service: weft config set",
        evaluate: |facts| problems(facts, "calls.protocol"),
    },
    DiagnosticCheck {
        id: "calls.refused",
        condition: "proxies do not reject requests",
        hint: "run weft explain with the reason id",
        evaluate: |facts| problems(facts, "calls.refused"),
    },
];

pub(crate) const COMPARISON_CHECKS: &[AgentCheck] = &[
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
        condition: "no call, instance or route gets more client errors or redirects than usual",
        hint: "review the last changes: weft changes",
        evaluate: |facts| problems(facts, "calls.status"),
    },
    DiagnosticCheck {
        id: "calls.slow",
        condition: "no call, instance or route is much slower than usual",
        hint: "check the load and the log of the called service",
        evaluate: |facts| problems(facts, "calls.slow"),
    },
    DiagnosticCheck {
        id: "calls.connections",
        condition: "TCP services respond, and close no more connections than usual",
        hint: "check the connection limit and the log of the called service",
        evaluate: |facts| problems(facts, "calls.connections"),
    },
    DiagnosticCheck {
        id: "calls.responses",
        condition: "no service fails because the responses of a dependency have changed",
        hint: "check the log of the called service",
        evaluate: |facts| problems(facts, "calls.responses"),
    },
    DiagnosticCheck {
        id: "calls.stopped",
        condition: "no steady traffic has stopped",
        hint: "check the log of the caller, or the load balancer in front of the gateway",
        evaluate: |facts| problems(facts, "calls.stopped"),
    },
];

fn problems(facts: &CheckFacts, id: &str) -> CheckResult {
    let response = facts.anomalies()?;
    let Some(quiet) = response
        .not_enough_data
        .as_deref()
        .or(OF_OLDER_SERVERS.contains(&id).then_some(&[]))
    else {
        return Err(CheckVerdict::skipped(
            "the server has an older version; run weft check on the server",
        ));
    };
    let all = &response.anomalies;
    let found = all.iter().filter(|anomaly| anomaly.id == id);
    let verdict = fail_if_marked(found.map(|anomaly| (anomaly.outage, problem(anomaly, all))))?;
    let is_comparison =
        COMPARISON_CHECKS.iter().any(|check| check.id == id) && id.starts_with("calls.");
    if verdict == CheckVerdict::passed() && is_comparison && !quiet.is_empty() {
        return Ok(CheckVerdict::Passed(format!(
            "not enough data for {}",
            counted(quiet.len(), "call")
        )));
    }
    Ok(verdict)
}

fn problem(anomaly: &AnomalyEntry, all: &[AnomalyEntry]) -> CheckProblem {
    let cause = anomaly.caused_by.and_then(|index| all.get(index));
    let suspects = anomaly.suspects.iter().map(crate::other_agents::subject);
    CheckProblem {
        subject: Some(subject_of(anomaly)),
        suspects: suspects.chain(cause.map(subject_of)).collect(),
        evidence: anomaly.evidence.as_ref().map(evidence),
        unhealthy_services: anomaly.unhealthy_services.clone(),
        route: anomaly.route.clone(),
        ..CheckProblem::new(anomaly.detail_with_change()).with_remedy(&anomaly.hint)
    }
}

fn subject_of(anomaly: &AnomalyEntry) -> v1::FindingSubject {
    let (kind, name, source) = if is_service(&anomaly.destination) {
        ("call", &anomaly.destination, &*anomaly.source)
    } else {
        ("service", &anomaly.source, "")
    };
    v1::FindingSubject {
        kind: kind.to_owned(),
        name: name.clone(),
        source: source.to_owned(),
    }
}

fn evidence(entry: &FindingEvidenceEntry) -> v1::FindingEvidence {
    let changes = entry.changes.iter().map(|change| v1::EvidenceChange {
        at_millis: change.at_millis,
        summary: change.summary.clone(),
    });
    v1::FindingEvidence {
        confidence: entry.confidence.clone(),
        began_millis: entry.began_millis,
        observations: entry.observations.clone(),
        changes: changes.collect(),
        gaps: entry.gaps.clone(),
        affected: entry.affected.clone(),
    }
}
