//! Binds the services of an `ingress-gateway` to its listeners.
//!
//! Assigns default host names and expands wildcards to services. Ingress gateways have no route entries: each service's
//! own routing configuration applies.
//!
//! See the Consul docs, "Ingress gateway".

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::service_name::ServiceName;

use super::api_listeners::NO_SDS;
use super::bind::{GatewayFacts, denied_calls, has_https_redirect};
use super::hostname::{ANY_HOST, HostOrder, normalise};
use super::limits::ServiceLimits;
use super::{
    BoundGateway, BoundHost, BoundListener, BoundRule, BoundService, BoundTls, ConditionResource,
    GatewayCondition,
};
use crate::config_entry::gateway::{IngressGateway, IngressListener, IngressService};
use crate::config_entry::{Kind, ParsedConfigEntry};
use crate::mesh::{is_wildcard, stands_for};

pub(super) fn bind(
    entry: &ParsedConfigEntry,
    gateway: &IngressGateway,
    facts: &dyn GatewayFacts,
) -> BoundGateway {
    let binder = IngressBinder {
        entry,
        gateway,
        facts,
    };
    let mut out = BoundGateway::default();
    for listener in &gateway.listeners {
        let Ok(port) = u16::try_from(listener.port) else {
            continue;
        };
        let (hosts, mut problems) = binder.hosts(listener);
        let has_sds = binder.has_sds(listener);
        if has_sds {
            problems.push(NO_SDS.to_owned());
        }
        let name = port.to_string();
        let resource = ConditionResource {
            kind: Kind::IngressGateway.as_str(),
            name: &entry.name,
            section: &name,
        };
        out.conditions.push(match &problems[..] {
            [] => GatewayCondition::new(
                "ResolvedRefs",
                true,
                "ResolvedRefs",
                "all services can be served",
                resource,
            ),
            problems => GatewayCondition::new(
                "ResolvedRefs",
                false,
                if has_sds {
                    "InvalidCertificateRef"
                } else {
                    "InvalidDiscoveryChain"
                },
                problems.join("; "),
                resource,
            ),
        });
        let services = hosts.iter().flat_map(|host| &host.rules);
        let services = services.flat_map(|rule| &rule.services);
        let services: Vec<&str> = services.map(|service| service.name.as_str()).collect();
        out.conditions
            .extend(denied_calls(resource, &services, facts));
        let is_http = listener.protocol != "tcp";
        if !is_http && hosts.is_empty() {
            continue;
        }
        let tls = binder.tls(listener);
        out.listeners.push(BoundListener {
            name,
            port,
            protocol: listener.protocol.clone(),
            hostname: ANY_HOST.to_owned(),
            redirects_to_https: is_http && tls.is_none() && has_https_redirect(entry),
            tls,
            hosts,
            max_request_headers_kb: 0,
        });
    }
    out
}

struct IngressBinder<'a> {
    entry: &'a ParsedConfigEntry,
    gateway: &'a IngressGateway,
    facts: &'a dyn GatewayFacts,
}

impl IngressBinder<'_> {
    /// Returns the listener's hosts, and an error message for each service that the listener cannot serve.
    fn hosts(&self, listener: &IngressListener) -> (Vec<BoundHost>, Vec<String>) {
        let mut hosts = BTreeMap::new();
        let mut problems = Vec::new();
        for service in &listener.services {
            let is_wildcard = is_wildcard(&service.name);
            let names = if is_wildcard {
                self.unlisted_wildcard_services(listener, &service.name)
            } else {
                vec![service.name.clone()]
            };
            for name in names {
                let protocol = self.facts.protocol(&name);
                if protocol == listener.protocol {
                    self.add_service(&mut hosts, listener, service, &name);
                } else if !is_wildcard {
                    problems.push(format!(
                        "service {name:?} has protocol {protocol}, and the listener {}",
                        listener.protocol
                    ));
                }
            }
        }
        block_unserved_namespace_hosts(&mut hosts, listener);
        let hosts = hosts
            .into_iter()
            .map(|(host, rules): (HostOrder, _)| BoundHost {
                hostname: host.hostname,
                rules,
            });
        (hosts.collect(), problems)
    }

    /// Returns the services that match `wildcard` and are not explicitly listed on the listener.
    fn unlisted_wildcard_services(
        &self,
        listener: &IngressListener,
        wildcard: &str,
    ) -> Vec<String> {
        let is_listed = |name: &String| {
            let mut listed = listener.services.iter();
            listed.any(|service| service.name.eq_ignore_ascii_case(name))
        };
        let mut names = self.facts.services();
        names.retain(|name| stands_for(wildcard, name) && !is_listed(name));
        names.sort_unstable();
        names
    }

    /// Adds a rule for the service `name` to `hosts`. `service` provides the settings, and is the wildcard entry if the
    /// service is not explicitly listed.
    fn add_service(
        &self,
        hosts: &mut BTreeMap<HostOrder, Vec<BoundRule>>,
        listener: &IngressListener,
        service: &IngressService,
        name: &str,
    ) {
        let defaults = self.gateway.defaults.as_ref();
        let defaults = defaults.map(ServiceLimits::from).unwrap_or_default();
        let limits = ServiceLimits::from(service).or(&defaults);
        let rule = BoundRule {
            source: format!("service {name} of ingress-gateway {}", self.entry.name),
            services: vec![BoundService {
                name: name.to_owned(),
                weight: 1,
                request_headers: service.request_headers.iter().cloned().collect(),
                response_headers: service.response_headers.iter().cloned().collect(),
                limits: limits.limits,
                passive_health_check: limits.passive_health_check,
            }],
            ..BoundRule::default()
        };
        let names = match &service.hosts[..] {
            _ if listener.protocol == "tcp" => vec![ANY_HOST.to_owned()],
            [] => vec![default_host(ServiceName::parse(name))],
            hosts => hosts.iter().map(|host| normalise(host)).collect(),
        };
        for name in names {
            let rules = hosts.entry(HostOrder::new(&name)).or_default();
            rules.push(rule.clone());
        }
    }

    /// Returns `true` if the listener needs certificates from a secret discovery service (SDS).
    fn has_sds(&self, listener: &IngressListener) -> bool {
        let own = listener.tls.as_ref().and_then(|tls| tls.sds.as_ref());
        let mut services = listener.services.iter();
        self.gateway.tls.sds.is_some()
            || own.is_some()
            || services.any(|service| service.tls.as_ref().is_some_and(|tls| tls.sds.is_some()))
    }

    /// Returns the listener's TLS settings, falling back to the gateway's TLS settings for unset fields.
    fn tls(&self, listener: &IngressListener) -> Option<BoundTls> {
        let general = &self.gateway.tls;
        let own = listener.tls.as_ref().unwrap_or(general);
        let is_enabled = general.enabled || own.enabled;
        let has_sds = self.has_sds(listener);
        let text = |own: &String, general: &String| match own.as_str() {
            "" => general.clone(),
            own => own.to_owned(),
        };
        (is_enabled || has_sds).then(|| BoundTls {
            certificates: Vec::new(),
            client_authority: None,
            // If SDS is configured, clients expect the SDS certificate, so do not serve the mesh certificate.
            uses_mesh_certificate: is_enabled && !has_sds,
            min_version: text(&own.min_version, &general.min_version),
            max_version: text(&own.max_version, &general.max_version),
            cipher_suites: match &own.cipher_suites[..] {
                [] => general.cipher_suites.clone(),
                suites => suites.to_vec(),
            },
        })
    }
}

/// Returns the default host name for a service that does not set `Hosts`.
fn default_host(service: ServiceName<'_>) -> String {
    let host = if service.is_in_default() {
        format!("{}.ingress.*", service.name())
    } else {
        format!("{}.ingress.{}.*", service.name(), service.namespace())
    };
    host.to_ascii_lowercase()
}

/// Prevents the wildcard host of a service in `default` from matching requests for other namespaces.
///
/// For example, if `shop/web` is not served, `web.ingress.*` would match `web.ingress.shop.ns.consul`. This function
/// adds a host with no rules for each such missing service in the listener's namespaces.
fn block_unserved_namespace_hosts(
    hosts: &mut BTreeMap<HostOrder, Vec<BoundRule>>,
    listener: &IngressListener,
) {
    let listed = listener
        .services
        .iter()
        .map(|service| ServiceName::parse(&service.name));
    let listed: BTreeSet<_> = listed.filter(|listed| !listed.is_in_default()).collect();
    let in_default = hosts
        .keys()
        .filter_map(|host| host.hostname.strip_suffix(".ingress.*"));
    let mut closed = Vec::new();
    for name in in_default {
        let same = listed
            .iter()
            .filter(|listed| listed.covers(listed.sibling(name)));
        for service in same.map(|listed| listed.sibling(name)) {
            if !hosts.contains_key(&HostOrder::new(&default_host(service))) {
                closed.push(HostOrder::new(&format!(
                    "{name}.ingress.{}.ns.*",
                    service.namespace()
                )));
            }
        }
    }
    for host in closed {
        hosts.entry(host).or_default();
    }
}
