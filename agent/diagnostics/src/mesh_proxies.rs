//! Checks of the proxies on all machines.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::mesh::proxies::ClusterProxyEntry;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts, CheckScope};
use super::members::is_loopback;
use super::mesh::{CallingProxy, upstreams_of};
use super::text::rounded_duration;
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

fn proxies(facts: &CheckFacts) -> Result<&[ClusterProxyEntry], CheckVerdict> {
    match facts.mesh_proxies()?.proxies.as_slice() {
        [] => Err(CheckVerdict::skipped("there are no proxies")),
        proxies => Ok(proxies),
    }
}

/// Formats a proxy as `<id> on <node>`.
fn describe_proxy(proxy: &ClusterProxyEntry) -> String {
    format!("{} on {}", proxy.id, proxy.node)
}

fn behind(facts: &CheckFacts) -> CheckResult {
    let behind = proxies(facts)?.iter().filter_map(|proxy| {
        let delay = Duration::from_millis(proxy.behind_millis);
        let subject = describe_proxy(proxy);
        let text = rounded_duration(delay);
        (delay > DELAY_MAX).then(|| {
            CheckProblem::new(format!(
                "the configuration of {subject} has been out of date for {text}"
            ))
            .suspecting("node", &proxy.node)
            .suspecting("service", &proxy.service)
        })
    });
    pass_if_no_problems(behind, CheckVerdict::Warning)
}

/// Warns about leaf certificates that expire soon. Expired and missing certificates are covered by the
/// `mesh.certificates` check.
fn expiring(facts: &CheckFacts) -> CheckResult {
    let expiring = proxies(facts)?.iter().filter_map(|proxy| {
        let end = proxy.leaf_expires_millis?;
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
    let proxies = proxies(facts)?
        .iter()
        .filter(|proxy| facts.scope != CheckScope::Command || proxy.node != node);
    upstreams_of(
        facts,
        proxies.map(|proxy| CallingProxy {
            id: &proxy.id,
            service: &proxy.service,
            upstreams: &proxy.upstreams,
        }),
    )
}

/// Warns about loopback endpoints that no proxy on the caller's machine listens on.
fn loopback(facts: &CheckFacts) -> CheckResult {
    let agent = facts.agent();
    let proxies = proxies(facts);
    if is_loopback(&agent?.member.addr) {
        return Err(CheckVerdict::skipped("the cluster is on one machine"));
    }
    let proxies = proxies?;
    let listeners: BTreeSet<_> = proxies
        .iter()
        .map(|proxy| (&proxy.node, port(&proxy.listen)))
        .collect();
    let mut lost = BTreeSet::new();
    for proxy in proxies {
        for upstream in &proxy.upstreams {
            for endpoint in &upstream.endpoints {
                let is_local = endpoint.starts_with("127.") || endpoint.starts_with("[::1]");
                if is_local && !listeners.contains(&(&proxy.node, port(endpoint))) {
                    let name = &upstream.name;
                    let subject = describe_proxy(proxy);
                    lost.insert(format!("{subject} cannot reach {name} at {endpoint}"));
                }
            }
        }
    }
    pass_if_empty(lost.into_iter().collect(), CheckVerdict::Warning)
}

fn port(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(_, port)| port)
}
