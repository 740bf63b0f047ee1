//! Detects services that have no instances left but are still called or referenced.

use std::collections::BTreeSet;

use crate::diagnostic_check::DiagnosticCheck;
use crate::entries::{entry_name, gateway_targets, targets};
use crate::facts::{AgentCheck, CheckFacts};
use crate::known_services::KnownServices;
use crate::mesh::empty_upstreams;
use crate::services::changes::{MISSING_TIME, RESTART_TIME, change_age, removals};
use crate::text::{listed, rounded_duration};
use crate::verdict::{CheckProblem, CheckResult, CheckVerdict, fail_if_marked};

pub(crate) const MESH_CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "services.gone",
    condition: "no service that is still in use has lost its last instance",
    hint: "start or register the service again",
    evaluate: gone,
}];

fn gone(facts: &CheckFacts) -> CheckResult {
    let known = KnownServices::read(facts)?;
    let mut problems = Vec::new();
    for removal in removals(facts)?.into_values() {
        let name = &removal.name;
        let node = &removal.node;
        let age = change_age(facts, removal);
        if known.has_instances(name) || !(RESTART_TIME..MISSING_TIME).contains(&age) {
            continue;
        }
        let callers = failing_callers(facts, &known, name);
        let dependents = dependents(facts, name);
        let callers = callers?;
        let dependents = dependents?;
        let usage = match (callers.is_empty(), dependents.is_empty()) {
            (false, _) => format!("called by {}", listed(&callers)),
            (true, false) => format!("used by {}", listed(&dependents)),
            (true, true) => continue,
        };
        let instance = removal
            .before
            .as_ref()
            .map_or(name, |instance| &instance.id);
        let author = match removal.author.as_str() {
            "" => String::new(),
            author => format!(" with the token {author:?}"),
        };
        let text = format!(
            "{name} has no instances, but is still {usage}: its last instance, {instance} on {node}, was deregistered {} ago{author}",
            rounded_duration(age)
        );
        let problem = CheckProblem::new(text).with_remedy(format!(
            "start or register {name} again; its log on {node} may show why it was deregistered"
        ));
        problems.push((
            !callers.is_empty(),
            problem.about("service", name).suspecting("node", node),
        ));
    }
    fail_if_marked(problems)
}

/// Returns the registered services that have recently failed to call `service`.
fn failing_callers(
    facts: &CheckFacts,
    known: &KnownServices,
    service: &str,
) -> Result<BTreeSet<String>, CheckVerdict> {
    // Ignore calls that succeeded recently, for example through a failover or redirect.
    let recent_millis = facts.millis_before(RESTART_TIME / 2);
    let calls = facts.traffic()?.calls.iter().filter(|call| {
        call.destination.eq_ignore_ascii_case(service)
            && call.failures + call.refusals > 0
            && call.last_success_millis < recent_millis
    });
    let callers = calls.map(|call| call.source.clone());
    Ok(callers
        .filter(|caller| known.has_instances(caller))
        .collect())
}

/// Returns the services that have `service` as an upstream, and the config entries that route to it.
fn dependents(facts: &CheckFacts, service: &str) -> Result<BTreeSet<String>, CheckVerdict> {
    let is_service = |name: &str| name.eq_ignore_ascii_case(service);
    let proxies = facts.mesh_proxies()?.proxies.iter();
    let callers = proxies.filter(|proxy| empty_upstreams(&proxy.upstreams).any(is_service));
    let mut found: BTreeSet<String> = callers.map(|proxy| proxy.service.clone()).collect();
    let (own, others): (Vec<_>, Vec<_>) = facts
        .entries()?
        .iter()
        .partition(|entry| is_service(&entry.name) && entry.kind.starts_with("service-"));
    // A virtual service, which only routes to other services, does not need instances.
    let is_virtual = own
        .iter()
        .any(|entry| entry.redirect.is_some() || !targets(entry).into_iter().all(is_service));
    if !is_virtual {
        let routes = others.into_iter().filter(|entry| {
            targets(entry)
                .into_iter()
                .chain(gateway_targets(entry))
                .any(is_service)
        });
        found.extend(routes.map(entry_name));
    }
    Ok(found)
}
