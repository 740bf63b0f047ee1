//! Resolves the destination of a captured connection, or of a connection to a mesh gateway.
//!
//! If the configuration does not contain the destination yet, it is requested from the agent and the connection waits
//! for the next configuration.

use std::cell::Cell;
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::RefusalCause;
use super::container_call::{
    CallScope, CalledAddress, ContainerCall, DatacenterService, behind_published_port,
};
use super::context::ShardContext;
use crate::config::{
    CaptureListener, MeshService, OutboundListener, PassthroughGateway, PassthroughRoute,
    TcpOrUnixAddress,
};
use crate::egress::is_virtual;
use crate::observe::access_log::line_queue::LineDestination;

/// Timeout for the agent to configure an upstream for an address, or a route for a server name.
const UPSTREAM_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of lookup retries for a Kubernetes address. Such an address is known to have an upstream, so a
/// timeout means that the agent is busy or being replaced.
const LOOKUP_RETRIES_MAX: u32 = 5;
/// Interval at which a pending lookup request is resent to the agent.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of connections per shard that may wait for an upstream or route lookup.
const WAITING_MAX: u32 = 1_024;
/// Default port for `http://` URLs.
const HTTP_PORT: u16 = 80;
/// Reason id: the server name is missing, or does not match a service that is reachable through the gateway.
const UNKNOWN_NAME: &str = "gateway.unknown_name";

/// Destination of a captured call into the mesh.
pub(super) enum CallDestination {
    /// A container on this host, and the address to connect to in that container. Config entries do not apply.
    Container(Arc<MeshService>, SocketAddr),
    /// An upstream, together with the version of the caller's configuration that contains it.
    Upstream(Arc<MeshService>, Arc<OutboundListener>, ContainerCall),
}

/// Resolves addresses to upstreams and server names to routes, and limits the number of connections that wait for them.
pub(super) struct DestinationResolver {
    context: Rc<ShardContext>,
    /// Captured connections that wait for an upstream.
    upstream_lookups: PendingLookups,
    /// Mesh gateway connections waiting for a route. They are unauthenticated, so they have a separate limit.
    route_lookups: PendingLookups,
}

impl DestinationResolver {
    pub(super) fn new(context: Rc<ShardContext>) -> Self {
        Self {
            context,
            upstream_lookups: PendingLookups::default(),
            route_lookups: PendingLookups::default(),
        }
    }

    /// Returns `true` if `to` is the address of a mesh service from the point of view of `caller`.
    pub(super) fn is_in_mesh(&self, caller: &MeshService, to: SocketAddr) -> bool {
        let config = self.context.config();
        let of_pods = caller.pod().and(config.egress.as_ref());
        is_virtual(to.ip()) || of_pods.is_some_and(|policy| policy.plan.routes_to_pods(to))
    }

    /// Resolves `to` to a destination in the mesh. Returns `None` if `to` is outside the mesh.
    pub(super) async fn find_destination(
        &self,
        service: &MeshService,
        captured: &CaptureListener,
        to: SocketAddr,
    ) -> Option<Result<CallDestination, RefusalCause>> {
        let called = CalledAddress::of(&self.context.config(), service, to.ip());
        let mut call = ContainerCall::to_service(to);
        let address = match called {
            Some(CalledAddress::Instance(called)) => {
                return Some(self.find_instance(service, captured, called, to).await);
            }
            Some(CalledAddress::Service(address, scope)) => {
                call.scope = scope;
                address.into()
            }
            None if self.is_in_mesh(service, to) => to.ip(),
            None => {
                service.container().filter(|_| service.pod().is_none())?;
                let (called, inner) =
                    behind_published_port(&self.context.config(), to, is_host_address)?;
                return Some(self.find_instance(service, captured, called, inner).await);
            }
        };
        Some(self.find_upstream(service, captured, address, call).await)
    }

    /// Resolves a call to a container's address. Config entries apply only if the call is to the port of the
    /// container's service.
    async fn find_instance(
        &self,
        service: &MeshService,
        captured: &CaptureListener,
        called: Arc<MeshService>,
        to: SocketAddr,
    ) -> Result<CallDestination, RefusalCause> {
        let is_instance = called
            .container()
            .is_some_and(|container| !container.plan.is_one_off);
        if !is_instance
            || !called
                .inbound
                .as_ref()
                .is_some_and(|inbound| inbound.is_default_port(to.port()))
        {
            return Ok(CallDestination::Container(called, to));
        }
        // A new container's service may not have a virtual address yet, so wait for the agent to assign it.
        let find = || {
            let config = self.context.config();
            let own = config
                .service(&called.id)
                .unwrap_or(&called)
                .container()?
                .plan
                .virtual_address;
            own.or_else(|| service.called_address(&called.name))
        };
        let Some(address) = self
            .upstream_lookups
            .find_or_request(&self.context, find, || ())
            .await?
        else {
            return Err(RefusalCause::with(
                "proxy.no_upstream",
                &format_args!("{} is not in the catalog yet", called.name),
            ));
        };
        self.find_upstream(
            service,
            captured,
            address.into(),
            ContainerCall {
                to,
                instance: Some(called.id.clone()),
                scope: called.container().and_then(|container| {
                    CallScope::new(service, &called.name, container.plan.scope)
                }),
                kubernetes_service: None,
            },
        )
        .await
    }

    /// Returns the upstream for the service at `address`.
    pub(super) async fn find_upstream(
        &self,
        service: &MeshService,
        captured: &CaptureListener,
        address: IpAddr,
        mut call: ContainerCall,
    ) -> Result<CallDestination, RefusalCause> {
        let policy = self.context.config().egress.clone();
        let serving = policy.map_or(Ok(address), |policy| {
            policy.virtual_address(SocketAddr::new(address, call.to.port()))
        });
        let address = serving.map_err(|why| RefusalCause::with("egress.port", &why))?;
        let (service, outbound) = self
            .upstream_lookups
            .outbound_of(&self.context, &service.id, captured, address, call.to)
            .await?;
        if !is_virtual(call.to.ip()) && self.is_in_mesh(&service, call.to) {
            call.kubernetes_service = DatacenterService::new(&service, &outbound.destination);
        }
        Ok(CallDestination::Upstream(service, outbound, call))
    }

    /// Returns the route for a server name, requesting it from the agent if it is not configured yet.
    pub(super) async fn passthrough_route(
        &self,
        gateway: &PassthroughGateway,
        name: &str,
    ) -> Result<Arc<PassthroughRoute>, RefusalCause> {
        let unknown = || {
            let detail = format!("the server name {name:?} matches no healthy instance");
            RefusalCause::with(UNKNOWN_NAME, &detail)
        };
        if !gateway.is_known_domain(name) {
            return Err(unknown());
        }
        let find = || {
            let config = self.context.config();
            config.passthrough(&gateway.id)?.route(name).cloned()
        };
        let report_use = || {
            let sink = LineDestination::RequestedAddresses {
                service: gateway.id.to_string(),
            };
            gateway.name_requests.push(&sink, |line| {
                // Writing to a vector cannot fail.
                let _ = writeln!(line, "{name}");
            });
        };
        let found = self
            .route_lookups
            .find_or_request(&self.context, find, report_use)
            .await?;
        let route = found.ok_or_else(unknown)?;
        if route.take_report_due(self.context.clock.monotonic()) {
            report_use();
        }
        if route.targets.balancer.endpoints().is_empty() && route.plan.routed.is_none() {
            Err(unknown())
        } else {
            Ok(route)
        }
    }
}

/// Returns `true` if `address` is assigned to the host on which this process runs. The kernel selects such an address as
/// the source of a route to the address itself. Connecting a UDP socket sends no packet.
fn is_host_address(address: IpAddr) -> bool {
    let any = match address {
        IpAddr::V4(_) => IpAddr::from([0_u8; 4]),
        IpAddr::V6(_) => IpAddr::from([0_u8; 16]),
    };
    let source = std::net::UdpSocket::bind((any, 0)).and_then(|socket| {
        socket.connect((address, HTTP_PORT))?;
        socket.local_addr()
    });
    source.is_ok_and(|source| source.ip() == address)
}

/// Returns the upstream bound to `address` and the port of `called`. An upstream bound to port 0 is the fallback for
/// all other ports.
pub(super) fn upstream_at(
    service: &MeshService,
    address: IpAddr,
    called: SocketAddr,
) -> Option<&Arc<OutboundListener>> {
    let mut upstreams = service
        .outbounds
        .iter()
        .filter_map(|outbound| match outbound.bind {
            TcpOrUnixAddress::Tcp(bind) if bind.ip() == address => Some((bind.port(), outbound)),
            _ => None,
        });
    let [own, others] =
        [called.port(), 0].map(|wanted| upstreams.clone().find(|(port, _)| *port == wanted));
    let others = others.and_then(|others| {
        // As in Consul, `http://api.virtual.consul/` routes to the service's default port, which is the first upstream.
        let means_service = called.port() == HTTP_PORT && is_virtual(called.ip());
        if means_service && others.1.keeps_called_port() {
            upstreams.next()
        } else {
            Some(others)
        }
    });
    own.or(others).map(|(_, outbound)| outbound)
}

/// Number of connections waiting for the agent to look up their destination.
#[derive(Default)]
struct PendingLookups(Cell<u32>);

impl PendingLookups {
    /// Returns the upstream for a virtual address, waiting until the agent has configured it.
    async fn outbound_of(
        &self,
        context: &ShardContext,
        id: &str,
        captured: &CaptureListener,
        address: IpAddr,
        called: SocketAddr,
    ) -> Result<(Arc<MeshService>, Arc<OutboundListener>), RefusalCause> {
        let find = || {
            let service = context.config().service(id).cloned()?;
            let outbound = upstream_at(&service, address, called)?.clone();
            Some((service, outbound))
        };
        let request = || {
            let sink = LineDestination::RequestedAddresses {
                service: id.to_owned(),
            };
            captured.address_requests.push(&sink, |line| {
                // Writing to a vector cannot fail.
                let _ = writeln!(line, "{address}");
            });
        };
        // Resend the request periodically, because the agent loses pending requests when it restarts.
        let repeating = async {
            loop {
                tokio::time::sleep(REQUEST_INTERVAL).await;
                request();
            }
        };
        let is_still_due = || {
            let config = context.config();
            let is_here = |outbound: &Arc<OutboundListener>| matches!(outbound.bind, TcpOrUnixAddress::Tcp(at) if at.ip() == address);
            config
                .egress
                .as_ref()
                .is_some_and(|policy| policy.plan.routes_to_pods(called))
                && config
                    .service(id)
                    .is_some_and(|service| !service.outbounds.iter().any(is_here))
        };
        let finding = async {
            for _ in 0..LOOKUP_RETRIES_MAX {
                let found = self.find_or_request(context, find, request).await?;
                if found.is_some() || !is_still_due() {
                    return Ok(found);
                }
            }
            self.find_or_request(context, find, request).await
        };
        let found = tokio::select! {
            biased;
            found = finding => found?,
            never = repeating => never,
        };
        found.ok_or_else(|| {
            let detail = format!("no service of the mesh was found at {address}");
            RefusalCause::with("proxy.no_upstream", &detail)
        })
    }

    /// Returns the result of `find`. If there is no result yet, calls `request` to notify the agent and retries `find`
    /// after each configuration change. Returns `None` on timeout.
    async fn find_or_request<T>(
        &self,
        context: &ShardContext,
        find: impl Fn() -> Option<T>,
        request: impl FnOnce(),
    ) -> Result<Option<T>, RefusalCause> {
        if let Some(found) = find() {
            return Ok(Some(found));
        }
        if self.0.get() >= WAITING_MAX {
            return Err(RefusalCause::new("proxy.limit"));
        }
        request();
        self.0.set(self.0.get() + 1);
        let found = timeout(UPSTREAM_LOOKUP_TIMEOUT, context.wait_for(find)).await;
        self.0.set(self.0.get() - 1);
        Ok(found.ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RunningConfig;
    use crate::shard::tests::fixtures;
    use crate::testing::{CLUSTER, TestMesh, run};

    fn capture_listener() -> CaptureListener {
        CaptureListener {
            bind: "127.0.0.1:15001".parse().unwrap(),
            address_requests: Arc::default(),
            outside_calls: Arc::default(),
            container: None,
        }
    }

    #[test]
    fn address_outside_mesh_has_no_destination() {
        run(async {
            let resolver = DestinationResolver::new(fixtures::context());
            let web = fixtures::service(&TestMesh::new(CLUSTER), "web");
            let to = "192.0.2.1:80".parse().unwrap();
            let found = resolver
                .find_destination(&web, &capture_listener(), to)
                .await;
            assert!(found.is_none());
        });
    }

    #[test]
    fn unknown_virtual_address_resolves_after_agent_adds_upstream() {
        run(async {
            let context = fixtures::context();
            let resolver = DestinationResolver::new(context.clone());
            let web = fixtures::service(&TestMesh::new(CLUSTER), "web");
            let captured = capture_listener();
            let to: SocketAddr = "240.0.0.1:80".parse().unwrap();
            let agent = async {
                let batch = captured.address_requests.next().await;
                assert_eq!(&batch.parts[0].1[..], b"240.0.0.1\n");
                let upstream = OutboundListener::new("db", TcpOrUnixAddress::Tcp(to), Vec::new());
                let web = MeshService {
                    outbounds: vec![Arc::new(upstream)],
                    ..web.clone()
                };
                context.set_config(Arc::new(RunningConfig {
                    services: vec![Arc::new(web)],
                    ..RunningConfig::default()
                }));
            };
            let (found, ()) = tokio::join!(resolver.find_destination(&web, &captured, to), agent);
            let Some(Ok(CallDestination::Upstream(_, upstream, _))) = found else {
                panic!("the address was not resolved to an upstream");
            };
            assert_eq!(&*upstream.name, "db");
        });
    }
}
