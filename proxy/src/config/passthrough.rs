//! A mesh gateway, ready to forward connections.
//!
//! Owns: the route for a server name, and which endpoint is the instance that a caller has selected.
//! Never: connects, or reads more of a connection than its server name; the shard does.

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

/// Maximum number of concurrent connections of a gateway. Each tunnel is one, and needs two open files.
const CONNECTIONS_MAX: u32 = 131_072;
/// Maximum number of these that have not sent a server name yet.
const HELLOS_MAX: u32 = 2_048;
/// Time between two reports that a route is in use. The agent forgets those that are not.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// A mesh gateway.
#[derive(Debug)]
pub struct PassthroughGateway {
    /// Id of the gateway's registration.
    pub id: Arc<str>,
    /// Service name of the registration.
    pub name: Arc<str>,
    pub plan: PassthroughPlan,
    /// By server name, without the part that selects an instance.
    routes: HashMap<Arc<str>, Arc<PassthroughRoute>>,
    /// Limit of concurrent connections.
    pub connections: ConcurrencyLimit,
    /// Limit of those that have not sent a server name yet. Anyone can open these, so they must not delay the handshakes of
    /// other proxies.
    pub hellos: ConcurrencyLimit,
    /// Receives server names without a route, so that the agent can look them up in the catalog.
    pub name_requests: Arc<LineQueue>,
}

/// Where the connections for a server name lead.
#[derive(Debug)]
pub struct PassthroughRoute {
    pub plan: PassthroughRoutePlan,
    /// The called service, for metrics and logs.
    pub destination: Arc<str>,
    /// The endpoints. They are called like those of a service outside the mesh without TLS.
    pub targets: ExternalService,
    /// Addresses of the endpoints that are instances, by label.
    instances: BTreeMap<Arc<str>, SocketAddr>,
    /// Time of the last report that the route is in use, in milliseconds of the shards' clock; 0: none yet.
    reported_millis: AtomicU64,
}

impl PassthroughGateway {
    /// Limit of [`Self::connections`].
    pub const CONNECTIONS_MAX: u32 = CONNECTIONS_MAX;

    /// The gateway for a plan. Routes that have not changed are shared with `before`.
    #[must_use]
    pub fn new(
        (id, name): (&str, &Arc<str>),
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

    /// The route for a server name without an instance; `None`: the agent has not looked it up.
    #[must_use]
    pub fn route(&self, server_name: &str) -> Option<&Arc<PassthroughRoute>> {
        self.routes.get(server_name)
    }

    /// Whether a server name belongs to this cluster or to one that it knows.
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
    /// The endpoints keep the load and failures that they had in `before`.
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

    /// The endpoint that is the instance with this label; `None`: any will do.
    #[must_use]
    pub fn instance(&self, label: &str) -> Option<&Endpoint> {
        let address = self.instances.get(label)?;
        self.targets.balancer.find(&(*address).into())
    }

    /// Whether it is time to report `now` that the route is in use. The next call returns `false`.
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
    fn a_server_name_and_a_label_select_an_endpoint() {
        let gateway = |plan: PassthroughPlan, before: Option<&PassthroughGateway>| {
            let name = ("gateway", &Arc::from("mesh-gateway"));
            PassthroughGateway::new(name, &plan, Arc::default(), before)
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

        // What has not changed is shared, and the load of an endpoint is kept in any case.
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
