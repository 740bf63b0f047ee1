//! Checks of the calls between services in the last minute, in the whole mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use weft_base::shell_word;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts, REFUSALS, TRAFFIC};
use super::text::field_text;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};
use crate::verdict::{CheckProblem, fail_if_marked, pass_without};

/// Minimum number of failed or repeated requests in a minute.
const EVENTS_MIN: u64 = 5;
/// Share of failed requests from which a call is reported, in percent.
const FAILED_MIN_PERCENT: u64 = 1;
/// Share of repeated requests from which a call is reported, in percent.
const RETRIED_MIN_PERCENT: u64 = 10;
/// Number of failures without a success between or after them from which a call always fails.
const STREAK_MIN: u64 = 3;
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

pub(crate) const MESH_CHECKS: &[AgentCheck] = &[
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
        hint: "allow the call with weft intention create SOURCE DESTINATION or a container's label weft.allow, or find out why it is made",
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

/// Number of refused requests, and the newest one, by call and reason.
type RefusalCounts<'a> = BTreeMap<(String, String), (u64, &'a Value)>;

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

/// The newest failed requests of a call first.
fn failures_of<'a>(facts: &'a CheckFacts, call: &'a Value) -> impl Iterator<Item = &'a Value> {
    let rows = facts
        .response(REFUSALS)
        .ok()
        .and_then(|answer| answer["Refusals"].as_array());
    let is_usual = |row: &Value| {
        row["Audited"] == true
            || (row["Progress"] == "first_byte"
                && row["Reason"] == "proxy.client_gone"
                && row["Status"] != 504)
    };
    rows.into_iter().flatten().filter(move |row| {
        row["Source"] == call["Source"]
            && row["Destination"] == call["Destination"]
            && !is_usual(row)
    })
}

/// Whether no request of a call succeeds at present.
fn always_fails(facts: &CheckFacts, call: &Value) -> bool {
    let number = |value: &Value| value.as_u64().unwrap_or_default();
    let (success, since) = (
        number(&call["LastSuccessMillis"]),
        facts.millis_before(RECENT / 2),
    );
    let later = failures_of(facts, call).filter(|row| {
        number(&row["AtMillis"]) + number(&row["TookMicros"]) / 1_000 > success.max(since)
    });
    if later.map(|row| 1 + number(&row["Skipped"])).sum::<u64>() < STREAK_MIN {
        return false;
    }
    // For connections, and for callers without a proxy of weft, the time of the last success is not known.
    let mut steps = call["Series"].as_array().into_iter().flatten().rev();
    let newest = steps.find(|step| number(&step[0]) > 0);
    let reasons: u64 = call["Reasons"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(_, count)| number(count))
        .sum();
    success > 0
        || newest.is_some_and(|step| number(&step[1]) + number(&step[2]) >= number(&step[0]))
        || reasons >= number(&call["Requests"])
}

fn call_problem(call: &Value, text: String) -> CheckProblem {
    let (source, destination) = (field_text(call, "Source"), field_text(call, "Destination"));
    let remedy = match source.as_str() {
        "" => format!("weft tap {} -failures", shell_word(&destination)),
        source => format!(
            "weft explain call {} {}",
            shell_word(source),
            shell_word(&destination)
        ),
    };
    CheckProblem::new(text)
        .with_remedy(remedy)
        .about_call(source, destination)
}

fn failing(facts: &CheckFacts) -> CheckResult {
    let (calls, _) = (calls(facts), facts.response(REFUSALS));
    fail_if_marked(calls?.filter_map(|call| {
        let is_total = always_fails(facts, call);
        let share = if is_total {
            "all".to_owned()
        } else {
            format!("{} of the", percent(call, "Failures"))
        };
        let reasons = call["Reasons"].as_object().into_iter().flatten();
        let reason = reasons
            .max_by_key(|(_, count)| count.as_u64())
            .map(|(reason, _)| format!(" ({reason})"));
        let cause = failures_of(facts, call)
            .find_map(|row| row["Cause"].as_str())
            .map(|cause| format!(": {cause}"));
        let text = format!(
            "{share} requests from {} fail{}",
            describe_call(call),
            cause.or(reason).unwrap_or_default()
        );
        (is_total || is_failing(call)).then(|| (is_total, call_problem(call, text)))
    }))
}

/// The calls that `calls.failing` reports.
fn failing_calls(facts: &CheckFacts) -> Result<BTreeSet<String>, CheckVerdict> {
    Ok(calls(facts)?
        .filter(|call| is_failing(call) || always_fails(facts, call))
        .map(describe_call)
        .collect())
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
) -> Result<RefusalCounts<'_>, CheckVerdict> {
    let since = facts.millis_before(RECENT);
    let mut refusals = BTreeMap::new();
    let rows = facts.response(REFUSALS)?["Refusals"].as_array();
    for row in rows.into_iter().flatten() {
        let reason = field_text(row, "Reason");
        let is_recent = row["AtMillis"].as_u64().is_some_and(|at| at >= since);
        if is_recent && row["Audited"] != true && !reason.is_empty() && is_meant(&reason) {
            let entry = refusals.entry((describe_call(row), reason));
            let (count, shown) = entry.or_insert_with(|| (0, row));
            // Of the two proxies, only the one that has refused knows the details.
            if shown["Detail"] == "" {
                *shown = row;
            }
            *count += 1 + row["Skipped"].as_u64().unwrap_or_default();
        }
    }
    Ok(refusals)
}

fn denied(facts: &CheckFacts) -> CheckResult {
    let (denied, calls) = (
        refusals(facts, |reason| reason.starts_with("intention.")),
        calls(facts),
    );
    let total: BTreeSet<String> = calls?
        .filter(|call| always_fails(facts, call))
        .map(describe_call)
        .collect();
    let denied = denied?
        .into_iter()
        .filter(|((subject, _), _)| !total.contains(subject));
    let denied = denied.map(|((subject, reason), (count, row))| {
        call_problem(
            row,
            format!("{count} calls from {subject} were denied in the last minute ({reason})"),
        )
    });
    pass_without(denied, CheckVerdict::Warning)
}

fn protocol(facts: &CheckFacts) -> CheckResult {
    let wrong = refusals(facts, |reason| reason == WRONG_PROTOCOL)?.into_iter();
    let wrong = wrong.map(|((subject, _), (_, row))| {
        call_problem(
            row,
            format!(
                "calls from {subject} use another protocol than the settings say: {}",
                field_text(row, "Detail")
            ),
        )
    });
    pass_without(wrong, CheckVerdict::Warning)
}

/// All other refusals. Calls that mostly fail have a check of their own.
fn refused(facts: &CheckFacts) -> CheckResult {
    let is_other = |reason: &str| {
        let has_own_check = reason.starts_with("intention.") || reason == WRONG_PROTOCOL;
        !has_own_check && !NORMAL_REASONS.contains(&reason)
    };
    let (refusals, failing) = (refusals(facts, is_other), failing_calls(facts)?);
    let others = refusals?
        .into_iter()
        .filter(|((subject, _), _)| !failing.contains(subject));
    let others = others.map(|((subject, reason), (count, row))| {
        call_problem(
            row,
            format!("{count} requests from {subject} were refused in the last minute ({reason})"),
        )
    });
    pass_without(others, CheckVerdict::Warning)
}
