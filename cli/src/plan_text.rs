//! Formats the server-computed plan that describes the effects of a config entry change.

use weft_api::config_entries::{ConfigChangeResponse, PlannedDecisionChange, PlannedRouteChange};
use weft_api::mesh::discovery_chain::{ChainRouteSummary, ChainShareSummary};
use weft_base::terminal::printable_line;

/// Maximum number of instances to list by name for a route target. Above this limit, only the count is shown.
const INSTANCES_MAX: usize = 3;

/// Returns a description of each call that currently has traffic and that the plan would deny.
pub(super) fn denied_calls(plan: &ConfigChangeResponse) -> Vec<String> {
    plan.decisions
        .iter()
        .filter(|decision| decision.requests_per_minute > 0.0 && decision.after == "deny")
        .map(describe_decision)
        .collect()
}

/// Formats a plan's warnings, route changes and authorization changes as indented lines.
pub(super) fn effects(plan: &ConfigChangeResponse) -> Vec<String> {
    let mut lines = Vec::new();
    for warning in &plan.warnings {
        lines.push(format!("  warning: {warning}"));
    }
    for change in &plan.routes {
        lines.push(format!("  routes to {}", called_by(change)));
        let before = routes(&change.before);
        let after = routes(&change.after);
        let removed = before.iter().filter(|route| !after.contains(route));
        lines.extend(removed.map(|route| format!("    - {route}")));
        let added = after.iter().filter(|route| !before.contains(route));
        lines.extend(added.map(|route| format!("    + {route}")));
    }
    for decision in &plan.decisions {
        lines.push(format!("  {}", describe_decision(decision)));
    }
    lines.iter().map(|line| printable_line(line)).collect()
}

/// Formats a service and its callers, for example `db, called by web, api`.
fn called_by(change: &PlannedRouteChange) -> String {
    let service = &change.service;
    if change.callers.is_empty() {
        format!("{service}, which no service calls")
    } else {
        format!("{service}, called by {}", change.callers.join(", "))
    }
}

pub(super) fn routes(routes: &[ChainRouteSummary]) -> Vec<String> {
    let lines = routes.iter().map(route);
    lines.map(|line| printable_line(&line)).collect()
}

/// Formats a route as one line, for example `path /api*: 80 % db v1 (n1/db-1), 20 % db v2 (n1/db-2); timeout 5s`.
fn route(route: &ChainRouteSummary) -> String {
    let shares: Vec<String> = route.shares.iter().map(share).collect();
    let timeout = match route.timeout_millis {
        0 => String::new(),
        millis => {
            let timeout = std::time::Duration::from_millis(millis);
            format!("; timeout {}", weft_proto::duration::format(timeout))
        }
    };
    let target = if shares.is_empty() {
        "nowhere".to_owned()
    } else {
        shares.join(", ")
    };
    format!("{}: {target}{timeout}", route.matches)
}

fn share(share: &ChainShareSummary) -> String {
    let percent = match share.percent {
        Some(percent) if percent < 100.0 => format!("{percent} % "),
        _ => String::new(),
    };
    let subset = match share.subset.as_str() {
        "" => String::new(),
        subset => format!(" {subset}"),
    };
    let instances = match &share.instances[..] {
        [] => "no instance".to_owned(),
        all if all.len() > INSTANCES_MAX => format!("{} instances", all.len()),
        all => all.join(", "),
    };
    let failover = match &share.failover[..] {
        [] => String::new(),
        all => format!(", else {}", all.join(", ")),
    };
    format!("{percent}{}{subset} ({instances}){failover}", share.service)
}

/// Formats a changed authorization decision, for example `web => db would be denied (31 requests a minute)`.
fn describe_decision(decision: &PlannedDecisionChange) -> String {
    let rate = match decision.requests_per_minute {
        rate if rate <= 0.0 => "no requests lately".to_owned(),
        rate if rate < 1.0 => "less than one request a minute".to_owned(),
        rate if rate < 1.5 => "one request a minute".to_owned(),
        rate => format!("{rate:.0} requests a minute"),
    };
    let after = match decision.after.as_str() {
        "allow" => "allowed",
        "deny" => "denied",
        "permissions" => "decided for each request",
        other => other,
    };
    format!(
        "{} => {} would be {after} ({rate})",
        decision.source, decision.destination
    )
}
