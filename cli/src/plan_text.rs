//! Describes the effects of a change of config entries, as the servers have planned them.

use serde_json::Value;
use weft_base::terminal::printable_line;

use super::output::field_text;

/// Maximum number of instances of a target that are named.
const INSTANCES_MAX: usize = 3;

/// The calls with traffic that a plan denies, as sentences.
pub(super) fn denied_calls(plan: &Value) -> Vec<String> {
    let decisions = plan["Decisions"].as_array().into_iter().flatten();
    let has_traffic = |decision: &&Value| {
        decision["RequestsPerMinute"]
            .as_f64()
            .is_some_and(|rate| rate > 0.0)
    };
    decisions
        .filter(has_traffic)
        .filter(|decision| decision["After"] == "deny")
        .map(decided)
        .collect()
}

/// The warnings, routes and decisions of a plan, indented.
pub(super) fn effects(plan: &Value) -> Vec<String> {
    let items = |name: &str| plan[name].as_array().into_iter().flatten();
    let mut lines = Vec::new();
    let warnings = items("Warnings").filter_map(Value::as_str);
    lines.extend(warnings.map(|warning| format!("  warning: {warning}")));
    for service in items("Routes") {
        lines.push(format!("  routes to {}", called_by(service)));
        let [before, after] = ["Before", "After"].map(|state| routes(&service[state]));
        let removed = before.iter().filter(|route| !after.contains(route));
        lines.extend(removed.map(|route| format!("    - {route}")));
        let added = after.iter().filter(|route| !before.contains(route));
        lines.extend(added.map(|route| format!("    + {route}")));
    }
    lines.extend(items("Decisions").map(|decision| format!("  {}", decided(decision))));
    lines.iter().map(|line| printable_line(line)).collect()
}

/// A service and its callers: `db, called by web, api`.
fn called_by(service: &Value) -> String {
    let callers = service["Callers"].as_array().into_iter().flatten();
    let callers: Vec<&str> = callers.filter_map(Value::as_str).collect();
    let name = field_text(service, "Service");
    match callers.is_empty() {
        true => format!("{name}, which no service calls"),
        false => format!("{name}, called by {}", callers.join(", ")),
    }
}

pub(super) fn routes(routes: &Value) -> Vec<String> {
    let routes = routes.as_array().into_iter().flatten();
    routes.map(|one| printable_line(&route(one))).collect()
}

/// A route in one line: `path /api*: 80 % db v1 (n1/db-1), 20 % db v2 (n1/db-2); timeout 5s`.
fn route(route: &Value) -> String {
    let shares = route["Shares"].as_array().into_iter().flatten();
    let shares: Vec<String> = shares.map(share).collect();
    let timeout = match route["TimeoutMillis"].as_u64().unwrap_or_default() {
        0 => String::new(),
        millis => {
            let timeout = std::time::Duration::from_millis(millis);
            format!("; timeout {}", weft_proto::duration::format(timeout))
        }
    };
    let target = match shares.is_empty() {
        true => "nowhere".to_owned(),
        false => shares.join(", "),
    };
    format!("{}: {target}{timeout}", field_text(route, "Matches"))
}

fn share(share: &Value) -> String {
    let texts = |name: &str| -> Vec<&str> {
        let texts = share[name].as_array().into_iter().flatten();
        texts.filter_map(Value::as_str).collect()
    };
    let percent = match share["Percent"].as_f64() {
        Some(percent) if percent < 100.0 => format!("{percent} % "),
        _ => String::new(),
    };
    let [service, subset] = ["Service", "Subset"].map(|name| field_text(share, name));
    let subset = match subset.is_empty() {
        true => subset,
        false => format!(" {subset}"),
    };
    let instances = match &texts("Instances")[..] {
        [] => "no instance".to_owned(),
        all if all.len() > INSTANCES_MAX => format!("{} instances", all.len()),
        all => all.join(", "),
    };
    let failover = match &texts("Failover")[..] {
        [] => String::new(),
        all => format!(", else {}", all.join(", ")),
    };
    format!("{percent}{service}{subset} ({instances}){failover}")
}

/// A call whose permission would change: `web => db would be denied (31 requests a minute)`.
fn decided(decision: &Value) -> String {
    let [source, destination, after] =
        ["Source", "Destination", "After"].map(|name| field_text(decision, name));
    let rate = decision["RequestsPerMinute"].as_f64().unwrap_or_default();
    let rate = match rate {
        rate if rate <= 0.0 => "no requests lately".to_owned(),
        rate if rate < 1.0 => "less than one request a minute".to_owned(),
        rate if rate < 1.5 => "one request a minute".to_owned(),
        rate => format!("{rate:.0} requests a minute"),
    };
    let after = match after.as_str() {
        "allow" => "allowed",
        "deny" => "denied",
        "permissions" => "decided for each request",
        other => other,
    };
    format!("{source} => {destination} would be {after} ({rate})")
}
