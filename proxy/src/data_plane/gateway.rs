//! Builds gateway ports from their plans.
//!
//! Parsed certificates and connection limits are preserved across configuration changes. An invalid part of a plan is
//! reported as an error without affecting other parts. An invalid certificate falls back to the last valid certificate
//! from the same source.
//!
//! Performs no file I/O: the plan contains the certificate data.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::ServerConfig;

use super::SnapshotFault;
use crate::config::{
    ConcurrencyLimit, GatewayListener, GatewayListeners, GatewayPort, OutboundListener,
};
use crate::gateway::client_address::TrustedNetworks;
use crate::http::head::APPLICATION_HEAD_MAX;
use crate::jwt::{JwtProviderPlan, RequestTokenVerifier};
use crate::observe::telemetry::{ServicePair, TrafficDirection};
use crate::plan::gateway::{
    GatewayCertificatePlan, GatewayListenerPlan, GatewayPortPlan, GatewayTlsPlan,
};
use crate::plan::{BranchPlan, ServicePlan, UpstreamPlan};
use crate::tls::{PublicCertificate, PublicTls, PublicTlsSettings};

/// Maximum number of concurrent connections to a port.
const CONNECTIONS_MAX: u32 = 32_768;
/// Maximum number of concurrent TLS handshakes at a port.
const HANDSHAKES_MAX: u32 = 2_048;

/// Gateway state that is preserved across configuration changes.
#[derive(Default)]
pub(super) struct GatewayState {
    /// Certificates, keyed by source.
    certificates: BTreeMap<String, Arc<KnownCertificate>>,
    /// Connection limit and handshake limit for each bind address.
    limits: BTreeMap<SocketAddr, (ConcurrencyLimit, ConcurrencyLimit)>,
    /// The token verifier and the provider plans it was built from.
    tokens: Option<(Vec<JwtProviderPlan>, Arc<RequestTokenVerifier>)>,
    pub(super) faults: Vec<SnapshotFault>,
}

/// Cached result of parsing a certificate.
struct KnownCertificate {
    plan: GatewayCertificatePlan,
    /// The most recent valid certificate. Comes from an earlier plan if `plan` is invalid.
    usable: Option<Arc<PublicCertificate>>,
    /// Error message, if `plan` is invalid.
    problem: Option<String>,
}

/// Builds the ports of one gateway.
pub(super) struct GatewayBuilder<'a> {
    plan: &'a ServicePlan,
    tls: &'a PublicTls,
    outbounds: &'a [Arc<OutboundListener>],
    before: Option<&'a GatewayState>,
    state: GatewayState,
}

impl<'a> GatewayBuilder<'a> {
    /// Creates a builder. `outbounds` are the running upstreams of `plan`, and `before` is the state of the previous
    /// configuration.
    pub(super) fn new(
        plan: &'a ServicePlan,
        tls: &'a PublicTls,
        outbounds: &'a [Arc<OutboundListener>],
        before: Option<&'a GatewayState>,
    ) -> Self {
        Self {
            plan,
            tls,
            outbounds,
            before,
            state: GatewayState::default(),
        }
    }

    pub(super) fn build(mut self) -> (Vec<Arc<GatewayPort>>, GatewayState) {
        let plan = self.plan;
        let ports = plan.gateway_ports.iter();
        let ports = ports.map(|port| Arc::new(self.port(port))).collect();
        (ports, self.state)
    }

    fn fault(&mut self, reason: &'static str, detail: &str) {
        let fault = SnapshotFault::of(&self.plan.id, reason, &detail);
        self.state.faults.push(fault);
    }

    fn port(&mut self, plan: &GatewayPortPlan) -> GatewayPort {
        let (trusted, invalid) = TrustedNetworks::parse(&plan.client_addresses.trusted_proxies);
        for text in invalid {
            let detail = format!("trusted proxy {text:?} is neither an address nor a network");
            self.fault("gateway.trusted_proxy", &detail);
        }
        let use_tls = plan
            .listeners
            .first()
            .is_some_and(|first| first.tls.is_some());
        // Group listeners by hostname, because Consul merges listeners that have the same hostname.
        let mut groups: Vec<Vec<&GatewayListenerPlan>> = Vec::new();
        for listener in &plan.listeners {
            if listener.tls.is_some() != use_tls {
                let name = &listener.name;
                let port = plan.bind.port();
                let detail = format!(
                    "listener {name} is not served: another listener has port {port} too, and only one of them uses TLS"
                );
                self.fault("gateway.listener", &detail);
                continue;
            }
            let same = |group: &&mut Vec<&GatewayListenerPlan>| {
                group[0].hostname.eq_ignore_ascii_case(&listener.hostname)
            };
            match groups.iter_mut().find(same) {
                Some(group) => group.push(listener),
                None => groups.push(vec![listener]),
            }
        }
        let mut listeners = GatewayListeners::new(use_tls);
        for group in groups {
            listeners.insert(&group[0].hostname, self.listener(plan, &group));
        }
        let limits = self.before.and_then(|state| state.limits.get(&plan.bind));
        let limits = limits.cloned().unwrap_or_else(|| {
            (
                ConcurrencyLimit::new(CONNECTIONS_MAX),
                ConcurrencyLimit::new(HANDSHAKES_MAX),
            )
        });
        self.state.limits.insert(plan.bind, limits.clone());
        GatewayPort {
            bind: plan.bind,
            acme: plan.acme.clone(),
            http: plan.http,
            head_bytes_max: match plan.head_bytes_max {
                0 => APPLICATION_HEAD_MAX.0,
                bytes => bytes as usize,
            },
            trusted,
            has_proxy_protocol: plan.client_addresses.has_proxy_protocol,
            connections: limits.0,
            handshakes: limits.1,
            tokens: self.token_verifier(&plan.jwt_providers),
            listeners,
        }
    }

    /// Returns the token verifier for `providers`. The verifier is shared by all ports of the gateway and reused until
    /// a provider changes.
    fn token_verifier(&mut self, providers: &[JwtProviderPlan]) -> Arc<RequestTokenVerifier> {
        if providers.is_empty() {
            return Arc::default();
        }
        let before = self.before.and_then(|state| state.tokens.as_ref());
        let mut known = self.state.tokens.iter().chain(before);
        let known = known.find(|(plans, _)| plans == providers);
        let verifier = match known {
            Some((_, verifier)) => verifier.clone(),
            None => Arc::new(RequestTokenVerifier::new(providers)),
        };
        self.state.tokens = Some((providers.to_vec(), verifier.clone()));
        verifier
    }

    /// Merges `plans` into a single listener, using the settings of the first plan.
    fn listener(
        &mut self,
        port: &GatewayPortPlan,
        plans: &[&GatewayListenerPlan],
    ) -> GatewayListener {
        let plan = plans[0];
        let mut listener = GatewayListener {
            redirects_to_https: plan.redirects_to_https,
            passes_tls: plan.passes_tls,
            ..GatewayListener::default()
        };
        for host in plans.iter().flat_map(|plan| &plan.hosts) {
            let mut upstreams = self.outbounds.iter();
            let Some(upstream) = upstreams.find(|known| known.name == host.upstream) else {
                let name = &plan.name;
                let hostname = &host.hostname;
                let detail = format!("listener {name} has no upstream for host {hostname}");
                self.fault("gateway.host", &detail);
                continue;
            };
            listener.first.get_or_insert_with(|| upstream.clone());
            listener.hosts.insert(&host.hostname, upstream.clone());
        }
        if let Some(tls) = plan.tls.as_ref().filter(|_| !plan.passes_tls) {
            let certificates = plans.iter().filter_map(|plan| plan.tls.as_ref());
            let certificates = certificates.flat_map(|tls| &tls.certificates);
            let certificates = certificates.filter_map(|plan| {
                let certificate = self.certificate(plan)?;
                listener.certificates.add(&plan.source, certificate.chain());
                Some(certificate)
            });
            let certificates: Vec<_> = certificates.collect();
            listener.tls = self.server(port, plan, tls, &certificates);
        }
        listener
    }

    /// Returns the certificate of `plan`. If that certificate is invalid, returns the last valid certificate from the
    /// same source.
    fn certificate(&mut self, plan: &GatewayCertificatePlan) -> Option<Arc<PublicCertificate>> {
        if let Some(known) = self.state.certificates.get(&plan.source) {
            return known.usable.clone();
        }
        let before = self.before.map(|state| &state.certificates);
        let before = before.and_then(|certificates| certificates.get(&plan.source));
        let known = match before {
            Some(known) if known.plan == *plan => known.clone(),
            before => {
                let parsed = self.tls.certificate(&plan.chain, plan.key.reveal());
                let (usable, problem) = match parsed {
                    Ok(certificate) => (Some(Arc::new(certificate)), None),
                    Err(why) => {
                        let last = before.and_then(|known| known.usable.clone());
                        (last, Some(why.to_string()))
                    }
                };
                Arc::new(KnownCertificate {
                    plan: plan.clone(),
                    usable,
                    problem,
                })
            }
        };
        if let Some(problem) = &known.problem {
            let serves = match known.usable {
                Some(_) => "the previous one remains in use",
                None => "it is not served",
            };
            let detail = format!("{} cannot be used, {serves}: {problem}", plan.source);
            self.fault("gateway.certificate", &detail);
        }
        let usable = known.usable.clone();
        self.state.certificates.insert(plan.source.clone(), known);
        usable
    }

    fn server(
        &mut self,
        port: &GatewayPortPlan,
        listener: &GatewayListenerPlan,
        plan: &GatewayTlsPlan,
        certificates: &[Arc<PublicCertificate>],
    ) -> Option<Arc<ServerConfig>> {
        let name = &listener.name;
        if plan.accepts_tls12 && !self.tls.supports_any(&plan.cipher_suites) {
            let suites = plan.cipher_suites.join(", ");
            let detail = format!(
                "listener {name} does not accept TLS 1.2: none of its cipher suites is supported ({suites})"
            );
            self.fault("gateway.cipher_suites", &detail);
        }
        let settings = PublicTlsSettings {
            accepts_tls12: plan.accepts_tls12,
            accepts_tls13: plan.accepts_tls13,
            cipher_suites: &plan.cipher_suites,
            client_authority: plan.client_authority.as_ref().map(|one| &*one.chain),
            offers_http: port.http.is_some(),
        };
        match self.tls.server(settings, certificates) {
            Ok(config) => Some(Arc::new(config)),
            Err(why) => {
                let detail = format!("listener {name} accepts no connections: {why}");
                self.fault("gateway.tls", &detail);
                None
            }
        }
    }
}

/// Returns the key of the per-service concurrency limit for `branch`, or `None` if the branch has no such limit.
pub(super) fn service_gate_key(upstream: &UpstreamPlan, branch: &BranchPlan) -> Option<Arc<str>> {
    let target = branch.targets.first()?;
    let is_limited = branch.limits.max_requests > 0;
    // A space is a safe separator, because service names cannot contain spaces.
    is_limited.then(|| format!("{} {}", upstream.name, target.service).into())
}

/// Builds the per-service concurrency limits of an upstream. `known` contains the limits of the previous configuration,
/// so that outstanding permits still count.
pub(super) fn service_gates(
    upstream: &UpstreamPlan,
    known: Option<&HashMap<Arc<str>, ConcurrencyLimit>>,
) -> HashMap<Arc<str>, ConcurrencyLimit> {
    let gates = upstream.branches.iter().filter_map(|branch| {
        let key = service_gate_key(upstream, branch)?;
        let before = known.and_then(|known| known.get(&key)).cloned();
        let gate = ConcurrencyLimit {
            max: branch.limits.max_requests,
            ..before.unwrap_or_else(|| ConcurrencyLimit::new(0))
        };
        Some((key, gate))
    });
    gates.collect()
}

/// Returns the metric labels for each branch of a gateway upstream. The destination is the branch's first target, which
/// is the service named in the route.
pub(super) fn branch_pairs(service: &ServicePlan, plan: &UpstreamPlan) -> Vec<ServicePair> {
    if !service.is_gateway() {
        return Vec::new();
    }
    let pairs = plan.branches.iter().map(|branch| ServicePair {
        direction: TrafficDirection::Outbound,
        source: service.name.clone(),
        destination: match branch.targets.first() {
            Some(target) => target.service.clone(),
            None => plan.service(),
        },
        instance: service.id.as_str().into(),
    });
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::balance::{BalancingPolicy, OutlierDetection};
    use crate::config::TcpOrUnixAddress;
    use crate::plan::{BranchLimits, TargetPlan};

    #[test]
    fn per_service_limit_is_preserved_across_config_changes() {
        let branch = |service: &str, max_requests| BranchPlan {
            targets: vec![TargetPlan {
                service: service.into(),
                port: None,
                server_name: String::new(),
                expected: Vec::new(),
                endpoints: Default::default(),
                policy: BalancingPolicy::LeastLoad,
                outlier: OutlierDetection::default(),
                is_outside_mesh: false,
                backend: None,
                peer: None,
            }],
            limits: BranchLimits {
                max_requests,
                max_pending: 0,
            },
            ..BranchPlan::default()
        };
        let upstream = |max_requests| UpstreamPlan {
            name: "web/*".into(),
            bind: TcpOrUnixAddress::Tcp(SocketAddr::from(([0, 0, 0, 0], 0))),
            // Two subsets of a service, and another service.
            branches: vec![
                branch("orders", max_requests),
                branch("orders", max_requests),
                branch("cart", 0),
            ],
            routes: Vec::new(),
            idle_timeout: Duration::ZERO,
            max_connections: 9,
            max_pending: 9,
            http: None,
        };
        let gates = service_gates(&upstream(1), None);
        let [gate] = &gates.values().collect::<Vec<_>>()[..] else {
            panic!("{gates:?}");
        };
        let _open = gate.try_acquire().unwrap();
        for (max_requests, is_free) in [(1, false), (2, true)] {
            let next = service_gates(&upstream(max_requests), Some(&gates));
            let mut next = next.values();
            assert_eq!(next.next().unwrap().try_acquire().is_some(), is_free);
        }
    }
}
