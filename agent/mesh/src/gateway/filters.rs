//! Adds the inputs that gateway filters need in addition to routes: the gateway's `service-defaults`, its instance
//! count, and upstreams for authorization services.

use std::collections::BTreeSet;

use weft_catalog::config_entry::{ConfigEntryBody, Kind};
use weft_catalog::gateway::bind::GatewayFacts as _;
use weft_proto::v1;
use weft_proxy::filter::rate::RateLimitPlan;

use super::ports::GatewayPortCompiler;
use crate::chain::entries::is_http;
use crate::compile::{authorizers, proxy};
use crate::problem::{ProblemSeverity, ProxyProblem};

/// Completes the route filters in `ports`, and returns the gateway-wide rate limits. See [`authorizers::refuse_ports`]
/// for `reserved`.
pub(super) fn complete(
    ports: &mut GatewayPortCompiler<'_>,
    gateway: &v1::Service,
    reserved: &BTreeSet<u16>,
) -> Vec<RateLimitPlan> {
    let reader = ports.reader;
    let general = authorizers::of_service(
        &gateway.name,
        &gateway.kind,
        &mut |kind, name| reader.entry(kind, name),
        &mut ports.problems,
    );
    // Use a deny-all placeholder until the authorizers are loaded. The gateway keeps its previous plan in the meantime.
    let mut general = general.unwrap_or_else(|| vec![Default::default()]);
    authorizers::refuse_ports(&mut general, reserved, &mut ports.problems);
    let rates = match reader
        .entry(Kind::ServiceDefaults, &gateway.name)
        .flatten()
        .as_deref()
        .map(|entry| &entry.body)
    {
        Some(ConfigEntryBody::ServiceDefaults(defaults)) => {
            defaults.rate_limits.as_ref().map(proxy::rates)
        }
        _ => None,
    };
    let rates = rates.unwrap_or_default();
    if !(general.is_empty() && rates.is_empty())
        && ports
            .upstreams
            .iter()
            .any(|upstream| upstream.http.is_none())
    {
        let what = "RateLimits and builtin/ext-authz apply to requests: the tcp and tls listeners of the gateway are served without them";
        ports.problems.push(ProxyProblem {
            severity: ProblemSeverity::Warning,
            ..ProxyProblem::new("gateway.setting", what)
        });
    }
    let mut authorizer_services = BTreeSet::new();
    for filters in ports
        .upstreams
        .iter_mut()
        .flat_map(|upstream| &mut upstream.routes)
        .map(|route| &mut route.filters)
    {
        filters.authorizers.splice(..0, general.iter().cloned());
        authorizer_services.extend(authorizers::services(&filters.authorizers));
        if filters.rate_limits.iter().any(|limit| limit.shared) {
            filters.instances = reader.instance_count(&gateway.name);
        }
    }
    for service in authorizer_services {
        if !is_http(&reader.protocol(&service)) {
            ports.problems.push(authorizers::protocol_problem(&service));
        }
        ports.own_upstream(&service);
    }
    rates
}
