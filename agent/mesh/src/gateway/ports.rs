//! Compiles the listeners of a gateway into proxy ports, with one upstream per host.
//!
//! Determines which listeners share a port, their TLS settings, and the names and limits of the upstreams. An unusable
//! listener or route is omitted and reported without affecting the rest. Route binding and service resolution are
//! delegated to the shared implementations.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::config_entry::Kind;
use weft_catalog::config_entry::api_gateway::PASSTHROUGH;
use weft_catalog::config_entry::quantity::GoDuration;
use weft_catalog::config_entry::service::{PassiveHealthCheck, REQUEST_HEADERS_KB_MAX};
use weft_catalog::gateway::BoundRule;
use weft_catalog::gateway::bind::GatewayFacts as _;
use weft_catalog::gateway::{BoundHost, BoundLimits, BoundListener, BoundService, BoundTls};
use weft_identity::CertificateFields;
use weft_proxy::balance::OutlierDetection;
use weft_proxy::config::{HttpSettings, IDLE_TIMEOUT, TcpOrUnixAddress};
use weft_proxy::plan::gateway::{
    GatewayCertificatePlan, GatewayHostPlan, GatewayListenerPlan, GatewayPortPlan, GatewayTlsPlan,
};
use weft_proxy::plan::{
    BranchLimits, BranchPlan, LeafPlan, RoutePlan, RouteResponse, UpstreamPlan,
};

use super::certificates::CertificateUse;
use super::reader::GatewayReader;
use super::settings::GatewaySettings;
use crate::chain::entries::is_http;
use crate::chain::resolver::DiscoveryChain;
use crate::compile::proxy;
use crate::compile::proxy::{CONNECTIONS_MAX, NodeContext, OpaqueSettings};
use crate::problem::{ProblemSeverity, ProxyProblem};

/// Placeholder address for upstreams without a listener. Their requests arrive on the gateway's ports.
const NO_LISTENER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
/// Name used for the mesh certificate in problem messages.
const MESH_CERTIFICATE: &str = "the mesh certificate of the gateway";

/// Compiles the ports of one gateway.
pub(super) struct GatewayPortCompiler<'a> {
    /// Kind of the gateway's config entry.
    pub(super) kind: Kind,
    pub(super) reader: &'a GatewayReader<'a>,
    pub(super) settings: &'a GatewaySettings,
    pub(super) node: &'a NodeContext,
    /// The gateway's mesh certificate.
    pub(super) leaf: Option<&'a LeafPlan>,
    /// True if the mesh certificate is served for a host name that it does not cover.
    pub(super) lacks_host_name: bool,
    pub(super) upstreams: Vec<UpstreamPlan>,
    pub(super) problems: Vec<ProxyProblem>,
}

impl GatewayPortCompiler<'_> {
    /// Builds the port plans for `listeners` in ascending port order, with one plan per port and gateway address.
    pub(super) fn ports(&mut self, listeners: &[BoundListener]) -> Vec<GatewayPortPlan> {
        let mut by_port: BTreeMap<u16, Vec<&BoundListener>> = BTreeMap::new();
        for listener in listeners {
            by_port.entry(listener.port).or_default().push(listener);
        }
        let mut ports = Vec::new();
        for (port, listeners) in by_port {
            let head_bytes_max = self.head_bytes_max(&listeners);
            // TLS passthrough listeners can share a port with listeners of any protocol.
            let first = listeners
                .iter()
                .find(|one| one.protocol != PASSTHROUGH)
                .unwrap_or(&listeners[0]);
            let streams_max = proxy::streams_max(OpaqueSettings(&self.settings.config));
            let http = proxy::http_of_protocol(&first.protocol, self.node);
            let http = http.map(|http| HttpSettings {
                head_bytes_max,
                streams_max,
                ..http
            });
            let mut plans = Vec::new();
            for listener in &listeners {
                if listener.protocol == PASSTHROUGH {
                    plans.extend(self.listener(listener, None));
                } else if self.may_share_port(first, listener) {
                    plans.extend(self.listener(listener, http));
                }
            }
            if plans.is_empty() {
                continue;
            }
            let acme = self.reader.acme_answers();
            ports.extend(self.settings.addresses.iter().map(|ip| GatewayPortPlan {
                bind: SocketAddr::new(*ip, port),
                acme: acme.clone(),
                listeners: plans.clone(),
                http,
                client_addresses: self.settings.client_addresses.clone(),
                head_bytes_max,
                jwt_providers: Vec::new(),
            }));
        }
        ports
    }

    /// Returns the maximum size of a request head on a port, or 0 to use the default. Listener settings take precedence
    /// over the gateway's `Config`.
    fn head_bytes_max(&self, listeners: &[&BoundListener]) -> u32 {
        let kib = listeners.iter().map(|one| one.max_request_headers_kb).max();
        match kib.unwrap_or_default().min(REQUEST_HEADERS_KB_MAX) {
            0 => proxy::head_bytes_max(OpaqueSettings(&self.settings.config)),
            kib => kib * 1_024,
        }
    }

    /// Returns `true` if `listener` and the port's first listener are both HTTP or both TCP. Reports a problem
    /// otherwise.
    fn may_share_port(&mut self, first: &BoundListener, listener: &BoundListener) -> bool {
        let is_same = is_http(&first.protocol) == is_http(&listener.protocol);
        if !is_same {
            let what = format!(
                "listener {} is not served: port {} belongs to listener {} with protocol {}",
                listener.name, listener.port, first.name, first.protocol
            );
            self.problems.push(ProxyProblem::new("gateway.port", what));
        }
        is_same
    }

    fn listener(
        &mut self,
        listener: &BoundListener,
        http: Option<HttpSettings>,
    ) -> Option<GatewayListenerPlan> {
        let passes_tls = listener.protocol == PASSTHROUGH;
        let tls = match &listener.tls {
            _ if passes_tls => Some(GatewayTlsPlan::default()),
            Some(tls) => Some(self.tls(listener, tls)?),
            None => None,
        };
        let hosts = listener.hosts.iter().map(|host| GatewayHostPlan {
            hostname: host.hostname.clone(),
            upstream: self.upstream(listener, host, http),
        });
        Some(GatewayListenerPlan {
            name: listener.name.as_str().into(),
            hostname: listener.hostname.clone(),
            hosts: hosts.collect(),
            redirects_to_https: listener.redirects_to_https,
            passes_tls,
            tls,
        })
    }

    /// Returns the TLS settings of a listener, or `None` if a required certificate is unavailable.
    fn tls(&mut self, listener: &BoundListener, tls: &BoundTls) -> Option<GatewayTlsPlan> {
        let named = tls.certificates.iter();
        let find = |usage, kind, name: &str| self.reader.certificate(usage, kind, name).plan;
        let named = named.filter_map(|(kind, name)| find(CertificateUse::Server, *kind, name));
        let mut certificates: Vec<GatewayCertificatePlan> = named.collect();
        let client_authority = match &tls.client_authority {
            // Drop the listener if its CA certificates are missing, because it would otherwise accept any client.
            Some((kind, name)) => Some(find(CertificateUse::ClientAuthority, *kind, name)?),
            None => None,
        };
        if tls.uses_mesh_certificate {
            certificates.extend(self.mesh_certificate(listener));
        }
        if certificates.is_empty() {
            let what = format!(
                "listener {} has no certificate, so it does not accept connections",
                listener.name
            );
            self.problems
                .push(ProxyProblem::new("gateway.certificate", what));
            // Keep the listener during an ACME challenge, because the CA must reach the port before issuing a
            // certificate.
            if self.reader.acme_answers().tls_answers.is_empty() {
                return None;
            }
        }
        Some(GatewayTlsPlan {
            certificates,
            client_authority,
            accepts_tls12: tls.min_version != "TLSv1_3",
            accepts_tls13: tls.max_version != "TLSv1_2",
            cipher_suites: tls.cipher_suites.clone(),
        })
    }

    /// Returns the gateway's mesh certificate for use as a server certificate. Reports a problem if it does not cover
    /// the listener's host names, because clients would reject it.
    fn mesh_certificate(&mut self, listener: &BoundListener) -> Option<GatewayCertificatePlan> {
        let leaf = self.leaf?;
        let fields = CertificateFields::read_pem(leaf.chain.as_bytes());
        let names = fields.map(|fields| fields.dns_names).unwrap_or_default();
        let hosts = listener.hosts.iter().filter(|host| !host.rules.is_empty());
        let mut others = hosts.filter(|host| !has_name(&names, &host.hostname));
        if let Some(host) = others.next() {
            self.lacks_host_name = true;
            let what = format!(
                "listener {}: {MESH_CERTIFICATE} is not valid for {}, so clients that verify host names refuse it",
                listener.name, host.hostname
            );
            self.problems
                .push(ProxyProblem::new("gateway.mesh_certificate", what));
        }
        Some(GatewayCertificatePlan {
            source: MESH_CERTIFICATE.to_owned(),
            chain: leaf.chain.clone(),
            key: leaf.key.clone(),
        })
    }

    /// Adds the upstream for the requests to a host, and returns its name.
    fn upstream(
        &mut self,
        listener: &BoundListener,
        host: &BoundHost,
        http: Option<HttpSettings>,
    ) -> Arc<str> {
        // The name is unique, because listener names are unique and host names are unique within a listener.
        let name: Arc<str> = format!("{}/{}", listener.name, host.hostname).into();
        let mut chain = self
            .reader
            .host_chain(self.kind, &listener.protocol, &host.rules);
        let mut branches = self.branches(&mut chain);
        self.apply_service_settings(host, &chain, http, &mut branches);
        let mut routes = chain.routes;
        if http.is_some() {
            routes.push(RoutePlan {
                response: Some(RouteResponse::NotFound),
                ..RoutePlan::default()
            });
        } else if let Some(rule) = host
            .rules
            .first()
            .filter(|rule| routes.is_empty() && !rule.filters.client_networks.is_empty())
        {
            // Connections to a single service are not routed, but the proxy still needs a route to apply the filters.
            routes.push(RoutePlan {
                filters: rule.filters.clone(),
                ..RoutePlan::default()
            });
        }
        // With several services, each branch has its own limits.
        let limits = match &services_of(host)[..] {
            [service] => service.limits,
            _ => BoundLimits::default(),
        };
        self.upstreams.push(UpstreamPlan {
            name: name.clone(),
            bind: TcpOrUnixAddress::Tcp(NO_LISTENER),
            branches,
            routes,
            idle_timeout: IDLE_TIMEOUT,
            max_connections: limit_or(concurrency_limit(limits, http), CONNECTIONS_MAX),
            max_pending: limit_or(limits.max_pending_requests, CONNECTIONS_MAX),
            http: http.map(proxy::upstream_http),
        });
        name
    }

    /// Adds an upstream that the gateway itself uses, such as an authorization service.
    pub(super) fn own_upstream(&mut self, service: &str) {
        let protocol = self.reader.protocol(service);
        let rule = BoundRule {
            services: vec![BoundService {
                name: service.to_owned(),
                weight: 1,
                ..BoundService::default()
            }],
            ..BoundRule::default()
        };
        let mut chain = self
            .reader
            .host_chain(Kind::IngressGateway, &protocol, &[rule]);
        let branches = self.branches(&mut chain);
        self.upstreams.push(UpstreamPlan {
            name: service.into(),
            bind: TcpOrUnixAddress::Tcp(NO_LISTENER),
            branches,
            routes: chain.routes,
            idle_timeout: IDLE_TIMEOUT,
            max_connections: CONNECTIONS_MAX,
            max_pending: CONNECTIONS_MAX,
            http: proxy::http_of_protocol(&protocol, self.node).map(proxy::upstream_http),
        });
    }

    /// Compiles the branches of a chain with their endpoints, and moves the chain's problems into `self.problems`.
    fn branches(&mut self, chain: &mut DiscoveryChain) -> Vec<BranchPlan> {
        let endpoints = self.reader.endpoints();
        let problems = &mut self.problems;
        problems.append(&mut chain.problems);
        let mut report = |reason, why: String| {
            // Skip unknown endpoints, because missing data is reported once for the whole gateway.
            if reason != "proxy.endpoints_unknown" {
                problems.push(ProxyProblem::new(reason, why));
            }
        };
        let settings = proxy::BranchSettings {
            config: OpaqueSettings(&self.settings.config),
            port: None,
            gateway_mode: self.settings.mesh_gateways,
            locality: self.settings.locality.as_ref(),
        };
        let branches = chain.branches.iter().map(|branch| {
            let plan = proxy::branch_of(branch, settings, &endpoints, self.node, &mut report);
            // The gateway's timeout only applies to services that do not set a connect timeout.
            BranchPlan {
                connect_timeout: branch.connect_timeout.unwrap_or(plan.connect_timeout),
                ..plan
            }
        });
        branches.collect()
    }

    /// Applies the per-service settings from the gateway's config entries to the branches of each service.
    fn apply_service_settings(
        &mut self,
        host: &BoundHost,
        chain: &DiscoveryChain,
        http: Option<HttpSettings>,
        branches: &mut [BranchPlan],
    ) {
        let services = services_of(host);
        let named = |name: &str| {
            let mut services = services.iter();
            services.find(|service| service.name.eq_ignore_ascii_case(name))
        };
        let mut limited = BTreeSet::new();
        for (at, branch) in branches.iter_mut().enumerate() {
            let origins = chain.origins.get(&at).map_or(&[][..], Vec::as_slice);
            let target = branch.targets.first().map_or("", |target| &*target.service);
            // If several services redirect to the same branch, use the settings of the service that the branch targets.
            let called = origins
                .iter()
                .find(|name| name.eq_ignore_ascii_case(target));
            let service = match called.or(origins.first()) {
                Some(name) => named(name),
                None if services.len() == 1 => services.first(),
                None => named(target),
            };
            if let Some(check) = service.and_then(|service| service.passive_health_check.as_ref()) {
                for target in &mut branch.targets {
                    target.outlier = outlier_detection(check);
                }
            }
            if let Some(service) = service.filter(|_| services.len() > 1) {
                limited.insert(service.name.as_str());
                branch.limits = BranchLimits {
                    max_requests: limit_or(concurrency_limit(service.limits, http), 0),
                    max_pending: limit_or(service.limits.max_pending_requests, 0),
                };
            }
        }
        let is_ignored = |service: &&&BoundService| {
            let has_limits = service.limits != BoundLimits::default() && service.weight > 0;
            services.len() > 1 && has_limits && !limited.contains(service.name.as_str())
        };
        let ignored = services.iter().filter(is_ignored).map(|service| {
            let what = format!(
                "the limits of {} for host {} have no effect, because it resolves to the \
                 instances of another service of this host: set the limits on that service",
                service.name, host.hostname
            );
            ProxyProblem {
                severity: ProblemSeverity::Warning,
                ..ProxyProblem::new("gateway.limits", what)
            }
        });
        self.problems.extend(ignored);
    }
}

/// Returns the limit for connections on a TCP listener, or for requests on an HTTP listener.
const fn concurrency_limit(limits: BoundLimits, http: Option<HttpSettings>) -> Option<u32> {
    match http {
        None => limits.max_connections,
        Some(_) => limits.max_concurrent_requests,
    }
}

/// Returns `limit`, or `default` if the limit is unset or zero.
fn limit_or(limit: Option<u32>, default: u32) -> u32 {
    limit.filter(|limit| *limit > 0).unwrap_or(default)
}

/// Returns `true` if a certificate with these DNS names covers `host`. A host such as `web.ingress.*` represents names
/// under the cluster's DNS domains. The host `*` is always accepted, because no certificate can cover all hosts.
fn has_name(names: &[String], host: &str) -> bool {
    let covers = |name: &String| match host.strip_suffix('*') {
        Some(begin) => {
            let parent = begin.split_once('.').map_or("", |(_, parent)| parent);
            name.starts_with(begin)
                || !parent.is_empty() && name.starts_with(&format!("*.{parent}"))
        }
        None => {
            let parent = host.split_once('.').map_or("", |(_, parent)| parent);
            name == host || name.strip_prefix("*.") == Some(parent)
        }
    };
    host == "*" || names.iter().any(covers)
}

/// Converts a service's passive health check from a gateway config entry into outlier detection settings.
fn outlier_detection(check: &PassiveHealthCheck) -> OutlierDetection {
    let default = OutlierDetection::default();
    let failures = Some(check.max_failures).filter(|failures| *failures > 0);
    let time = |span: GoDuration| {
        let nanos = u64::try_from(span.nanos).ok().filter(|nanos| *nanos > 0);
        nanos.map(Duration::from_nanos)
    };
    let enforced = check.enforcing_consecutive_5xx;
    let enforced = enforced.unwrap_or(default.enforced_percent);
    let failures = check.consecutive_5xx.or(failures);
    OutlierDetection {
        max_failures: match enforced {
            0 => 0,
            _ => failures.unwrap_or(default.max_failures),
        },
        enforced_percent: enforced,
        max_gateway_failures: check
            .consecutive_gateway_failure
            .unwrap_or(default.max_gateway_failures),
        enforced_gateway_percent: check
            .enforcing_consecutive_gateway_failure
            .unwrap_or(default.enforced_gateway_percent),
        base_ejection: check
            .base_ejection_time
            .and_then(time)
            .unwrap_or(default.base_ejection),
        max_percent: check.max_ejection_percent.unwrap_or(default.max_percent),
        // An enforcement percentage of 0 also disables ejection based on failure rate.
        interval: match enforced {
            0 => Duration::ZERO,
            _ => time(check.interval).unwrap_or(default.interval),
        },
        ..default
    }
}

/// Returns the distinct services referenced by a host's rules.
fn services_of(host: &BoundHost) -> Vec<&BoundService> {
    let mut seen = BTreeSet::new();
    let services = host.rules.iter().flat_map(|rule| &rule.services);
    let once = services.filter(|service| seen.insert(service.name.to_ascii_lowercase()));
    once.collect()
}
