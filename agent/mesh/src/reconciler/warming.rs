//! Implements warming, as in Envoy: a sidecar does not use configuration until all of its data has arrived from the
//! servers.
//!
//! While warming, a new proxy does not listen, and a running proxy keeps the previous version of the affected
//! upstreams. Intention and certificate updates for a running proxy are never delayed.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_proxy::config::TcpOrUnixAddress;
use weft_proxy::plan::{ServicePlan, UpstreamPlan};

use crate::compile::compiled_mesh::CompiledMesh;
use crate::inputs::pending_data::PendingData;
use crate::problem::{ProblemSeverity, ProxyProblem};

/// Reason ID reported while a proxy is waiting for data.
pub(super) const WARMING: &str = "proxy.warming";
/// Label for a proxy's own settings in the list of pending items, which otherwise contains upstream names.
const SETTINGS: &str = "its own settings";

/// The parts of a plan that were compiled from incomplete data.
pub(super) struct PendingParts {
    /// True if the proxy's config entries or intentions are pending.
    pub(super) has_settings: bool,
    /// Pending upstreams, identified by [`UpstreamPlan::service`].
    pub(super) upstreams: BTreeSet<String>,
}

/// Removes the pending parts from `plan`, unless their wait in `waits` has timed out. `before` is the currently active
/// plan. Returns a problem that describes what the proxy is waiting for.
pub(super) fn hold_back(
    plan: &mut ServicePlan,
    before: Option<&ServicePlan>,
    parts: PendingParts,
    waits: &mut PendingData,
    now: Duration,
) -> Option<ProxyProblem> {
    let running = before.filter(|before| before.leaf.is_some());
    let mut pending = parts.upstreams;
    if parts.has_settings && running.is_none() {
        pending.insert(SETTINGS.to_owned());
    }
    // Start the timeout only once the certificate has arrived, because the servers may not be up before then.
    if plan.leaf.is_none() {
        pending.clear();
    }
    let (overdue, is_waiting) = waits.update(&plan.id, pending.clone(), now);
    if !is_waiting {
        return None;
    }
    pending.retain(|name| !overdue.contains(name));
    let effect = if let Some(running) = running {
        keep_upstreams(plan, running, &pending);
        "a change applies"
    } else {
        // Withhold the certificate. Without it, no proxy (including Envoy) listens or reports readiness.
        plan.leaf = None;
        "the proxy gets its certificate and listens"
    };
    let names = Vec::from_iter(pending).join(", ");
    let detail = format!("{effect} once the servers have sent the data for {names}");
    Some(ProxyProblem {
        severity: ProblemSeverity::Warning,
        ..ProxyProblem::new(WARMING, detail)
    })
}

/// Returns the IDs of the sidecars and gateways that are waiting for data.
pub(super) fn proxies(compiled: &CompiledMesh) -> impl Iterator<Item = &str> {
    let sidecars = compiled.problems.iter().filter_map(|(id, problems)| {
        let is_warming = problems.iter().any(|problem| problem.reason == WARMING);
        is_warming.then_some(id.as_str())
    });
    sidecars.chain(compiled.waiting_gateways.iter().map(String::as_str))
}

/// Replaces the upstreams for `services` with their previous versions from `before`.
fn keep_upstreams(plan: &mut ServicePlan, before: &ServicePlan, services: &BTreeSet<String>) {
    let is_pending = |upstream: &UpstreamPlan| services.contains(&*upstream.service());
    plan.upstreams.retain(|upstream| !is_pending(upstream));
    for kept in before.upstreams.iter().filter(|kept| is_pending(kept)) {
        // The registration may have reassigned the port to another service.
        let listens = !matches!(kept.bind, TcpOrUnixAddress::Tcp(at) if at.port() == 0);
        if !listens || plan.upstreams.iter().all(|other| other.bind != kept.bind) {
            plan.upstreams.push(kept.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_identity::ca::SpiffeId;
    use weft_proxy::plan::LeafPlan;

    use super::*;

    /// Builds a plan with a certificate. `upstreams` lists the name and local port of each upstream.
    fn plan(upstreams: &[(&str, u16)]) -> ServicePlan {
        let upstreams = upstreams.iter().map(|(name, port)| UpstreamPlan {
            name: (*name).into(),
            bind: TcpOrUnixAddress::Tcp(([127, 0, 0, 1], *port).into()),
            branches: Vec::new(),
            routes: Vec::new(),
            idle_timeout: Duration::ZERO,
            max_connections: 1,
            max_pending: 1,
            http: None,
        });
        ServicePlan {
            leaf: Some(LeafPlan {
                spiffe: SpiffeId::parse("spiffe://test.consul/ns/default/dc/dc1/svc/web").unwrap(),
                serial: String::new(),
                chain: String::new(),
                key: weft_identity::Secret::new(String::new()),
            }),
            upstreams: upstreams.collect(),
            ..ServicePlan::default()
        }
    }

    fn parts(has_settings: bool, upstreams: &[&str]) -> PendingParts {
        let upstreams = upstreams.iter().map(|name| (*name).to_owned()).collect();
        PendingParts {
            has_settings,
            upstreams,
        }
    }

    #[test]
    fn new_proxy_waits_at_most_ten_seconds_after_certificate_arrives() {
        for (has_settings, upstreams) in [(true, &[][..]), (false, &["db"])] {
            let mut waits = PendingData::default();
            let mut before = None;
            for (second, has_leaf, listens) in [
                (0, false, false),
                (60, true, false),
                (69, true, false),
                (70, true, true),
                (71, true, true),
            ] {
                let mut new = plan(&[("db", 1)]);
                new.leaf.take_if(|_| !has_leaf);
                let problem = hold_back(
                    &mut new,
                    before.as_ref(),
                    parts(has_settings, upstreams),
                    &mut waits,
                    Duration::from_secs(second),
                );
                assert_eq!(new.leaf.is_some(), listens, "at {second}");
                assert_eq!(problem.is_some(), has_leaf && !listens, "at {second}");
                before = Some(new);
            }
        }
    }

    #[test]
    fn running_proxy_keeps_previous_version_of_pending_upstreams() {
        let before = plan(&[("api", 1), ("db", 2), ("db#2", 3)]);
        for (compiled, pending, expected) in [
            (
                &[("api", 4), ("db", 5)][..],
                "db",
                &[("api", 4), ("db", 2), ("db#2", 3)][..],
            ),
            (&[("api", 1), ("new", 4)], "new", &[("api", 1)]),
            (&[("api", 2), ("db", 1)], "db", &[("api", 2), ("db#2", 3)]),
        ] {
            let mut new = plan(compiled);
            let mut waits = PendingData::default();
            hold_back(
                &mut new,
                Some(&before),
                parts(true, &[pending]),
                &mut waits,
                Duration::ZERO,
            );
            assert_eq!(new, plan(expected));
        }
    }
}
