//! Detects security settings in config entries that older proxies would silently ignore.
//!
//! This module lists each such setting, the proxies that it applies to, and the first version that enforces it. Every
//! new setting that rejects requests must be added here. The caller supplies the version that an agent runs.

use weft_proto::service_name::{ServiceName, WILDCARD};
use weft_proto::v1;

use crate::config_entry::api_gateway::{ConfigEntryReference, HttpFilters};
use crate::config_entry::authorization::{EXTENSION, SIDECARS};
use crate::config_entry::service::EnvoyExtension;
use crate::config_entry::{ConfigEntryBody, Kind, ParsedConfigEntry};
use crate::{CatalogState, ReadTrace, mesh};

/// First cluster version in which agents enforce every security setting listed in this module.
pub const ENFORCES_ALL_VERSION: u32 = 6;
const KINDS: [Kind; 7] = [
    Kind::IngressGateway,
    Kind::ServiceIntentions,
    Kind::ServiceDefaults,
    Kind::ProxyDefaults,
    Kind::HttpRoute,
    Kind::TcpRoute,
    Kind::ApiGateway,
];

/// The name of a security setting, and the first cluster version that enforces it.
type Protection = (&'static str, u32);

const CLIENT_NETWORKS: Protection = ("AllowedClientNetworks", 6);
/// Namespaces count as a security setting because an older gateway would route requests for another namespace to a
/// service in `default` with a broader host or path match.
const OTHER_NAMESPACE: Protection = ("a Namespace", 6);
/// Intention wildcard that matches all services in all namespaces.
const ALL_NAMESPACES: &str = "*/*";

impl CatalogState {
    /// Returns the first security setting in `entry` that `proxy` would ignore on an agent running `version`, formatted
    /// as "SETTING of KIND NAME".
    #[must_use]
    pub fn ignored_protection(
        &self,
        entry: &ParsedConfigEntry,
        proxy: &v1::Service,
        version: u32,
    ) -> Option<String> {
        let mut protections = self.protections(entry, proxy).into_iter();
        let (setting, _) = protections.find(|(_, since)| version < *since)?;
        Some(format!("{setting} of {} {}", entry.kind, entry.name))
    }

    /// Runs [`Self::ignored_protection`] on all stored entries and collects the results.
    #[must_use]
    pub fn ignored_protections(&self, proxy: &v1::Service, version: u32) -> Vec<String> {
        if version >= ENFORCES_ALL_VERSION {
            return Vec::new();
        }
        let trace = ReadTrace::off();
        let entries = KINDS
            .into_iter()
            .flat_map(|kind| self.read(&trace).config_entries(kind).rows);
        entries
            .filter_map(|entry| self.ignored_protection(entry, proxy, version))
            .collect()
    }

    fn protections(&self, entry: &ParsedConfigEntry, proxy: &v1::Service) -> Vec<Protection> {
        let is_gateway = |name: &str| {
            proxy.kind == Kind::ApiGateway.as_str() && name.eq_ignore_ascii_case(&proxy.name)
        };
        let is_parent = |parents: &[ConfigEntryReference]| {
            parents.iter().any(|parent| is_gateway(&parent.name))
        };
        match &entry.body {
            ConfigEntryBody::Intentions(_) if restricts_all_namespaces(entry) => {
                let accepts_inbound =
                    [SIDECARS, Kind::TerminatingGateway.as_str()].contains(&&*proxy.kind);
                let applies_to_proxy = [WILDCARD, ALL_NAMESPACES].contains(&&*entry.name)
                    || self.represents(proxy, &entry.name);
                Vec::from_iter(
                    (accepts_inbound && applies_to_proxy).then_some(("the Namespace \"*\"", 6)),
                )
            }
            ConfigEntryBody::ProxyDefaults(body) => {
                extension_protections(&body.envoy_extensions, proxy)
            }
            ConfigEntryBody::ServiceDefaults(body) if self.represents(proxy, &entry.name) => {
                extension_protections(&body.envoy_extensions, proxy)
            }
            ConfigEntryBody::IngressGateway(gateway)
                if proxy.kind == Kind::IngressGateway.as_str()
                    && self.represents(proxy, &entry.name) =>
            {
                let services = gateway
                    .listeners
                    .iter()
                    .flat_map(|listener| &listener.services);
                let others =
                    services.filter(|service| !ServiceName::parse(&service.name).is_in_default());
                others.map(|_| OTHER_NAMESPACE).collect()
            }
            ConfigEntryBody::HttpRoute(route)
                if is_parent(&route.parents) && !entry.service_name().is_in_default() =>
            {
                vec![OTHER_NAMESPACE]
            }
            ConfigEntryBody::ApiGateway(gateway) if is_gateway(&entry.name) => {
                let lists = gateway
                    .listeners
                    .iter()
                    .flat_map(|listener| &listener.client_networks);
                lists.map(|_| CLIENT_NETWORKS).collect()
            }
            ConfigEntryBody::TcpRoute(route) if is_parent(&route.parents) => route
                .client_networks
                .iter()
                .map(|_| CLIENT_NETWORKS)
                .collect(),
            ConfigEntryBody::HttpRoute(route) if is_parent(&route.parents) => {
                let filters = route.rules.iter().flat_map(|rule| {
                    let of_services = rule.services.iter().map(|service| &service.filters);
                    of_services.chain([&rule.filters])
                });
                filters.flat_map(filter_protections).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns `true` if the proxy or gateway accepts requests on behalf of `service`, using that service's
    /// certificate.
    #[must_use]
    pub fn represents(&self, proxy: &v1::Service, service: &str) -> bool {
        if proxy.kind != Kind::TerminatingGateway.as_str() {
            let destination = mesh::destination(proxy);
            return destination
                .as_ref()
                .unwrap_or(&proxy.name)
                .eq_ignore_ascii_case(service);
        }
        let trace = ReadTrace::off();
        let entry = self
            .read(&trace)
            .config_entry(Kind::TerminatingGateway, &proxy.name)
            .rows;
        let linked = entry
            .map(|entry| mesh::linked_services(entry))
            .unwrap_or_default();
        linked.iter().any(|name| mesh::stands_for(name, service))
    }
}

/// Returns `true` if the entry uses the all-namespaces wildcard to restrict calls within `default`. Older versions
/// treat that wildcard as a literal service name, and would allow those calls.
#[must_use]
pub fn restricts_all_namespaces(entry: &ParsedConfigEntry) -> bool {
    let ConfigEntryBody::Intentions(body) = &entry.body else {
        return false;
    };
    let mut restricting = body
        .sources
        .iter()
        .filter(|source| source.action != "allow");
    if entry.name == ALL_NAMESPACES {
        body.jwt.is_some() || restricting.next().is_some()
    } else {
        entry.service_name().is_in_default()
            && restricting.any(|source| source.name == ALL_NAMESPACES)
    }
}

fn extension_protections(extensions: &[EnvoyExtension], proxy: &v1::Service) -> Vec<Protection> {
    // A terminating gateway acts as the sidecar for its linked services.
    let is_terminating = proxy.kind == Kind::TerminatingGateway.as_str();
    let kind = if is_terminating {
        SIDECARS
    } else {
        &proxy.kind
    };
    let authorizers = extensions
        .iter()
        .filter_map(|extension| extension.authorization()?.ok());
    authorizers
        .filter(|arguments| arguments.proxy_type == kind)
        .map(|_| (EXTENSION, 5))
        .collect()
}

fn filter_protections(filters: &HttpFilters) -> impl Iterator<Item = Protection> {
    [
        filters.authorizer.is_some().then_some(("ExtAuthz", 5)),
        filters.client_networks.is_some().then_some(CLIENT_NETWORKS),
        (!filters.rate_limits.is_empty()).then_some(("RateLimits", 5)),
        // A redirect counts as a security setting because it usually forces clients from HTTP to HTTPS.
        filters.redirect.is_some().then_some(("RequestRedirect", 5)),
    ]
    .into_iter()
    .flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ignored_protection_is_reported_only_for_affected_older_proxies() {
        let proxy = |kind: &str, name: &str| v1::Service {
            kind: kind.into(),
            name: name.into(),
            proxy_json: json!({"DestinationServiceName": name}).to_string(),
            ..v1::Service::default()
        };
        let proxies = [
            proxy(SIDECARS, "db"),
            proxy(SIDECARS, "web"),
            proxy("api-gateway", "edge"),
            proxy("", "db"),
            proxy("ingress-gateway", "front"),
        ];
        let authorizer = json!({"HttpService": {"Target": {"URI": "127.0.0.1:9000"}}});
        let extensions = json!([{"Name": EXTENSION, "Arguments": {"Config": authorizer}}]);
        let route = |parent, filters| {
            json!({"Kind": "http-route", "Name": "r", "Parents": [{"Name": parent}],
            "Rules": [{"Filters": filters, "Services": [{"Name": "db"}]}]})
        };
        let intentions = |(namespace, name): (&str, &str), callers: &str, action: &str| {
            json!({"Kind": "service-intentions", "Namespace": namespace, "Name": name,
            "Sources": [{"Namespace": callers, "Name": "*", "Action": action}]})
        };
        let ingress = |namespace: &str| {
            json!({"Kind": "ingress-gateway", "Name": "front",
            "Listeners": [{"Port": 1, "Services": [{"Namespace": namespace, "Name": "db"}]}]})
        };
        for (entry, expected) in [
            (
                json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http", "EnvoyExtensions": extensions}),
                "db",
            ),
            (
                json!({"Kind": "proxy-defaults", "Name": "global", "EnvoyExtensions": extensions}),
                "db web",
            ),
            (
                json!({"Kind": "service-defaults", "Name": "db", "Protocol": "http"}),
                "",
            ),
            (route("edge", json!({"ExtAuthz": authorizer})), "edge"),
            (
                route("edge", json!({"RateLimits": [{"RequestsPerMinute": 5}]})),
                "edge",
            ),
            (route("other", json!({"ExtAuthz": authorizer})), ""),
            (ingress("shop"), "front"),
            (ingress("default"), ""),
            (
                json!({"Kind": "http-route", "Namespace": "shop", "Name": "r", "Parents": [{"Name": "default/edge"}]}),
                "edge",
            ),
            (intentions(("*", "*"), "default", "deny"), "db web"),
            (intentions(("default", "*"), "*", "deny"), "db web"),
            (intentions(("default", "db"), "*", "deny"), "db"),
            (intentions(("default", "db"), "*", "allow"), ""),
            (intentions(("default", "db"), "default", "deny"), ""),
            (intentions(("shop", "*"), "*", "deny"), ""),
            (route("edge", json!({})), ""),
            (
                route("edge", json!({"AllowedClientNetworks": ["10.0.0.0/8"]})),
                "edge",
            ),
            (
                json!({"Kind": "tcp-route", "Name": "r", "Parents": [{"Name": "edge"}], "AllowedClientNetworks": ["::1"]}),
                "edge",
            ),
            (
                json!({"Kind": "api-gateway", "Name": "edge", "Listeners": [{"Name": "a", "Port": 1, "Protocol": "tcp", "AllowedClientNetworks": ["::1"]}]}),
                "edge",
            ),
        ] {
            let parsed = ParsedConfigEntry::parse(&entry).unwrap();
            let state = CatalogState::default();
            let ignoring = |version| {
                let ignoring = proxies
                    .iter()
                    .filter(|proxy| state.ignored_protection(&parsed, proxy, version).is_some());
                ignoring
                    .map(|proxy| &*proxy.name)
                    .collect::<Vec<_>>()
                    .join(" ")
            };
            assert_eq!(ignoring(4), expected, "{entry}");
            assert_eq!(ignoring(ENFORCES_ALL_VERSION), "", "{entry}");
        }
    }
}
