//! Runtime configuration of a mesh gateway.
//!
//! Maps a server name to a route, and an instance label to an endpoint. Performs no I/O: the shard reads the SNI and
//! opens connections.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use weft_base::saturating_millis;

use crate::balance::{BalancingPolicy, Endpoint, EndpointBalancer, OutlierDetection};
use crate::config::{ConcurrencyLimit, ExternalService};
use crate::observe::access_log::line_queue::LineQueue;
use crate::plan::passthrough::{PassthroughPlan, PassthroughRoutePlan};

/// Maximum number of concurrent connections per gateway. Each tunnel counts as one connection and uses two file
/// descriptors.
const CONNECTIONS_MAX: u32 = 131_072;
/// Maximum number of connections that have not sent an SNI yet.
const HELLOS_MAX: u32 = 2_048;
/// Interval between reports that a route is in use. The agent removes unused routes.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// A mesh gateway.
#[derive(Debug)]
pub struct PassthroughGateway {
    /// Registration ID of the gateway.
    pub id: Arc<str>,
    /// Service name of the registration.
    pub name: Arc<str>,
    pub plan: PassthroughPlan,
    /// Routes keyed by server name, without the instance prefix.
    routes: HashMap<Arc<str>, Arc<PassthroughRoute>>,
    /// Limit on concurrent connections.
    pub connections: ConcurrencyLimit,
    /// Limit on connections that have not sent an SNI yet. These connections are unauthenticated, so they must not be
    /// able to delay handshakes from other proxies.
    pub hellos: ConcurrencyLimit,
    /// Queue for server names that have no route. The agent looks these names up in the catalog.
    pub name_requests: Arc<LineQueue>,
}

/// Route for connections with a given server name.
#[derive(Debug)]
pub struct PassthroughRoute {
    pub plan: PassthroughRoutePlan,
    /// Name of the destination service, for metrics and logs.
    pub destination: Arc<str>,
    /// The route's endpoints, modeled as an external service without TLS origination.
    pub targets: ExternalService,
    /// Addresses of the endpoints that are service instances, keyed by instance label.
    instances: BTreeMap<Arc<str>, SocketAddr>,
    /// Time at which the route was last reported as in use, in milliseconds on the shards' clock. Zero if never
    /// reported.
    reported_millis: AtomicU64,
}

impl PassthroughGateway {
    /// Maximum for [`Self::connections`].
    pub const CONNECTIONS_MAX: u32 = CONNECTIONS_MAX;

    /// Builds a gateway from `plan`. Unchanged routes are shared with the previous gateway, `before`.
    #[must_use]
    pub fn new(
        id: &str,
        name: &Arc<str>,
        plan: &PassthroughPlan,
        name_requests: Arc<LineQueue>,
        before: Option<&Self>,
    ) -> Self {
        let routes = plan.routes.iter().map(|route| {
            let was = before.and_then(|before| before.route(&route.server_name));
            let same = was.filter(|was| was.plan == *route).cloned();
            let found = same.unwrap_or_else(|| {
                Arc::new(PassthroughRoute::new(id, route, was.map(|was| &**was)))
            });
            (route.server_name.clone(), found)
        });
        let limits = before.map(|before| (before.connections.clone(), before.hellos.clone()));
        let (connections, hellos) = limits.unwrap_or_else(|| {
            (
                ConcurrencyLimit::new(CONNECTIONS_MAX),
                ConcurrencyLimit::new(HELLOS_MAX),
            )
        });
        Self {
            id: id.into(),
            name: name.clone(),
            routes: routes.collect(),
            plan: plan.clone(),
            connections,
            hellos,
            name_requests,
        }
    }

    /// Returns the route for a server name without an instance prefix, or `None` if the agent has not resolved the
    /// name.
    #[must_use]
    pub fn route(&self, server_name: &str) -> Option<&Arc<PassthroughRoute>> {
        self.routes.get(server_name)
    }

    /// Returns `true` if `server_name` is in the trust domain of this cluster or of another known cluster.
    #[must_use]
    pub fn is_known_domain(&self, server_name: &str) -> bool {
        let mut domains = self.plan.trust_domains.iter();
        domains.any(|domain| {
            let rest = server_name.strip_suffix(domain.as_str());
            rest.is_some_and(|rest| rest.ends_with('.'))
        })
    }
}

impl PassthroughRoute {
    /// Builds a route from `plan`. Endpoints inherit their load and failure state from `before`.
    fn new(gateway: &str, plan: &PassthroughRoutePlan, before: Option<&Self>) -> Self {
        let endpoints = plan.endpoints.iter().map(|endpoint| {
            let known =
                before.and_then(|before| before.targets.balancer.find(&endpoint.address.into()));
            Endpoint {
                address: endpoint.address,
                weight: endpoint.weight,
                local_proxy_id: None,
                state: known.map(|known| known.state.clone()).unwrap_or_default(),
                behind: None,
                is_plaintext: false,
            }
        });
        let policy = BalancingPolicy::default();
        let outlier = OutlierDetection::default();
        let instances = plan.endpoints.iter();
        Self {
            destination: plan.destination.clone(),
            targets: ExternalService {
                subset: String::new(),
                gateway: gateway.into(),
                ports: Vec::new(),
                balancer: EndpointBalancer::new(endpoints.collect(), policy, outlier),
                hash: Vec::new(),
                hostnames: BTreeMap::new(),
                tls: None,
                rewrites_host: false,
            },
            instances: instances
                .filter_map(|endpoint| Some((endpoint.instance.clone()?, endpoint.address)))
                .collect(),
            plan: plan.clone(),
            reported_millis: AtomicU64::new(0),
        }
    }

    /// Returns the endpoint for the instance with this label. If the result is `None`, the caller may use any endpoint.
    #[must_use]
    pub fn instance(&self, label: &str) -> Option<&Endpoint> {
        let address = self.instances.get(label)?;
        self.targets.balancer.find(&(*address).into())
    }

    /// Returns `true` if a usage report for the route is due. In that case, also records `now` as the time of the last
    /// report.
    #[must_use]
    pub fn take_report_due(&self, now: Duration) -> bool {
        let last = self.reported_millis.load(Relaxed);
        let is_due = last == 0 || now >= Duration::from_millis(last) + REPORT_INTERVAL;
        if is_due {
            let now = saturating_millis(now);
            self.reported_millis.store(now.max(1), Relaxed);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::EndpointPlan;

    const DB: &str = "db.default.dc1.internal.1.consul";

    fn plan(ports: &[u16]) -> PassthroughPlan {
        let endpoints = ports.iter().map(|port| EndpointPlan {
            instance: Some(format!("{port:016x}").into()),
            ..EndpointPlan::at(([192, 0, 2, 1], *port).into())
        });
        PassthroughPlan {
            connect_timeout: Default::default(),
            ports: vec![([192, 0, 2, 9], 8443).into()],
            trust_domains: vec!["1.consul".to_owned()],
            routes: vec![PassthroughRoutePlan {
                routed: Default::default(),
                server_name: DB.into(),
                destination: "db".into(),
                endpoints: endpoints.collect(),
            }],
        }
    }

    #[test]
    fn server_name_and_instance_label_select_endpoint() {
        let gateway = |plan: PassthroughPlan, before: Option<&PassthroughGateway>| {
            let name = Arc::from("mesh-gateway");
            PassthroughGateway::new("gateway", &name, &plan, Arc::default(), before)
        };
        let first = gateway(plan(&[1, 2]), None);
        let route = first.route(DB).unwrap();
        for (label, expected) in [
            ("0000000000000002", Some("192.0.2.1:2")),
            ("0000000000000003", None),
            ("", None),
        ] {
            let found = route.instance(label).map(|one| one.address.to_string());
            assert_eq!(found.as_deref(), expected, "{label}");
        }
        for (name, is_known) in [
            (DB, true),
            ("web.default.dc1.internal.1.consul", true),
            ("db.default.dc1.internal.2.consul", false),
            ("db.default.dc1.internal.11.consul", false),
            ("1.consul", false),
        ] {
            assert_eq!(first.is_known_domain(name), is_known, "{name}");
        }
        assert!(first.route("web.default.dc1.internal.1.consul").is_none());
        assert!(route.take_report_due(Duration::ZERO) && !route.take_report_due(Duration::ZERO));
        assert!(route.take_report_due(REPORT_INTERVAL * 2));

        // Unchanged routes are shared, and endpoint state is preserved even if the route changes.
        let same = gateway(plan(&[1, 2]), Some(&first));
        assert!(Arc::ptr_eq(route, same.route(DB).unwrap()));
        let other = gateway(plan(&[2, 3]), Some(&first));
        let state = |gateway: &PassthroughGateway| {
            let route = gateway.route(DB).unwrap();
            route.instance("0000000000000002").unwrap().state.clone()
        };
        assert!(Arc::ptr_eq(&state(&first), &state(&other)));
    }
}
