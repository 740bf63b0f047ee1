//! The upstreams of a service: their branches, targets and endpoints.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::ServerName;
use weft_identity::ca::SpiffeId;

use super::backend::BackendPlan;
use super::endpoint::{EndpointPlan, EndpointSet};
use crate::address::{TcpOrUnixAddress, address_from_message};
use crate::balance::{BalancingPolicy, OutlierDetection};
use crate::control::{self, nanos, spiffe};
use crate::http::route::{RequestHashPolicy, RoutePlan};
use crate::http::settings::HttpSettings;

/// Separator between the service name and a sequence number, used when a registration has several upstreams to the same
/// service.
const NUMBER: char = '#';

/// An upstream: a service that a local application calls.
#[derive(Clone, Debug, PartialEq)]
pub struct UpstreamPlan {
    /// Name of the upstream, unique within the calling service. See [`UpstreamPlan::numbered`].
    pub name: Arc<str>,
    /// Address at which the local application reaches the upstream.
    pub bind: TcpOrUnixAddress,
    /// Groups of targets. The first branch is used unless a route selects a different branch. For TCP, only gateways
    /// apply a route.
    pub branches: Vec<BranchPlan>,
    /// HTTP routes. The first matching route applies. If empty, all requests use the first branch.
    pub routes: Vec<RoutePlan>,
    /// Timeout after which idle connections are closed. Zero disables the timeout.
    pub idle_timeout: Duration,
    /// Maximum number of concurrent connections (for TCP) or requests (for HTTP).
    pub max_connections: u32,
    /// Maximum number of requests waiting for a connection.
    pub max_pending: u32,
    /// HTTP settings, or `None` if the service does not use HTTP.
    pub http: Option<HttpSettings>,
}

impl UpstreamPlan {
    /// Returns the name of the `nth` upstream to `service`. Numbering starts at 2.
    #[must_use]
    pub fn numbered(service: &str, nth: usize) -> Arc<str> {
        format!("{service}{NUMBER}{nth}").into()
    }

    /// Returns the name of the destination service, without the `#N` suffix.
    #[must_use]
    pub fn service(&self) -> Arc<str> {
        match self.name.rsplit_once(NUMBER) {
            Some((service, nth)) if nth.parse::<usize>().is_ok() => service.into(),
            _ => self.name.clone(),
        }
    }
}

/// Targets of a service in failover order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BranchPlan {
    /// Targets in order of preference.
    pub targets: Vec<TargetPlan>,
    /// Timeout for connecting to one endpoint, TLS handshake included.
    pub connect_timeout: Duration,
    /// Parts of a request that are hashed to choose an endpoint, with [`BalancingPolicy::Hash`].
    pub hash: Vec<RequestHashPolicy>,
    /// Duration over which traffic to a new endpoint ramps up. Zero disables slow start.
    pub slow_start: Duration,
    /// Per-branch limits. Used by gateways, where each branch may route to a different service.
    pub limits: BranchLimits,
}

/// Request limits for a single service of an upstream, applied in addition to the upstream's limits. Branches with the
/// same first target share these limits. Zero means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BranchLimits {
    /// Maximum number of concurrent requests, or of TCP connections.
    pub max_requests: u32,
    /// Maximum number of requests that wait for a connection.
    pub max_pending: u32,
}

/// A set of endpoints of one service.
#[derive(Clone, Debug, PartialEq)]
pub struct TargetPlan {
    pub service: Arc<str>,
    /// Named port to connect to, or `None` for the default port.
    pub port: Option<String>,
    /// SNI of the TLS handshake: `[subset.]service.namespace.dc.internal.trust-domain`, and for a peer's service
    /// `service.namespace.partition.peer.external.trust-domain`.
    pub server_name: String,
    /// Accepted SPIFFE ids. An endpoint's certificate must match one of them.
    pub expected: Vec<SpiffeId>,
    pub endpoints: EndpointSet,
    pub policy: BalancingPolicy,
    pub outlier: OutlierDetection,
    /// Whether the endpoints are terminating gateways.
    pub is_outside_mesh: bool,
    /// Peered cluster that the service belongs to, or `None` for the local cluster. A peer's endpoints are verified
    /// only against that peer's roots.
    pub peer: Option<Arc<str>>,
    /// Set for a gateway's backend that needs TLS or HTTP/2. Such a target has no named port.
    pub backend: Option<Arc<BackendPlan>>,
}

/// Returns `true` if `name` is a valid TLS server name (SNI). A [`TargetPlan`] with an invalid server name makes the
/// whole service plan invalid.
#[must_use]
pub fn is_server_name(name: &str) -> bool {
    ServerName::try_from(name).is_ok()
}

pub(super) const POLICIES: [(&str, BalancingPolicy); 5] = [
    ("", BalancingPolicy::LeastLoad),
    ("round_robin", BalancingPolicy::RoundRobin),
    ("least_request", BalancingPolicy::LeastConnections),
    ("random", BalancingPolicy::Random),
    ("ring_hash", BalancingPolicy::Hash),
];

impl From<&UpstreamPlan> for control::UpstreamMessage {
    fn from(plan: &UpstreamPlan) -> Self {
        let all = plan
            .branches
            .iter()
            .map(control::BranchMessage::from)
            .collect();
        let is_open = plan
            .routes
            .iter()
            .all(|route| route.filters.client_networks.is_empty());
        let (branches, guarded_branches) = if is_open {
            (all, Vec::new())
        } else {
            (Vec::new(), all)
        };
        Self {
            name: plan.name.to_string(),
            bind: Some((&plan.bind).into()),
            branches,
            guarded_branches,
            routes: plan
                .routes
                .iter()
                .map(control::RouteMessage::from)
                .collect(),
            idle_timeout_nanos: nanos(plan.idle_timeout),
            max_connections: plan.max_connections,
            max_pending: plan.max_pending,
            http: plan.http.map(control::HttpMessage::from),
        }
    }
}

impl TryFrom<control::UpstreamMessage> for UpstreamPlan {
    type Error = io::Error;

    fn try_from(message: control::UpstreamMessage) -> io::Result<Self> {
        let branches = message
            .branches
            .into_iter()
            .chain(message.guarded_branches)
            .map(BranchPlan::try_from);
        let routes = message.routes.into_iter().map(RoutePlan::try_from);
        Ok(Self {
            name: message.name.into(),
            bind: address_from_message(message.bind)?,
            branches: branches.collect::<io::Result<_>>()?,
            routes: routes.collect::<io::Result<_>>()?,
            idle_timeout: Duration::from_nanos(message.idle_timeout_nanos),
            max_connections: message.max_connections,
            max_pending: message.max_pending,
            http: message.http.map(HttpSettings::from),
        })
    }
}

impl From<&BranchPlan> for control::BranchMessage {
    fn from(plan: &BranchPlan) -> Self {
        Self {
            targets: plan
                .targets
                .iter()
                .map(control::TargetMessage::from)
                .collect(),
            connect_timeout_nanos: nanos(plan.connect_timeout),
            hash: plan
                .hash
                .iter()
                .map(control::HashPolicyMessage::from)
                .collect(),
            slow_start_nanos: nanos(plan.slow_start),
            max_requests: plan.limits.max_requests,
            max_pending: plan.limits.max_pending,
        }
    }
}

impl TryFrom<control::BranchMessage> for BranchPlan {
    type Error = io::Error;

    fn try_from(message: control::BranchMessage) -> io::Result<Self> {
        let targets = message.targets.into_iter().map(TargetPlan::try_from);
        Ok(Self {
            targets: targets.collect::<io::Result<_>>()?,
            connect_timeout: Duration::from_nanos(message.connect_timeout_nanos),
            hash: message
                .hash
                .into_iter()
                .map(RequestHashPolicy::from)
                .collect(),
            slow_start: Duration::from_nanos(message.slow_start_nanos),
            limits: BranchLimits {
                max_requests: message.max_requests,
                max_pending: message.max_pending,
            },
        })
    }
}

impl From<&TargetPlan> for control::TargetMessage {
    fn from(plan: &TargetPlan) -> Self {
        let policy = POLICIES.iter().find(|(_, policy)| *policy == plan.policy);
        let mut endpoints: Vec<_> = plan.endpoints.iter().map(Into::into).collect();
        let backend = plan.backend.as_ref();
        let backend = backend.map(|backend| backend.to_message(std::mem::take(&mut endpoints)));
        let (endpoints, named_port) = match plan.port.clone() {
            None => (endpoints, None),
            Some(name) => (Vec::new(), Some(control::NamedPort { name, endpoints })),
        };
        let expected = |of_default: bool| {
            let ids = plan
                .expected
                .iter()
                .filter(|id| control::is_in_default(id) == of_default);
            ids.map(ToString::to_string).collect()
        };
        Self {
            service: plan.service.to_string(),
            server_name: plan.server_name.clone(),
            expected: expected(true),
            namespaced_expected: expected(false),
            endpoints,
            named_port,
            backend,
            policy: policy.map_or("", |(word, _)| word).to_owned(),
            max_failures: plan.outlier.max_failures,
            enforced_percent: Some(plan.outlier.enforced_percent),
            max_gateway_failures: plan.outlier.max_gateway_failures,
            enforced_gateway_percent: plan.outlier.enforced_gateway_percent,
            base_ejection_nanos: nanos(plan.outlier.base_ejection),
            max_ejection_nanos: nanos(plan.outlier.max_ejection),
            max_ejected_percent: plan.outlier.max_percent,
            outlier_interval_nanos: nanos(plan.outlier.interval),
            is_outside_mesh: plan.is_outside_mesh,
            peer: plan.peer.as_deref().map(str::to_owned),
        }
    }
}

impl TryFrom<control::TargetMessage> for TargetPlan {
    type Error = io::Error;

    fn try_from(mut message: control::TargetMessage) -> io::Result<Self> {
        if let Some(backend) = &mut message.backend {
            message.endpoints = std::mem::take(&mut backend.endpoints);
        }
        let policy = POLICIES.iter().find(|(word, _)| *word == message.policy);
        let (port, endpoints) = match message.named_port {
            None => (None, message.endpoints),
            Some(named) => (Some(named.name), named.endpoints),
        };
        let endpoints = endpoints.into_iter().map(EndpointPlan::try_from);
        Ok(Self {
            service: message.service.into(),
            port,
            server_name: message.server_name,
            expected: message
                .namespaced_expected
                .iter()
                .chain(&message.expected)
                .map(|id| spiffe(id))
                .collect::<io::Result<_>>()?,
            endpoints: endpoints.collect::<io::Result<_>>()?,
            // Fall back to the default if a newer version sent an unknown policy.
            policy: policy.map_or(BalancingPolicy::LeastLoad, |(_, policy)| *policy),
            outlier: OutlierDetection {
                max_failures: message.max_failures,
                enforced_percent: message.enforced_percent.unwrap_or(100),
                max_gateway_failures: message.max_gateway_failures,
                enforced_gateway_percent: message.enforced_gateway_percent,
                base_ejection: Duration::from_nanos(message.base_ejection_nanos),
                max_ejection: Duration::from_nanos(message.max_ejection_nanos),
                max_percent: message.max_ejected_percent,
                interval: Duration::from_nanos(message.outlier_interval_nanos),
            },
            is_outside_mesh: message.is_outside_mesh,
            peer: message.peer.map(Arc::from),
            backend: message.backend.map(|backend| Arc::new(backend.into())),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_name_omits_upstream_number_suffix() {
        let bind = TcpOrUnixAddress::Unix("app.sock".into(), None);
        let upstream = |name: Arc<str>| UpstreamPlan {
            name,
            bind: bind.clone(),
            branches: Vec::new(),
            routes: Vec::new(),
            idle_timeout: Duration::ZERO,
            max_connections: 0,
            max_pending: 0,
            http: None,
        };
        for (name, service) in [
            ("app".into(), "app"),
            (UpstreamPlan::numbered("app", 2), "app"),
            ("a#b".into(), "a#b"),
        ] {
            assert_eq!(&*upstream(name).service(), service);
        }
    }
}
