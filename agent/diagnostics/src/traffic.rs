//! Checks of the calls between services in the last minute, in the whole mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts, REFUSALS, TRAFFIC};
use super::text::field_text;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};

/// Minimum number of failed or repeated requests in a minute.
const EVENTS_MIN: u64 = 5;
/// Share of failed requests from which a call is reported, in percent.
const FAILED_MIN_PERCENT: u64 = 1;
/// Share of repeated requests from which a call is reported, in percent.
const RETRIED_MIN_PERCENT: u64 = 10;
/// Age up to which refused requests are reported.
const RECENT: Duration = Duration::from_mins(1);
/// The called service speaks another protocol than its settings say.
const WRONG_PROTOCOL: &str = "proxy.wrong_protocol";
/// Ends of connections that are no problem: clients that leave, and proxies that stop or are replaced.
const NORMAL_REASONS: [&str; 8] = [
    "proxy.client_gone",
    "proxy.drained",
    "proxy.idle",
    "proxy.retiring",
    "proxy.taken_over",
    "tls.closed",
    "tls.no_word",
    "tls.not_tls",
];

pub(crate) const COMMAND_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "calls.failing",
        condition: "calls between services succeed",
        hint: "weft explain call SOURCE DESTINATION finds the cause; weft explain REASON describes each reason",
        evaluate: failing,
    },
    DiagnosticCheck {
        id: "calls.retried",
        condition: "calls succeed at the first attempt",
        hint: "one instance fails, and others answer instead: compare them with weft tap DESTINATION -failures",
        evaluate: retried,
    },
    DiagnosticCheck {
        id: "calls.denied",
        condition: "services only call what they may call",
        hint: "allow the call with weft intention create SOURCE DESTINATION, or find out why it is made",
        evaluate: denied,
    },
    DiagnosticCheck {
        id: "calls.protocol",
        condition: "services speak the protocol of their settings",
        hint: "set Protocol in the service-defaults of the service: weft config write",
        evaluate: protocol,
    },
    DiagnosticCheck {
        id: "calls.refused",
        condition: "proxies refuse no requests",
        hint: "weft explain REASON describes each reason",
        evaluate: refused,
    },
];

/// Number of refused requests, and the details of the newest one, by call and reason.
type RefusalCounts = BTreeMap<(String, String), (u64, String)>;

/// Whether `part` is at least this share of the requests of a call, and large enough to count.
fn is_notable(call: &Value, part: &str, percent_min: u64) -> bool {
    let number = |name: &str| call[name].as_u64().unwrap_or_default();
    let events = number(part);
    events >= EVENTS_MIN && events * 100 >= number("Requests") * percent_min
}

/// Caller and called service, in words.
fn describe_call(row: &Value) -> String {
    let (source, destination) = (field_text(row, "Source"), field_text(row, "Destination"));
    let source = if source.is_empty() {
        "an unknown caller"
    } else {
        &source
    };
    format!("{source} to {destination}")
}

fn percent(call: &Value, part: &str) -> String {
    let number = |name: &str| call[name].as_f64().unwrap_or_default();
    let percent = number(part) * 100.0 / number("Requests").max(1.0);
    format!("{percent:.0} %")
}

fn calls(facts: &CheckFacts) -> Result<impl Iterator<Item = &Value>, CheckVerdict> {
    let calls = facts.response(TRAFFIC)?["Calls"].as_array();
    let calls = calls.into_iter().flatten();
    // The last row can have the sum of further calls, without names.
    Ok(calls.filter(|call| !field_text(call, "Destination").is_empty()))
}

fn is_failing(call: &Value) -> bool {
    is_notable(call, "Failures", FAILED_MIN_PERCENT)
}

fn failing(facts: &CheckFacts) -> CheckResult {
    let failing = calls(facts)?.filter(|call| is_failing(call)).map(|call| {
        let (subject, share) = (describe_call(call), percent(call, "Failures"));
        let reasons = call["Reasons"].as_object().into_iter().flatten();
        let reason = reasons.max_by_key(|(_, count)| count.as_u64());
        match reason {
            Some((reason, _)) => format!("{share} of the requests from {subject} fail ({reason})"),
            None => format!("{share} of the requests from {subject} fail"),
        }
    });
    pass_if_empty(failing.collect(), CheckVerdict::Warning)
}

fn retried(facts: &CheckFacts) -> CheckResult {
    let retried = calls(facts)?
        .filter(|call| !is_failing(call) && is_notable(call, "Retries", RETRIED_MIN_PERCENT));
    let retried = retried.map(|call| {
        let (subject, share) = (describe_call(call), percent(call, "Retries"));
        format!("{share} of the requests from {subject} are repeated")
    });
    pass_if_empty(retried.collect(), CheckVerdict::Warning)
}

/// Requests refused in the last minute.
fn refusals(
    facts: &CheckFacts,
    is_meant: impl Fn(&str) -> bool,
) -> Result<RefusalCounts, CheckVerdict> {
    let since = facts.millis_before(RECENT);
    let mut refusals = BTreeMap::new();
    let rows = facts.response(REFUSALS)?["Refusals"].as_array();
    for row in rows.into_iter().flatten() {
        let reason = field_text(row, "Reason");
        let is_recent = row["AtMillis"].as_u64().is_some_and(|at| at >= since);
        if is_recent && row["Audited"] != true && !reason.is_empty() && is_meant(&reason) {
            let entry = refusals.entry((describe_call(row), reason));
            let (count, _) = entry.or_insert_with(|| (0, field_text(row, "Detail")));
            *count += 1 + row["Skipped"].as_u64().unwrap_or_default();
        }
    }
    Ok(refusals)
}

fn denied(facts: &CheckFacts) -> CheckResult {
    let denied = refusals(facts, |reason| reason.starts_with("intention."))?.into_iter();
    let denied = denied.map(|((subject, reason), (count, _))| {
        format!("{count} calls from {subject} were denied in the last minute ({reason})")
    });
    pass_if_empty(denied.collect(), CheckVerdict::Warning)
}

fn protocol(facts: &CheckFacts) -> CheckResult {
    let wrong = refusals(facts, |reason| reason == WRONG_PROTOCOL)?.into_iter();
    let wrong = wrong.map(|((subject, _), (_, detail))| {
        format!("calls from {subject} use another protocol than the settings say: {detail}")
    });
    pass_if_empty(wrong.collect(), CheckVerdict::Warning)
}

/// All other refusals. Calls that mostly fail have a check of their own.
fn refused(facts: &CheckFacts) -> CheckResult {
    let is_other = |reason: &str| {
        let has_own_check = reason.starts_with("intention.") || reason == WRONG_PROTOCOL;
        !has_own_check && !NORMAL_REASONS.contains(&reason)
    };
    let (refusals, calls) = (refusals(facts, is_other), calls(facts));
    let failing = calls?.filter(|call| is_failing(call));
    let failing: BTreeSet<String> = failing.map(describe_call).collect();
    let others = refusals?.into_iter();
    let others = others.filter(|((subject, _), _)| !failing.contains(subject));
    let others = others.map(|((subject, reason), (count, _))| {
        format!("{count} requests from {subject} were refused in the last minute ({reason})")
    });
    pass_if_empty(others.collect(), CheckVerdict::Warning)
}
