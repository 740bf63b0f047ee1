//! Preserves the address, instance and port that a container called (ADR 65).
//!
//! Resolves the called address, and decides when a config entry or the service's scope (ADR 75) may reroute the call to
//! another instance. Performs no I/O.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use rustls_pki_types::ServerName;
use weft_catalog::mesh::server_name::MeshServerName;
use weft_identity::ca::SpiffeId;
use weft_proto::service_scope::ServiceScope;

use crate::balance::{BalancingPolicy, Endpoint, EndpointKey};
use crate::config::{MeshService, RunningConfig, UpstreamBranch, UpstreamTarget};
use crate::numbered_port::{CALLED_PORT, NumberedPort};

/// The instance or service that a container address resolves to.
#[derive(Debug)]
pub(super) enum CalledAddress {
    /// A running container of the mesh.
    Instance(Arc<MeshService>),
    /// The container has exited. Contains the virtual address and the scope of its service.
    Service(Ipv4Addr, Option<CallScope>),
}

impl CalledAddress {
    /// Resolves `address`. Returns `None` if it is outside the mesh, or in a network that the container engine isolates
    /// from the caller.
    pub(super) fn of(
        config: &RunningConfig,
        caller: &MeshService,
        address: IpAddr,
    ) -> Option<Self> {
        let own = &caller.container()?.plan;
        if own.pod.is_some() || !own.is_neighbour(address) {
            return None;
        }
        if let Some(instance) = config.container_at(address) {
            return Some(Self::Instance(instance.clone()));
        }
        let former = config.former_address(address)?;
        // A service without instances has no virtual address, but may still have a failover target.
        former
            .virtual_address
            .or_else(|| caller.called_address(&former.service))
            .map(|address| {
                Self::Service(
                    address,
                    CallScope::new(caller, &former.service, former.scope),
                )
            })
    }
}

/// Resolves a call to a port that Docker publishes on the host. Returns the container and its own address for the port.
/// Without this lookup, the call would arrive from the host and lack an identity.
pub(super) fn behind_published_port(
    config: &RunningConfig,
    to: SocketAddr,
    is_host_address: impl Fn(IpAddr) -> bool,
) -> Option<(Arc<MeshService>, SocketAddr)> {
    let is_called = |outer: &SocketAddr| {
        let is_wildcard = outer.ip().is_unspecified() && outer.is_ipv4() == to.is_ipv4();
        outer.port() == to.port()
            && (outer.ip() == to.ip() || (is_wildcard && is_host_address(to.ip())))
    };
    config.services.iter().find_map(|service| {
        let plan = &service.container()?.plan;
        let (_, port) = plan
            .published_ports
            .iter()
            .find(|(outer, _)| is_called(outer))?;
        let same_family = plan
            .addresses
            .iter()
            .find(|own| own.is_ipv4() == to.is_ipv4());
        let own = same_family.or(plan.addresses.first())?;
        Some((service.clone(), SocketAddr::new(*own, *port)))
    })
}

/// A service in the caller's datacenter.
#[derive(Clone, Debug)]
pub(super) struct DatacenterService {
    name: String,
    datacenter: String,
}

impl DatacenterService {
    pub(super) fn new(caller: &MeshService, name: &str) -> Option<Self> {
        let SpiffeId::Service { datacenter, .. } = &caller.identity.spiffe else {
            return None;
        };
        Some(Self {
            name: name.to_owned(),
            datacenter: datacenter.clone(),
        })
    }
}

/// The scope of the service whose container address was called.
#[derive(Clone, Debug)]
pub(super) struct CallScope {
    scope: ServiceScope,
    service: DatacenterService,
}

impl CallScope {
    pub(super) fn new(
        caller: &MeshService,
        service: &str,
        scope: Option<ServiceScope>,
    ) -> Option<Self> {
        Some(Self {
            scope: scope?,
            service: DatacenterService::new(caller, service)?,
        })
    }

    /// Returns `true` if the scope applies to `target`. Other targets were selected explicitly, by a config entry.
    fn covers(&self, target: &UpstreamTarget) -> bool {
        let is_elsewhere = match &target.server_name {
            ServerName::DnsName(name) => MeshServerName::parse(name.as_ref())
                .is_some_and(|name| name.is_external || name.place != self.service.datacenter),
            _ => false,
        };
        !is_elsewhere && target.service.eq_ignore_ascii_case(&self.service.name)
    }
}

/// The original destination of a call made by an application in a container or pod.
#[derive(Clone, Debug)]
pub(super) struct ContainerCall {
    pub(super) to: SocketAddr,
    /// Proxy id of the container at the called address, or `None` if the address is a service address.
    pub(super) instance: Option<Arc<str>>,
    pub(super) scope: Option<CallScope>,
    /// The service that Kubernetes itself routes `to` to, if the call is from a pod to an address of the cluster.
    pub(super) kubernetes_service: Option<DatacenterService>,
}

/// Destination for the next attempt of a call.
#[derive(Debug)]
pub(super) enum InstanceChoice<'a> {
    Called(&'a UpstreamTarget, Endpoint),
    /// The called instance failed, and failing over to another instance is not allowed.
    Failed,
    Balanced,
}

impl ContainerCall {
    /// Creates a call to a virtual address, which may reach any instance.
    pub(super) const fn to_service(to: SocketAddr) -> Self {
        Self {
            to,
            instance: None,
            scope: None,
            kubernetes_service: None,
        }
    }

    /// Returns `true` if the scope of the called service permits this endpoint.
    pub(super) fn may_reach(&self, target: &UpstreamTarget, endpoint: &Endpoint) -> bool {
        endpoint.local_proxy_id.is_some() || self.scope_of(target) != Some(ServiceScope::Host)
    }

    /// Returns `true` if endpoints of `target` on this host are tried before the endpoints on other hosts.
    pub(super) fn prefers_host(&self, target: &UpstreamTarget) -> bool {
        matches!(
            self.scope_of(target),
            Some(ServiceScope::Host | ServiceScope::Failover)
        )
    }

    fn scope_of(&self, target: &UpstreamTarget) -> Option<ServiceScope> {
        Some(
            self.scope
                .as_ref()
                .filter(|scope| scope.covers(target))?
                .scope,
        )
    }

    pub(super) fn choose<'a>(
        &self,
        config: &RunningConfig,
        branch: &'a UpstreamBranch,
        tried: &[EndpointKey],
    ) -> InstanceChoice<'a> {
        self.called_instance(config, branch, tried)
            .or_else(|| self.called_pod(branch, tried))
            .or_else(|| {
                let (target, endpoint) = self.kubernetes_fallback(branch)?;
                Some(if tried.is_empty() {
                    InstanceChoice::Called(target, endpoint)
                } else {
                    InstanceChoice::Failed
                })
            })
            .unwrap_or(InstanceChoice::Balanced)
    }

    /// Returns the called address as the only endpoint, if the proxy knows no instance of a Kubernetes Service.
    ///
    /// kube-proxy may learn of a new pod before this node's agent does (ADR 79). The connection still uses mTLS, so
    /// only an instance of the service can accept it.
    pub(super) fn kubernetes_fallback<'a>(
        &self,
        branch: &'a UpstreamBranch,
    ) -> Option<(&'a UpstreamTarget, Endpoint)> {
        let service = self.kubernetes_service.as_ref()?;
        let target = branch.targets.first()?;
        let is_empty = |target: &UpstreamTarget| target.balancer.endpoints().is_empty();
        if !branch.targets.iter().all(is_empty)
            || target.is_outside_mesh
            || !is_whole_service(target, service)
        {
            return None;
        }
        let endpoint = Endpoint {
            address: self.to,
            weight: 1,
            local_proxy_id: None,
            state: Arc::default(),
            behind: None,
            is_plaintext: false,
        };
        Some((target, endpoint))
    }

    /// Selects the called pod if the target's endpoint has port 0, which represents any port that the pod does not
    /// declare.
    fn called_pod<'a>(
        &self,
        branch: &'a UpstreamBranch,
        tried: &[EndpointKey],
    ) -> Option<InstanceChoice<'a>> {
        let target = branch.targets.first()?;
        let pod = target
            .balancer
            .endpoints()
            .first()
            .filter(|pod| pod.address.port() == 0)?;
        Some(if tried.is_empty() {
            InstanceChoice::Called(
                target,
                Endpoint {
                    address: self.to,
                    state: Arc::default(),
                    ..pod.clone()
                },
            )
        } else {
            InstanceChoice::Failed
        })
    }

    fn called_instance<'a>(
        &self,
        config: &RunningConfig,
        branch: &'a UpstreamBranch,
        tried: &[EndpointKey],
    ) -> Option<InstanceChoice<'a>> {
        let called = config.service(self.instance.as_ref()?)?;
        let inbound = called.inbound.as_ref()?;
        let container = &called.container()?.plan;
        let (target, failover) = branch.targets.split_first()?;
        if !container.addresses.contains(&self.to.ip())
            || target.balancer.policy() != BalancingPolicy::default()
        {
            return None;
        }
        let endpoints = target.balancer.endpoints();
        let listed = endpoints
            .iter()
            .find(|endpoint| endpoint.local_proxy_id == self.instance);
        let has_other = |target: &UpstreamTarget| {
            let mut endpoints = target.balancer.endpoints().iter();
            endpoints
                .any(|other| other.local_proxy_id != self.instance && self.may_reach(target, other))
        };
        let scope = self.scope_of(target);
        if scope == Some(ServiceScope::Cluster) && has_other(target) {
            return None;
        }
        let has_failover = failover.iter().any(has_other)
            || (scope == Some(ServiceScope::Failover) && has_other(target));
        let is_replaceable = container.is_stopping && has_other(target);
        // Use another instance, so that a request does not arrive just as the application exits.
        if is_replaceable && inbound.http.is_some() {
            return None;
        }
        let is_called_service = || {
            DatacenterService::new(called, &called.name)
                .is_some_and(|own| is_whole_service(target, &own))
        };
        let endpoint = match listed {
            Some(listed) => listed.clone(),
            // The instance is missing from the endpoints only because it is unhealthy, so call it anyway.
            None if !has_failover && is_called_service() => Endpoint {
                address: inbound.bind,
                weight: 1,
                local_proxy_id: self.instance.clone(),
                state: Arc::default(),
                behind: None,
                is_plaintext: false,
            },
            None => return None,
        };
        if !tried.contains(&endpoint.key()) {
            return Some(InstanceChoice::Called(target, endpoint));
        }
        (!has_failover && !is_replaceable).then_some(InstanceChoice::Failed)
    }
}

/// Returns the application port to request from an endpoint, or `None` for the default port.
pub(super) fn port_at(
    call: Option<&ContainerCall>,
    target: &UpstreamTarget,
    endpoint: &Endpoint,
) -> Option<Arc<str>> {
    match call {
        Some(call) if call.instance.is_some() && call.instance == endpoint.local_proxy_id => {
            Some(NumberedPort::from(call.to).name())
        }
        Some(call) if target.port.as_deref() == Some(CALLED_PORT) => Some(
            NumberedPort {
                address: None,
                number: call.to.port(),
            }
            .name(),
        ),
        _ => target.port.clone(),
    }
}

/// Returns `true` if `target` is `service`, without a subset.
fn is_whole_service(target: &UpstreamTarget, service: &DatacenterService) -> bool {
    let ServerName::DnsName(name) = &target.server_name else {
        return false;
    };
    MeshServerName::parse(name.as_ref()).is_some_and(|name| {
        !name.is_external
            && name.place == service.datacenter
            && name.key().eq_ignore_ascii_case(&service.name)
    })
}
