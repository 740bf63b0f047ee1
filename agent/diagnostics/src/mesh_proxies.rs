//! Checks of the proxies on all machines.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::agent::is_loopback;
use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts, CheckScope, MESH_PROXIES, SELF};
use super::mesh::upstreams_of;
use super::text::{field_text, rounded_duration};
use super::verdict::{CheckProblem, CheckResult, CheckVerdict, pass_if_empty, pass_if_no_problems};

/// Maximum acceptable delay for a configuration change to reach a proxy.
const DELAY_MAX: Duration = Duration::from_secs(10);
/// Minimum remaining validity of a leaf certificate. Renewal normally happens long before this threshold.
const LEAF_MIN: Duration = Duration::from_mins(10);

pub(crate) const MESH_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "proxies.behind",
        condition: "all proxies have the newest configuration",
        hint: "weft proxy status on that machine shows the problem; see servers.leader if all proxies are outdated",
        evaluate: behind,
    },
    DiagnosticCheck {
        id: "proxies.expiring",
        condition: "the certificates of all proxies are renewed in time",
        hint: "find the reason in the log of that machine's agent (leaf.*), and with weft ca status",
        evaluate: expiring,
    },
    DiagnosticCheck {
        id: "proxies.upstreams",
        condition: "every upstream on other machines has a healthy instance",
        hint: "correct the name in the registration of the calling service, or start the called service",
        evaluate: upstreams,
    },
    DiagnosticCheck {
        id: "proxies.loopback",
        condition: "proxies call each other at addresses that other machines can reach",
        hint: "register the called service without an address, or with an address that other machines can reach",
        evaluate: loopback,
    },
];

fn proxies(facts: &CheckFacts) -> Result<Vec<&Value>, CheckVerdict> {
    let proxies = facts.response(MESH_PROXIES)?["Proxies"].as_array();
    match proxies.into_iter().flatten().collect::<Vec<_>>() {
        none if none.is_empty() => Err(CheckVerdict::skipped("there are no proxies")),
        proxies => Ok(proxies),
    }
}

/// Formats a proxy as `<id> on <node>`.
fn describe_proxy(proxy: &Value) -> String {
    format!(
        "{} on {}",
        field_text(proxy, "ID"),
        field_text(proxy, "Node")
    )
}

fn behind(facts: &CheckFacts) -> CheckResult {
    let behind = proxies(facts)?.into_iter().filter_map(|proxy| {
        let delay = Duration::from_millis(proxy["BehindMillis"].as_u64()?);
        let subject = describe_proxy(proxy);
        let text = rounded_duration(delay);
        (delay > DELAY_MAX).then(|| {
            CheckProblem::new(format!(
                "the configuration of {subject} has been out of date for {text}"
            ))
            .suspecting("node", &field_text(proxy, "Node"))
            .suspecting("service", &field_text(proxy, "Service"))
        })
    });
    pass_if_no_problems(behind, CheckVerdict::Warning)
}

/// Warns about leaf certificates that expire soon. Expired and missing certificates are covered by the
/// `mesh.certificates` check.
fn expiring(facts: &CheckFacts) -> CheckResult {
    let expiring = proxies(facts)?.into_iter().filter_map(|proxy| {
        let end = proxy["LeafExpiresMillis"].as_u64()?;
        let left = Duration::from_millis(end.checked_sub(facts.now.get())?);
        let subject = describe_proxy(proxy);
        let text = rounded_duration(left);
        (left < LEAF_MIN).then(|| format!("the certificate of {subject} expires in {text}"))
    });
    pass_if_empty(expiring.collect(), CheckVerdict::Warning)
}

/// Warns about upstreams without endpoints. In `weft check`, the local agent's proxies are skipped because
/// `mesh.upstreams` covers them.
fn upstreams(facts: &CheckFacts) -> CheckResult {
    let node = facts.node_name()?;
    let mut proxies = proxies(facts)?;
    proxies.retain(|proxy| facts.scope != CheckScope::Command || proxy["Node"] != node.as_str());
    upstreams_of(facts, &proxies)
}

/// Warns about loopback endpoints that no proxy on the caller's machine listens on.
fn loopback(facts: &CheckFacts) -> CheckResult {
    let about = facts.response(SELF);
    let proxies = proxies(facts);
    if is_loopback(&about?["Member"], "Addr") {
        return Err(CheckVerdict::skipped("the cluster is on one machine"));
    }
    let proxies = proxies?;
    let port = |address: &str| address.rsplit(':').next().map(str::to_owned);
    let listeners: BTreeSet<(String, String)> = proxies
        .iter()
        .filter_map(|proxy| Some((field_text(proxy, "Node"), port(proxy["Listen"].as_str()?)?)))
        .collect();
    let mut lost = BTreeSet::new();
    for proxy in &proxies {
        for upstream in proxy["Upstreams"].as_array().into_iter().flatten() {
            let endpoints = upstream["Endpoints"].as_array().into_iter().flatten();
            for endpoint in endpoints.filter_map(Value::as_str) {
                let is_local = endpoint.starts_with("127.") || endpoint.starts_with("[::1]");
                let listener = port(endpoint).map(|port| (field_text(proxy, "Node"), port));
                if is_local && listener.is_none_or(|listener| !listeners.contains(&listener)) {
                    let name = field_text(upstream, "Name");
                    let subject = describe_proxy(proxy);
                    lost.insert(format!("{subject} cannot reach {name} at {endpoint}"));
                }
            }
        }
    }
    pass_if_empty(lost.into_iter().collect(), CheckVerdict::Warning)
}
