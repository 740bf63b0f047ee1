//! Converts the plan of a proxy to the resources of an Envoy that replaces it. Pure functions.
//!
//! Owns: [`EnvoyResources`], and the rule for what Envoy cannot do: a setting is left out with a warning, and a policy that
//! restricts access denies it.
//! Never: reads the catalog. Weft's own proxy runs with the same plan.

mod caller_set;
mod callers;
mod cluster;
mod listener;
mod route;
mod route_match;
mod short_forms;
#[cfg(test)]
mod tests;
mod tls;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use envoy_types::pb::envoy::config::route::v3::RouteConfiguration;
use envoy_types::pb::envoy::extensions::filters::http::rbac::v3::{Rbac as HttpRbac, RbacPerRoute};
use envoy_types::pb::google::protobuf::Any;
use envoy_types::util::pack_any;
use weft_mesh::{ProblemSeverity, ProxyProblem};
use weft_proxy::config::{PlaintextPolicy, TcpOrUnixAddress};
use weft_proxy::plan::{InboundPlan, MeshTrust, PeerTrustPlan, ServicePlan, UpstreamPlan};

use self::callers::CallerAccess;
use self::tls::TlsMaterial;

/// Resources by name.
pub type ResourceMap = BTreeMap<String, Any>;

/// The whole configuration of an Envoy.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EnvoyResources {
    pub clusters: ResourceMap,
    /// Endpoints of the clusters with the same names.
    pub endpoints: ResourceMap,
    pub listeners: ResourceMap,
    pub routes: ResourceMap,
    /// Parts of the plan that Envoy does not carry out.
    pub problems: BTreeSet<ProxyProblem>,
}

/// The resources for a plan; `None`: the service has no certificate yet.
#[must_use]
pub fn envoy_resources(
    plan: &ServicePlan,
    trust: &MeshTrust,
    peers: &[Arc<PeerTrustPlan>],
) -> Option<EnvoyResources> {
    let tls = TlsMaterial::new(plan.leaf.as_ref()?, trust, peers);
    let mut out = EnvoyResources::default();
    if let Some(inbound) = &plan.inbound {
        out.add_inbound(inbound, &tls);
    }
    for upstream in &plan.upstreams {
        // Without a port of its own, an upstream belongs to the port for redirected connections.
        let has_listener = !matches!(&upstream.bind, TcpOrUnixAddress::Tcp(at) if at.port() == 0);
        if has_listener {
            out.add_upstream(upstream, &tls);
        }
    }
    if plan.captured.is_some() {
        out.ignore(
            "Mode transparent: the application has to call the local ports of its upstreams",
        );
    }
    if plan.log.is_some() {
        out.ignore("AccessLogs");
    }
    if plan.tracing.is_some() {
        out.ignore("tracing");
    }
    for id in tls.revoked() {
        let text = format!(
            "{id} has revoked certificates: Envoy refuses also its new ones until the revoked ones have expired"
        );
        out.report("envoy.denied", text, ProblemSeverity::Warning);
    }
    Some(out)
}

impl EnvoyResources {
    fn add_inbound(&mut self, plan: &InboundPlan, tls: &TlsMaterial<'_>) {
        let access = CallerAccess::new(plan, tls, self);
        let application = cluster::application_cluster(plan);
        let name = application.name.clone();
        self.clusters.insert(name, pack_any(application));
        let access = match plan.http {
            None => Some(access),
            Some(_) => {
                let rules = RbacPerRoute {
                    rbac: Some(HttpRbac {
                        rules: Some(access.rules()),
                        ..HttpRbac::default()
                    }),
                };
                let settings = (listener::ACCESS_FILTER.to_owned(), pack_any(rules));
                let (name, routes) = (listener::PUBLIC, route::inbound_routes(plan));
                let settings = HashMap::from([settings]);
                self.add_routes(route::route_configuration(name, routes, settings));
                None
            }
        };
        let listener = listener::public_listener(plan, access, tls);
        self.listeners
            .insert(listener.name.clone(), pack_any(listener));
        if plan.plaintext == PlaintextPolicy::Accept {
            let text = "MutualTLSMode permissive: Envoy refuses callers without a certificate";
            self.report("envoy.denied", text.to_owned(), ProblemSeverity::Warning);
        }
        if plan.ports.values().any(|port| *port != plan.application) {
            self.ignore("named ports: callers reach only the default port of the service");
        }
    }

    fn add_upstream(&mut self, upstream: &UpstreamPlan, tls: &TlsMaterial<'_>) {
        let names = cluster::cluster_names(upstream);
        for (name, branch) in names.iter().zip(&upstream.branches) {
            let cluster = cluster::branch_cluster(name, upstream, branch, tls);
            self.clusters.insert(name.clone(), pack_any(cluster));
            let endpoints = cluster::endpoints(name, branch, tls);
            self.endpoints.insert(name.clone(), pack_any(endpoints));
        }
        let targets = upstream.branches.iter().flat_map(|branch| &branch.targets);
        for port in targets.filter_map(|target| target.port.as_deref()) {
            let text = format!(
                "upstream {}: Envoy cannot call the named port {port}, only the default port",
                upstream.name
            );
            self.report("envoy.setting", text, ProblemSeverity::Critical);
        }
        if upstream.http.is_some() {
            if upstream.routes.iter().any(|route| route.fault.is_some()) {
                self.ignore("Fault");
            }
            let routes = route::upstream_routes(upstream, &names);
            let name = listener::route_name(upstream);
            self.add_routes(route::route_configuration(&name, routes, HashMap::new()));
        }
        let first = names.first().map_or(&*upstream.name, String::as_str);
        let listener = listener::upstream_listener(upstream, first);
        self.listeners
            .insert(listener.name.clone(), pack_any(listener));
    }

    fn add_routes(&mut self, routes: RouteConfiguration) {
        self.routes.insert(routes.name.clone(), pack_any(routes));
    }

    /// Reports a setting that has no effect.
    fn ignore(&mut self, setting: &str) {
        let text = format!("Envoy ignores {setting}");
        self.report("envoy.setting", text, ProblemSeverity::Warning);
    }

    /// Reports callers that need a token, which Envoy does not verify.
    fn deny_token(&mut self, source: &str) {
        let text = format!(
            "the intention for callers {source} requires a JSON Web Token, which weft does not set up in Envoy: their requests are denied"
        );
        self.report("envoy.denied", text, ProblemSeverity::Critical);
    }

    fn report(&mut self, reason: &'static str, detail: String, severity: ProblemSeverity) {
        self.problems.insert(ProxyProblem {
            reason,
            detail,
            severity,
        });
    }
}
