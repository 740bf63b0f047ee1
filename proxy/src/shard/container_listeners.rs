//! Keeps the sockets in container network namespaces in sync with the configuration.
//!
//! Every shard listens for each container's redirected connections. One shard also handles the container's DNS queries
//! and held calls. The sockets of a removed container must be closed, because they would keep its namespace alive.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use tokio::net::{TcpListener, UdpSocket};
use tokio::task::{AbortHandle, spawn_local};
use tokio_util::task::AbortOnDropHandle;
use weft_base::platform::{AsFd, OwnedFd, lacks_address};
use weft_capture::{NetworkNamespace, SocketKind};

use super::listen::{ListenerFailure, ListenerRole, pause};
use super::{PassedListener, ProxyShard, container_names, datagrams, held_calls, ports};
use crate::config::{MeshService, RunningConfig, TcpOrUnixAddress};
use crate::plan::ContainerPlan;

/// A shard's sockets in container network namespaces.
pub(super) struct ContainerListeners {
    shard: Rc<ProxyShard>,
    answers_names: bool,
    /// Open sockets by namespace, with the TCP ports that they were opened for.
    open: BTreeMap<PathBuf, (ContainerPorts, Vec<ContainerSocket>)>,
    /// Tasks that handle held calls and sampled datagrams, keyed by namespace and proxy id. Their sockets are not passed to the successor
    /// during a takeover.
    holders: BTreeMap<(PathBuf, Arc<str>), AbortOnDropHandle<()>>,
}

type ContainerPorts = Vec<(SocketAddr, ListenerRole)>;

struct ContainerSocket {
    address: SocketAddr,
    socket: Rc<dyn AsFd>,
    task: AbortHandle,
}

impl Drop for ContainerSocket {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ContainerListeners {
    pub(super) fn new(shard: Rc<ProxyShard>, answers_names: bool) -> Self {
        Self {
            shard,
            answers_names,
            open: BTreeMap::new(),
            holders: BTreeMap::new(),
        }
    }

    /// Opens and closes sockets to match `config`. `inherited` contains the sockets inherited from the previous
    /// process.
    pub(super) fn follow(
        &mut self,
        config: &RunningConfig,
        inherited: &mut Vec<PassedListener>,
    ) -> Vec<ListenerFailure> {
        let mut before = std::mem::take(&mut self.open);
        let mut failures = Vec::new();
        let mut holders = std::mem::take(&mut self.holders);
        for service in &config.services {
            let Some(container) = service
                .container()
                .filter(|_| service.pod().is_none_or(|pod| pod.is_caller))
            else {
                continue;
            };
            let namespace = &container.plan.namespace;
            let ports = wanted_ports(service);
            if self.answers_names && service.gateway_ports.is_empty() {
                let key = (namespace.clone(), service.id.clone());
                let start = || {
                    let id = &service.id;
                    let calls = held_calls::serve(
                        self.shard.clone(),
                        id.clone(),
                        container.namespace.clone(),
                    );
                    let samples = service.pod().is_none().then(|| {
                        datagrams::observe(
                            self.shard.clone(),
                            id.clone(),
                            container.namespace.clone(),
                        )
                    });
                    AbortOnDropHandle::new(spawn_local(async move {
                        match samples {
                            Some(samples) => _ = tokio::join!(calls, samples),
                            None => calls.await,
                        }
                    }))
                };
                let holder = holders.remove(&key).unwrap_or_else(start);
                self.holders.insert(key, holder);
            }
            let sockets = match before.remove(namespace) {
                Some((same, sockets)) if same == ports => Ok(sockets),
                // Do not listen until the egress policy is loaded, or external calls would be denied. The container's
                // calls wait until capture starts.
                None if config.egress.is_none() && service.gateway_ports.is_empty() => continue,
                _ => self.listen(Some(&service.id), &ports, &container.namespace, inherited),
            };
            failures.extend(self.keep(&service.id, namespace, ports, sockets));
        }
        for (pod, namespace) in config
            .gateway_pods
            .iter()
            .filter(|(pod, _)| pod.is_listening)
        {
            let role = if pod.is_terminating_gateway {
                ListenerRole::Terminating(pod.id.clone())
            } else {
                ListenerRole::Passthrough(pod.id.clone())
            };
            let ports = vec![(pod.address, role)];
            let sockets = match before.remove(&pod.namespace) {
                Some((same, sockets)) if same == ports => Ok(sockets),
                _ => self.listen(None, &ports, namespace, inherited),
            };
            failures.extend(self.keep(&pod.id, &pod.namespace, ports, sockets));
        }
        failures
    }

    /// Stores the sockets of the proxy `id`, or returns the failure to open them.
    fn keep(
        &mut self,
        id: &Arc<str>,
        namespace: &Path,
        ports: ContainerPorts,
        sockets: io::Result<Vec<ContainerSocket>>,
    ) -> Option<ListenerFailure> {
        match sockets {
            Ok(sockets) => {
                self.open.insert(namespace.to_owned(), (ports, sockets));
                None
            }
            Err(error) => Some(ListenerFailure {
                proxy: id.clone(),
                detail: format!("cannot listen in the container: {error}"),
            }),
        }
    }

    pub(super) fn close(&mut self) {
        self.open.clear();
        self.holders.clear();
    }

    /// Returns duplicated file descriptors for all sockets.
    pub(super) fn duplicate_sockets(&self) -> impl Iterator<Item = PassedListener> {
        self.open.iter().flat_map(|(namespace, (_, sockets))| {
            sockets.iter().filter_map(|open| {
                let socket = open.socket.as_fd().try_clone_to_owned().ok()?;
                Some(PassedListener {
                    address: TcpOrUnixAddress::Tcp(open.address),
                    namespace: Some(namespace.clone()),
                    socket,
                })
            })
        })
    }

    /// Opens `ports` in a namespace. `resolver` is the id of the proxy that answers the DNS queries there, if any.
    fn listen(
        &self,
        resolver: Option<&Arc<str>>,
        ports: &ContainerPorts,
        namespace: &NetworkNamespace,
        inherited: &mut Vec<PassedListener>,
    ) -> io::Result<Vec<ContainerSocket>> {
        // A takeover must not depend on the capture helper. If the previous process had no IPv6 socket here, assume
        // that IPv6 is unavailable.
        let is_taken_over = inherited
            .iter()
            .any(|old| old.namespace.as_deref() == Some(namespace.path()));
        let mut open = |address: SocketAddr, kind| {
            let is_same = |old: &PassedListener| {
                old.namespace.as_deref() == Some(namespace.path())
                    && old.address == TcpOrUnixAddress::Tcp(address)
            };
            match inherited.iter().position(is_same) {
                Some(at) => Ok(inherited.swap_remove(at).socket),
                None => bound(namespace, address, kind),
            }
        };
        let mut sockets = Vec::new();
        for (address, role) in ports.iter().cloned() {
            let listener = match open(address, SocketKind::tcp(address)) {
                Ok(socket) => Rc::new(TcpListener::from_std(socket.into())?),
                // Skip IPv6, which most containers lack. If the kernel has no IPv6 support, the capture helper returns
                // an error without an errno.
                Err(error)
                    if address.is_ipv6()
                        && (is_taken_over
                            || lacks_address(&error)
                            || error.kind() == io::ErrorKind::Other) =>
                {
                    continue;
                }
                Err(error) => return Err(error),
            };
            let shard = self.shard.clone();
            let socket = listener.clone();
            let task = spawn_local(async move {
                loop {
                    match listener.accept().await {
                        Ok((stream, _)) => shard.accepted(&role, stream.into()),
                        Err(error) => pause(&error).await,
                    }
                }
            });
            sockets.push(ContainerSocket {
                address,
                socket,
                task: task.abort_handle(),
            });
        }
        if let Some(id) = resolver.filter(|_| self.answers_names) {
            let socket = Rc::new(UdpSocket::from_std(
                open(ContainerPlan::NAMES, SocketKind::Udp4)?.into(),
            )?);
            let task = spawn_local(container_names::serve(
                self.shard.clone(),
                id.clone(),
                socket.clone(),
            ));
            sockets.push(ContainerSocket {
                address: ContainerPlan::NAMES,
                socket,
                task: task.abort_handle(),
            });
        }
        Ok(sockets)
    }
}

/// Returns the ports to listen on in the container. The port for outbound calls is last, because the capture helper
/// treats it as the signal that all ports are open.
fn wanted_ports(service: &MeshService) -> ContainerPorts {
    let id = &service.id;
    let mut ports = Vec::new();
    if service.pod().is_some() && service.inbound.is_none() {
        return service
            .gateway_ports
            .iter()
            .map(|port| (port.bind, ListenerRole::Gateway(id.clone(), port.bind)))
            .collect();
    }
    if service.pod().is_some() {
        let callers = [
            ContainerPlan::CALLERS,
            SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), ContainerPlan::CALLERS.port()),
        ];
        ports.extend(callers.map(|address| (address, ListenerRole::Pod(id.clone()))));
        ports.extend(
            service
                .outbounds
                .iter()
                .filter_map(|outbound| match outbound.bind {
                    TcpOrUnixAddress::Tcp(at) if at.ip().is_loopback() && at.port() != 0 => Some((
                        at,
                        ListenerRole::Outbound(id.clone(), outbound.name.clone()),
                    )),
                    _ => None,
                }),
        );
    }
    let calls = [
        ContainerPlan::CAPTURED,
        SocketAddr::new(Ipv6Addr::LOCALHOST.into(), ContainerPlan::CAPTURED.port()),
    ];
    ports.extend(calls.map(|address| (address, ListenerRole::Captured(id.clone()))));
    ports
}

fn bound(
    namespace: &NetworkNamespace,
    address: SocketAddr,
    kind: SocketKind,
) -> io::Result<OwnedFd> {
    let socket = namespace.socket_now(kind)?;
    // Each shard binds its own socket to this port.
    weft_base::platform::share_port(&socket)?;
    if address.is_ipv6() && address.port() == ContainerPlan::CALLERS.port() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    if kind != SocketKind::Udp4 {
        socket.listen(ports::BACKLOG)?;
    }
    Ok(socket.into())
}
