//! Binds routes to gateways.
//!
//! [`bind`] computes a gateway's effective configuration, and [`route_status`] computes a route's status conditions.
//! Neither reads the catalog directly: inputs other than the config entries come from [`GatewayFacts`].
//!
//! See the Consul docs, "API gateway" and "Ingress gateway", and the Kubernetes Gateway API.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::api_listeners::{ApiGatewayListeners, check_parent};
use super::hostname::HostOrder;
use super::http_rules::{OrderedRule, RuleSettings, ignored_parts, ordered_rules};
use super::limits::ServiceLimits;
use super::route::{GatewayRoute, RouteBody, is_gateway};
use super::{
    BoundGateway, BoundHost, BoundListener, BoundRule, BoundService, BoundTls, ConditionResource,
    GatewayCondition, ingress,
};
use crate::config_entry::api_gateway::PASSTHROUGH;
use crate::config_entry::api_gateway::{ApiGateway, ApiListener, ListenerPolicy, TcpRoute};
use crate::config_entry::filters::RouteFilters;
use crate::config_entry::gateway::IngressTls;
use crate::config_entry::intentions::JwtRequirement;
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};

/// Maximum number of unserved routes reported for one gateway.
const UNSERVED_MAX: usize = 16;

/// `Meta` key that makes a gateway redirect HTTP requests to HTTPS.
const HTTPS_REDIRECT: &str = "weft-https-redirect";

/// Catalog data that route binding needs in addition to the gateway and route entries.
pub trait GatewayFacts {
    /// Returns the protocol of a service in lowercase. Defaults to `tcp`.
    fn protocol(&self, service: &str) -> String;
    /// Returns the mesh services in all namespaces. Used to expand the wildcards of an ingress gateway.
    fn services(&self) -> Vec<String>;
    fn certificate(&self, kind: Kind, name: &str) -> CertificateState;
    /// Returns the state of a certificate entry when it is used as a CA bundle, which needs no private key.
    fn authority(&self, kind: Kind, name: &str) -> CertificateState {
        self.certificate(kind, name)
    }
    /// Returns `true` if intentions deny all traffic from the gateway to the service.
    fn is_denied(&self, _gateway: &str, _service: &str) -> bool {
        false
    }
}

/// State of a certificate's config entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateState {
    /// There is no such entry.
    Missing,
    /// The entry lacks a valid certificate or the matching private key.
    Invalid,
    Usable,
}

/// Binds routes to a gateway and returns its listeners. An unusable route, service or certificate is skipped without
/// affecting the rest.
///
/// `routes` contains all `http-route` and `tcp-route` entries in any order, and is ignored for an ingress gateway.
/// Returns no listeners if `gateway` is neither an API gateway nor an ingress gateway.
#[must_use]
pub fn bind(
    gateway: &ParsedConfigEntry,
    routes: &[Arc<ParsedConfigEntry>],
    facts: &dyn GatewayFacts,
) -> BoundGateway {
    match &gateway.body {
        ConfigEntryBody::ApiGateway(body) => {
            let listeners = ApiGatewayListeners::new(gateway, body, routes, facts);
            let groups = listeners.groups.iter();
            BoundGateway {
                listeners: groups
                    .filter_map(|group| bound_listener(&listeners, group))
                    .collect(),
                conditions: listeners.conditions(),
                unserved_routes: unserved_routes(gateway, body, routes, facts),
            }
        }
        ConfigEntryBody::IngressGateway(body) => ingress::bind(gateway, body, facts),
        _ => BoundGateway::default(),
    }
}

fn unserved_routes(
    entry: &ParsedConfigEntry,
    gateway: &ApiGateway,
    routes: &[Arc<ParsedConfigEntry>],
    facts: &dyn GatewayFacts,
) -> Vec<String> {
    let routes = routes.iter().filter_map(|route| GatewayRoute::new(route));
    let sentences = routes.filter_map(|route| {
        let parents = route.parents().iter();
        let mut own = parents
            .filter(|parent| is_gateway(parent) && entry.name.eq_ignore_ascii_case(&parent.name));
        let why = own.find_map(|parent| match route.refusal(facts) {
            Some(refusal) => Some(refusal.message),
            None => check_parent(entry, gateway, route, &parent.section_name).err(),
        })?;
        Some(format!("{} {}: {why}", route.entry.kind, route.entry.name))
    });
    sentences.take(UNSERVED_MAX).collect()
}

/// Returns the conditions of an `http-route` or `tcp-route`, as in Consul's `Status`. `gateways` must contain the
/// `api-gateway` entries that the route lists as parents. Additional entries are ignored.
#[must_use]
pub fn route_status(
    route: &ParsedConfigEntry,
    gateways: &[Arc<ParsedConfigEntry>],
    facts: &dyn GatewayFacts,
) -> Vec<GatewayCondition> {
    let Some(route) = GatewayRoute::new(route) else {
        return Vec::new();
    };
    let refusal = route.refusal(facts);
    let accepted = match &refusal {
        None => GatewayCondition::new(
            "Accepted",
            true,
            "Accepted",
            accepted_text(route),
            ConditionResource::NONE,
        ),
        Some(refusal) => GatewayCondition::new(
            "Accepted",
            false,
            refusal.reason,
            refusal.message.clone(),
            ConditionResource::NONE,
        ),
    };
    let mut out = vec![accepted];
    for parent in route.parents() {
        let resource = ConditionResource {
            kind: &parent.kind,
            name: &parent.name,
            section: &parent.section_name,
        };
        let mut gateways = gateways.iter().filter_map(|entry| match &entry.body {
            ConfigEntryBody::ApiGateway(body) => Some((&**entry, body)),
            _ => None,
        });
        let gateway = gateways
            .find(|(entry, _)| is_gateway(parent) && entry.name.eq_ignore_ascii_case(&parent.name));
        let (reason, message) = match (gateway, &refusal) {
            (None, _) => (
                "GatewayNotFound",
                format!("there is no api-gateway {:?}", parent.name),
            ),
            (Some(_), Some(_)) => ("FailedToBind", "the route is not accepted".to_owned()),
            (Some((entry, body)), None) => {
                match check_parent(entry, body, route, &parent.section_name) {
                    Ok(()) => ("Bound", "the route is bound".to_owned()),
                    Err(why) => ("FailedToBind", why),
                }
            }
        };
        let is_bound = reason == "Bound";
        out.push(GatewayCondition::new(
            "Bound", is_bound, reason, message, resource,
        ));
        if is_bound {
            out.extend(denied_calls(resource, &route.services(), facts));
        }
    }
    out
}

fn accepted_text(route: GatewayRoute<'_>) -> String {
    let ignored = match route.body {
        RouteBody::Http(route) => ignored_parts(route),
        RouteBody::Tcp(_) => Vec::new(),
    };
    match &ignored[..] {
        [] => "the route can be served".to_owned(),
        ignored => format!("the route can be served, but {}", ignored.join("; ")),
    }
}

/// Returns an `IntentionDenied` condition if intentions deny traffic from the gateway to any of `services`. Consul has
/// no such condition.
pub(super) fn denied_calls(
    resource: ConditionResource<'_>,
    services: &[&str],
    facts: &dyn GatewayFacts,
) -> Option<GatewayCondition> {
    let gateway = resource.name;
    let denied = services.iter();
    let mut denied: Vec<&str> = denied
        .copied()
        .filter(|service| facts.is_denied(gateway, service))
        .collect();
    denied.sort_unstable();
    denied.dedup();
    let message = format!(
        "no intention allows service {gateway:?} to call {}",
        denied.join(", ")
    );
    (!denied.is_empty())
        .then(|| GatewayCondition::new("Allowed", false, "IntentionDenied", message, resource))
}

/// Returns `true` if the gateway entry enables redirects to HTTPS.
pub(super) fn has_https_redirect(entry: &ParsedConfigEntry) -> bool {
    entry.body.meta().get(HTTPS_REDIRECT).map(String::as_str) == Some("true")
}

/// Merges listeners with the same port, protocol and host name into one. Returns `None` if the group has a conflict, or
/// is a non-HTTP listener without routes.
fn bound_listener(listeners: &ApiGatewayListeners<'_>, group: &[usize]) -> Option<BoundListener> {
    let states = || group.iter().filter_map(|at| listeners.states.get(*at));
    let first = states().next()?;
    let is_http = !["tcp", PASSTHROUGH].contains(&first.listener.protocol.as_str());
    let routes = listeners.routes_of(group);
    if first.conflict.is_some() || (!is_http && routes.is_empty()) {
        return None;
    }
    let has_tls = states().any(|state| state.has_tls);
    let tls = has_tls.then(|| {
        let mut certificates = Vec::new();
        for certificate in states().flat_map(|state| &state.certificates) {
            if !certificates.contains(certificate) {
                certificates.push(certificate.clone());
            }
        }
        let all: Vec<&ApiListener> = states().map(|state| state.listener).collect();
        let mut problems = states().flat_map(|state| &state.certificate_problems);
        BoundTls {
            certificates,
            client_authority: states().find_map(|state| state.client_authority.clone()),
            ..tls_settings(listeners.gateway, &all, problems.next().is_some())
        }
    });
    let policies = |field: fn(&ApiListener) -> &Option<ListenerPolicy>| {
        let policies = states().filter_map(move |state| field(state.listener).as_ref());
        let mut tokens = policies.filter_map(|policy| policy.jwt.as_ref());
        tokens.find(|jwt: &&JwtRequirement| !jwt.providers.is_empty())
    };
    let defaults = listeners.gateway.defaults.as_ref();
    let settings = RuleSettings {
        defaults: defaults.map(ServiceLimits::from).unwrap_or_default(),
        default_jwt: policies(|listener| &listener.default),
        override_jwt: policies(|listener| &listener.override_policy),
        client_networks: states()
            .filter_map(|state| state.listener.client_networks.clone())
            .collect(),
    };
    let refused: Vec<_> = states()
        .flat_map(|state| state.refused_routes.clone())
        .collect();
    let sizes = states().filter_map(|state| state.listener.max_request_headers_kb);
    Some(BoundListener {
        name: first.listener.name.clone(),
        port: u16::try_from(first.listener.port).ok()?,
        protocol: first.listener.protocol.clone(),
        hostname: first.hostname.clone(),
        redirects_to_https: is_http && !has_tls && has_https_redirect(listeners.entry),
        tls,
        hosts: bound_hosts(&first.hostname, &routes, &refused, &settings),
        max_request_headers_kb: sizes.max().unwrap_or_default(),
    })
}

/// Returns the TLS settings for a group of merged listeners, excluding certificates. Settings that no listener
/// specifies are inherited from the gateway.
fn tls_settings(gateway: &ApiGateway, listeners: &[&ApiListener], is_broken: bool) -> BoundTls {
    let text = |own: fn(&ApiListener) -> &String, general: &String| {
        let mut set = listeners.iter().map(|listener| own(listener));
        let own = set.find(|text| !text.is_empty());
        own.unwrap_or(general).clone()
    };
    let general: &IngressTls = &gateway.tls;
    let mut suites = listeners.iter().map(|listener| &listener.tls.cipher_suites);
    let suites = suites.find(|suites| !suites.is_empty());
    let names_certificates = listeners
        .iter()
        .any(|listener| !listener.tls.certificates.is_empty());
    BoundTls {
        certificates: Vec::new(),
        client_authority: None,
        // Do not fall back to the mesh certificate if a configured certificate is invalid, because clients expect the
        // configured certificate.
        uses_mesh_certificate: general.enabled && !names_certificates && !is_broken,
        min_version: text(|listener| &listener.tls.min_version, &general.min_version),
        max_version: text(|listener| &listener.tls.max_version, &general.max_version),
        cipher_suites: suites.unwrap_or(&general.cipher_suites).clone(),
    }
}

/// Groups the rules of a listener's routes by host name. Rules from the `refused` routes still match requests, but do
/// not forward them to any service.
fn bound_hosts(
    listener: &str,
    routes: &[GatewayRoute<'_>],
    refused: &[GatewayRoute<'_>],
    settings: &RuleSettings<'_>,
) -> Vec<BoundHost> {
    let mut hosts: BTreeMap<HostOrder, Vec<OrderedRule>> = BTreeMap::new();
    for (at, route) in routes.iter().chain(refused).enumerate() {
        let name = &route.entry.name;
        let mut rules = match route.body {
            RouteBody::Http(body) => ordered_rules(name, body, settings),
            RouteBody::Tcp(body) => {
                vec![OrderedRule::only(tcp_rule(name, body, &settings.defaults))]
            }
        };
        if at >= routes.len() {
            rules.iter_mut().for_each(OrderedRule::refuse);
        }
        for ordered in &mut rules {
            ordered
                .rule
                .filters
                .client_networks
                .extend_from_slice(&settings.client_networks);
        }
        let mut names = route.hosts_on(listener);
        names.sort_unstable();
        names.dedup();
        for name in names {
            let all = hosts.entry(HostOrder::new(&name)).or_default();
            // A TCP connection has a single destination, so only the first TCP route in name order is used.
            if matches!(route.body, RouteBody::Http(_)) || all.is_empty() {
                all.extend(rules.iter().cloned());
            }
        }
    }
    let hosts = hosts.into_iter();
    let hosts = hosts.filter(|(_, rules)| !rules.is_empty());
    hosts
        .map(|(host, mut rules)| {
            rules.sort_by(|a, b| a.order.cmp(&b.order));
            BoundHost {
                hostname: host.hostname,
                rules: rules.into_iter().map(|ordered| ordered.rule).collect(),
            }
        })
        .collect()
}

fn tcp_rule(name: &str, route: &TcpRoute, defaults: &ServiceLimits) -> BoundRule {
    let services = route.services.iter().map(|service| {
        let limits = service.limits.as_ref();
        let limits = limits.map(ServiceLimits::from).unwrap_or_default();
        let limits = limits.or(defaults);
        BoundService {
            name: service.name.clone(),
            weight: service.weight.unwrap_or(1),
            limits: limits.limits,
            passive_health_check: limits.passive_health_check,
            ..BoundService::default()
        }
    });
    BoundRule {
        source: format!("tcp-route {name}"),
        filters: RouteFilters {
            client_networks: Vec::from_iter(route.client_networks.clone()),
            ..RouteFilters::default()
        },
        services: services.collect(),
        ..BoundRule::default()
    }
}
