//! Steps for calls made by a gateway: whether it listens for external clients, has a route, and rejects requests
//! itself.

use weft_catalog::config_entry::Kind;

use super::CallCase;
use crate::explanation::ExplainStep;
use crate::observed::ObservedFailure;
use crate::remedy::{on_node, read_entry};
use crate::step_kind::{ANSWER, LIMITS, PROXIES, UPSTREAM};

/// Reason ID reported when a gateway is configured but cannot listen on one of its ports.
const LISTEN: &str = "gateway.listen";
/// Reason ID reported when the proxy process has exited or is unresponsive.
pub(super) const PROCESS: &str = "proxy.process";
/// Severity of problems that stop traffic.
const CRITICAL: &str = "critical";

/// Returns a failed step with the first critical problem of a calling gateway that is not listening, or `None` if there
/// is no such gateway.
pub(super) fn gateway_not_listening(case: &CallCase<'_>) -> Option<ExplainStep> {
    let cluster = &case.facts.cluster;
    let mut gateways = case.caller.proxies.iter();
    gateways.find_map(|gateway| {
        let is_gateway = weft_mesh::is_served_gateway(&gateway.row.service.kind);
        let observed = cluster.proxy(gateway.node(), gateway.id());
        let observed = observed.filter(|_| is_gateway)?;
        let mut problems = observed.problems.iter();
        let problem = problems.find(|problem| {
            let is_not_listening =
                observed.listen.is_empty() || [LISTEN, PROCESS].contains(&problem.reason.as_str());
            is_not_listening && problem.severity == CRITICAL
        })?;
        let node = cluster.node_name(gateway.node());
        let text = format!(
            "{} on {node} does not listen: {}",
            gateway.id(),
            problem.detail
        );
        Some(
            PROXIES
                .failed(text)
                .because(&*problem.reason)
                .with_remedy(on_node(
                    if problem.reason == PROCESS {
                        "systemctl restart weft-proxy"
                    } else {
                        "weft proxy status"
                    },
                    &node,
                )),
        )
    })
}

/// Checks whether the gateway has a route to the destination, based on the configuration probed by the gateway's agent.
pub(super) fn route(case: &CallCase<'_>, id: &str) -> ExplainStep {
    let gateway = &case.caller.name;
    let name = &case.destination.name;
    let has_no_route = case
        .facts
        .cluster
        .probes()
        .any(|(_, result)| result.has_no_route);
    // The proxy configuration contains only the final target of a redirect, so a redirected service would appear to
    // have no route.
    let is_redirected = case.called_services().len() > 1;
    if !has_no_route || is_redirected || gateway_not_listening(case).is_some() {
        return UPSTREAM.ok(format!("{id} is a gateway and needs no upstream"));
    }
    let remedy = format!(
        "weft check -only=config # then name {name} in Services of a route or listener, and {gateway} in the route's Parents"
    );
    UPSTREAM
        .failed(format!("the gateway {gateway} has no route to {name}"))
        .because("call.no_upstream")
        .with_remedy(remedy)
}

/// Builds the step for a request that the gateway rejected without calling the service. Returns `None` for any other
/// failure.
pub(super) fn own_response(
    case: &CallCase<'_>,
    failure: &ObservedFailure<'_>,
) -> Option<ExplainStep> {
    let request = failure.request;
    let gateway = &case.caller.name;
    let reason = request.reason.as_str();
    if !case.caller.is_gateway() || !request.outbound || !request.upstream.is_empty() {
        return None;
    }
    let kind = match reason.split_once('.')? {
        ("proxy", "rate") => LIMITS,
        ("jwt" | "authz" | "gateway", _) => ANSWER,
        _ => return None,
    };
    let refused = match request.status {
        0 => "connections".to_owned(),
        status => format!("requests with status {status}"),
    };
    let text = format!(
        "the gateway {gateway} refuses {refused}: {}",
        super::non_empty(&request.detail, reason)
    );
    let remedy = match (reason, only_provider(case)) {
        (
            "jwt.issuer" | "jwt.audience" | "jwt.signature" | "jwt.keys_unavailable",
            Some(provider),
        ) => read_entry(Kind::JwtProvider, &provider)
            .comment("compare its issuer, audiences and keys with the tokens")
            .into(),
        ("proxy.rate", _) => format!(
            "if these requests are legitimate, raise the rate limit of {gateway} or of its route"
        ),
        _ => format!("weft explain {reason}"),
    };
    Some(kind.failed(text).because(reason).with_remedy(remedy))
}

/// Returns the `jwt-provider` used by the routes to the destination, if there is exactly one provider.
fn only_provider(case: &CallCase<'_>) -> Option<String> {
    let routes = weft_mesh::GatewayRoutes::read(case.facts.cluster.reader, &case.caller.name)?;
    let rules = routes
        .listeners
        .iter()
        .flat_map(|listener| &listener.hosts)
        .flat_map(|host| &host.rules);
    let own = rules.filter(|rule| {
        rule.services
            .iter()
            .any(|service| service.name == case.destination.name)
    });
    let mut providers = own
        .flat_map(|rule| &rule.tokens)
        .flat_map(|token| &token.providers);
    let first = providers.next()?;
    providers
        .all(|other| other.name == first.name)
        .then(|| first.name.clone())
}
