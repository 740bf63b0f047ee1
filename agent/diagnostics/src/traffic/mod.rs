//! Diagnostic checks for mesh-wide traffic between services during the last minute. Each pair of source and destination
//! produces at most one finding about its failures.

pub(crate) mod anomalies;
pub(crate) mod gone_services;
mod recent_call;

use weft_api::mesh::anomalies::AnomalyEntry;
use weft_base::{ShellCommand, counted};
use weft_proto::traffic_names::{OUTSIDE, UNKNOWN_DESTINATION, is_service};

use self::anomalies::with_change;
use self::recent_call::{FailedRequest, RecentCall};
use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::verdict::{
    CheckProblem, CheckResult, CheckVerdict, fail_if_marked, pass_if_no_problems,
};

/// Minimum percentage of failed requests for a call to be reported.
const FAILED_MIN_PERCENT: u64 = 1;
/// Minimum percentage of retried requests for a call to be reported.
const RETRIED_MIN_PERCENT: u64 = 10;
/// Minimum number of rejected requests per minute for a call to be reported.
const REFUSED_MIN: u64 = 3;
/// Reason ID for a destination service that uses a different protocol than configured.
const WRONG_PROTOCOL: &str = "proxy.wrong_protocol";

pub(crate) const MESH_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "calls.failing",
        condition: "calls between services succeed",
        hint: "run weft explain call with the names of both services",
        evaluate: failing,
    },
    DiagnosticCheck {
        id: "calls.retried",
        condition: "calls succeed at the first attempt",
        hint: "find the failing instance with weft tap",
        evaluate: retried,
    },
    DiagnosticCheck {
        id: "calls.denied",
        condition: "no call is denied for lack of an intention",
        hint: "create an intention that allows the call, or one that denies it explicitly",
        evaluate: denied,
    },
    DiagnosticCheck {
        id: "calls.protocol",
        condition: "services use their configured protocol",
        hint: "set Protocol in the service-defaults of the service: weft config write",
        evaluate: protocol,
    },
    DiagnosticCheck {
        id: "calls.refused",
        condition: "proxies do not reject requests",
        hint: "run weft explain with the reason id",
        evaluate: refused,
    },
];

/// Formats a call for messages, such as `web to db`.
fn describe_call(call: &RecentCall) -> String {
    let destination = match &*call.destination {
        OUTSIDE => "hosts outside the mesh",
        UNKNOWN_DESTINATION if call.is_from_gateway => "a route without a service",
        UNKNOWN_DESTINATION => "an address without a service",
        service => service,
    };
    format!("{} to {destination}", call.source)
}

fn is_failing(call: &RecentCall) -> bool {
    call.always_fails()
        || (call.exceeds_threshold(call.failures, FAILED_MIN_PERCENT) && !call.has_recovered())
}

/// Builds the problem for a call. Its suspected causes are derived from the failure reason in `sample`.
fn call_problem(
    call: &RecentCall,
    sample: Option<&FailedRequest>,
    all: &[RecentCall],
    text: String,
) -> CheckProblem {
    let source = &*call.source;
    let destination = &*call.destination;
    let reason = sample.map_or("", |sample| &sample.reason);
    let problem = CheckProblem::new(text);
    if !is_service(destination) {
        let problem = problem.about("service", source);
        return match reason {
            "" => problem,
            "gateway.no_service" => problem
                .with_remedy("weft explain gateway.no_service")
                .suspecting("check", "config.status"),
            reason => problem.with_remedy(format!("weft explain {reason}")),
        };
    }
    let remedy = ShellCommand::new("weft explain call")
        .arg(source)
        .arg(destination);
    let problem = problem
        .with_remedy(remedy)
        .about_call(source.to_owned(), destination.to_owned());
    let calls_of = |problem: CheckProblem, caller: &str| {
        let onward = all.iter().filter(|other| other.source == caller);
        onward.fold(problem, |problem, other| {
            problem.suspecting_call(caller, &other.destination)
        })
    };
    match reason.split_once('.').unwrap_or_default() {
        // The request reached the application, which may be failing or slow because of its own upstream calls.
        ("", _) | ("proxy", "timeout" | "client_gone" | "application_gone") => {
            let problem = calls_of(problem, destination).suspecting("service", destination);
            // Group all callers of a failing application under a single finding.
            let is_alike = |other: &&RecentCall| {
                other.destination == destination
                    && other
                        .samples
                        .first()
                        .is_some_and(|one| one.reason == reason)
                    && is_failing(other)
            };
            match all.iter().find(is_alike) {
                Some(first) => problem.suspecting_call(&first.source, destination),
                None => problem,
            }
        }
        ("authz", "unavailable") => calls_of(problem, source),
        ("identity" | "tls", _) => problem
            .suspecting("check", "gossip.clocks")
            .suspecting("check", "ca.provider"),
        ("intention", "unknown") | ("proxy", "endpoints_unknown") => problem
            .suspecting("node", sample.map_or("", |sample| &sample.node))
            .suspecting("check", "servers.leader"),
        ("intention", _) if call.is_from_gateway => problem.suspecting("service", source),
        ("intention" | "jwt" | "authz" | "http", _)
        | ("proxy", "rate" | "limit" | "wrong_protocol") => problem,
        _ => problem
            .suspecting_call(source, destination)
            .suspecting("service", destination)
            .suspecting("entry", &format!("service-resolver/{destination}")),
    }
}

fn failing(facts: &CheckFacts) -> CheckResult {
    let calls = RecentCall::all(facts);
    let anomalies = facts
        .anomalies()
        .map(|found| found.anomalies.as_slice())
        .unwrap_or_default();
    let calls = calls?;
    fail_if_marked(calls.iter().filter(|call| is_failing(call)).map(|call| {
        let share = if call.always_fails() {
            "all".to_owned()
        } else {
            format!("{} % of the", call.percent(call.failures))
        };
        let reason = call
            .reasons
            .iter()
            .max_by_key(|(_, count)| **count)
            .map(|(reason, _)| format!(" ({reason})"));
        let sample = call.samples.iter().find(|sample| !sample.cause.is_empty());
        let cause = sample
            .map(|sample| format!(": {}", sample.cause))
            .or(reason)
            .unwrap_or_default();
        let mut text = format!("{share} requests from {} fail{cause}", describe_call(call));
        if let Some(anomaly) = anomalies
            .iter()
            .find(|one| one.source == call.source && one.destination == call.destination)
        {
            text = with_change(anomaly, &text);
        }
        if sample.is_some_and(|sample| sample.reason.is_empty()) {
            text += &denied_dependency(&call.destination, &calls, anomalies);
        }
        (
            call.always_fails() || call.mostly_fails(),
            call_problem(call, sample, &calls, text),
        )
    }))
}

/// Returns a message suffix if a new deny intention blocks one of the upstream calls of `service`, or an empty string
/// otherwise. An explicit deny is not a finding, but it can explain why `service` returns errors.
fn denied_dependency(service: &str, calls: &[RecentCall], anomalies: &[AnomalyEntry]) -> String {
    let mut denied = calls
        .iter()
        .filter(|call| call.is_denied_on_purpose && call.source == service);
    let text = denied.find_map(|call| {
        let anomaly = anomalies
            .iter()
            .find(|one| one.source == service && one.destination == call.destination)?;
        Some(with_change(
            anomaly,
            &format!(
                "; an intention now denies calls from {}",
                describe_call(call)
            ),
        ))
    });
    text.unwrap_or_default()
}

fn retried(facts: &CheckFacts) -> CheckResult {
    let calls = RecentCall::all(facts)?;
    let retried = calls.iter().filter(|call| {
        !is_failing(call) && call.exceeds_threshold(call.retries, RETRIED_MIN_PERCENT)
    });
    let retried = retried.map(|call| {
        let text = format!(
            "{} % of the requests from {} are retried",
            call.percent(call.retries),
            describe_call(call)
        );
        call_problem(call, None, &calls, text).with_remedy(
            ShellCommand::new("weft tap")
                .arg(&call.destination)
                .switch("failures"),
        )
    });
    pass_if_no_problems(retried, CheckVerdict::Warning)
}

/// Warns about rejected requests in calls that `calls.failing` does not report.
///
/// `is_relevant` selects the relevant samples. `describe` receives the call's description, the number of selected requests
/// and one sample.
fn refusals(
    facts: &CheckFacts,
    is_relevant: fn(&FailedRequest) -> bool,
    describe: fn(&str, u64, &FailedRequest) -> Option<String>,
) -> CheckResult {
    let calls = RecentCall::all(facts)?;
    let found = calls
        .iter()
        .filter(|call| !is_failing(call) && !call.has_recovered())
        .filter_map(|call| {
            let relevant = call.samples.iter().filter(|sample| is_relevant(sample));
            // Prefer a sample with details, which only the proxy that rejected the request records.
            let sample = relevant
                .clone()
                .min_by_key(|sample| sample.detail.is_empty())?;
            let text = describe(
                &describe_call(call),
                relevant.map(FailedRequest::count).sum(),
                sample,
            )?;
            Some(call_problem(call, Some(sample), &calls, text))
        });
    pass_if_no_problems(found, CheckVerdict::Warning)
}

fn denied(facts: &CheckFacts) -> CheckResult {
    refusals(facts, FailedRequest::is_denial, |call, count, sample| {
        Some(format!(
            "intentions denied {} from {call} in the last minute ({})",
            counted(count, "call"),
            sample.reason
        ))
    })
}

fn protocol(facts: &CheckFacts) -> CheckResult {
    refusals(
        facts,
        |sample| sample.reason == WRONG_PROTOCOL,
        |call, _, sample| {
            Some(format!(
                "calls from {call} do not use the configured protocol: {}",
                sample.detail
            ))
        },
    )
}

fn refused(facts: &CheckFacts) -> CheckResult {
    let is_other = |sample: &FailedRequest| {
        !sample.is_denial()
            && !["", WRONG_PROTOCOL, "proxy.client_gone", "tls.closed"].contains(&&*sample.reason)
    };
    refusals(facts, is_other, |call, count, sample| {
        (count >= REFUSED_MIN).then(|| {
            format!(
                "{count} requests from {call} were refused in the last minute ({})",
                sample.reason
            )
        })
    })
}
