//! Preserves the address, instance and port that a container called (ADR 65).
//!
//! Resolves the called address, and decides when a config entry may reroute the call to another instance. Performs no
//! I/O.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use rustls_pki_types::ServerName;
use weft_catalog::mesh::server_name::MeshServerName;
use weft_identity::ca::SpiffeId;

use crate::balance::{BalancingPolicy, Endpoint, EndpointKey};
use crate::config::{MeshService, RunningConfig, UpstreamBranch, UpstreamTarget};
use crate::numbered_port::{CALLED_PORT, NumberedPort};

/// The instance or service that a container address resolves to.
#[derive(Debug)]
pub(super) enum CalledAddress {
    /// A running container of the mesh.
    Instance(Arc<MeshService>),
    /// The container has exited. Contains the virtual address of its service.
    Service(Ipv4Addr),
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
            .map(Self::Service)
    }
}

/// The original destination of a call made by an application in a container or pod.
#[derive(Clone, Debug)]
pub(super) struct ContainerCall {
    pub(super) to: SocketAddr,
    /// Proxy id of the container at the called address, or `None` if the address is a service address.
    pub(super) instance: Option<Arc<str>>,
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
    pub(super) fn choose<'a>(
        &self,
        config: &RunningConfig,
        branch: &'a UpstreamBranch,
        tried: &[EndpointKey],
    ) -> InstanceChoice<'a> {
        self.called_instance(config, branch, tried)
            .or_else(|| self.called_pod(branch, tried))
            .unwrap_or(InstanceChoice::Balanced)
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
        let has_failover = failover
            .iter()
            .any(|next| !next.balancer.endpoints().is_empty());
        let is_replaceable = container.is_stopping && endpoints.len() > listed.iter().len();
        // Use another instance, so that a request does not arrive just as the application exits.
        if is_replaceable && inbound.http.is_some() {
            return None;
        }
        let endpoint = match listed {
            Some(listed) => listed.clone(),
            // The instance is missing from the endpoints only because it is unhealthy, so call it anyway.
            None if !has_failover && is_whole_service(target, called) => Endpoint {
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

/// Returns `true` if `target` is the service of `called` in the same datacenter, without a subset.
fn is_whole_service(target: &UpstreamTarget, called: &MeshService) -> bool {
    let (ServerName::DnsName(name), SpiffeId::Service { datacenter, .. }) =
        (&target.server_name, &called.identity.spiffe)
    else {
        return false;
    };
    MeshServerName::parse(name.as_ref()).is_some_and(|name| {
        !name.is_external
            && name.place == datacenter
            && name.key().eq_ignore_ascii_case(&called.name)
    })
}
