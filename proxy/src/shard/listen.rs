//! Keeps the listening sockets in sync with the configuration. Sockets that are unchanged between two configurations
//! remain open.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::task::AbortHandle;
use weft_base::platform::async_unix::UnixListener;
use weft_base::platform::{self, AsFd as _, OwnedFd, lacks_address, remove_socket};

use super::container_listeners::ContainerListeners;
use super::http::{ExposedPort, serve_exposed_paths};
use super::ports::{PortShare, SharedPorts};
use super::{PassedListener, ProxyShard};
use crate::app_socket::AppSocket;
use crate::config::{OutboundListener, RunningConfig, TcpOrUnixAddress};
use crate::egress::observed_port;
use crate::task::spawn_boxed;

/// Delay after a failed `accept`, for example when the process is out of file descriptors.
const ACCEPT_ERROR_DELAY: Duration = Duration::from_millis(100);

/// A listener that could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListenerFailure {
    /// Registration id of the affected proxy. Empty if all proxies are affected.
    pub proxy: Arc<str>,
    /// Description for the user.
    pub detail: String,
}

/// Purpose of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ListenerRole {
    /// Public port of a service. The value is the id of the proxy's registration.
    Inbound(Arc<str>),
    /// Inbound ports of a pod. The value is the id of the proxy that handles the pod's outbound calls.
    Pod(Arc<str>),
    /// Upstream of a service: the id of the proxy's registration and the upstream's name.
    Outbound(Arc<str>, Arc<str>),
    /// Captured connections of a service. The value is the id of the proxy's registration.
    Captured(Arc<str>),
    /// Additional listener for a service's captured connections to external hosts, used for IPv6 and for observe-only
    /// capture. The value is the id of the proxy's registration.
    Egress(Arc<str>),
    /// Port for connections from outside the mesh: the id of the gateway's registration, and the address.
    Gateway(Arc<str>, SocketAddr),
    /// Port of a terminating gateway for callers in the mesh. The value is the id of the gateway's registration.
    Terminating(Arc<str>),
    /// Port of a mesh gateway. The value is the id of the gateway's registration.
    Passthrough(Arc<str>),
    /// Port for exposed paths: the id of the proxy's registration, and the address.
    Exposed(Arc<str>, SocketAddr),
}

impl ListenerRole {
    /// Returns the id of the proxy's registration.
    fn proxy(&self) -> &Arc<str> {
        match self {
            Self::Inbound(id)
            | Self::Pod(id)
            | Self::Terminating(id)
            | Self::Passthrough(id)
            | Self::Outbound(id, _)
            | Self::Captured(id)
            | Self::Egress(id)
            | Self::Exposed(id, _)
            | Self::Gateway(id, _) => id,
        }
    }
}

/// The listening sockets of a shard.
pub(super) struct ShardListeners {
    shard: Rc<ProxyShard>,
    listens_at_paths: bool,
    /// True if the last attempt failed to open at least one socket.
    has_failed_listeners: bool,
    open: BTreeMap<TcpOrUnixAddress, OpenListener>,
    ports: SharedPorts,
    containers: ContainerListeners,
    /// Sockets inherited from the previous process that are not in use yet.
    inherited: Vec<PassedListener>,
}

struct OpenListener {
    is_v6_only: bool,
    role: ListenerRole,
    socket: ListeningSocket,
    task: AbortHandle,
}

/// A listening TCP socket, counted in [`SharedPorts`].
struct CountedTcpListener {
    socket: TcpListener,
    _share: PortShare,
}

/// A listening socket, shared with the task that accepts connections.
enum ListeningSocket {
    Tcp(Rc<CountedTcpListener>),
    Unix(Rc<UnixListener>),
}

impl ShardListeners {
    pub(super) fn new(
        shard: Rc<ProxyShard>,
        listens_at_paths: bool,
        ports: SharedPorts,
        inherited: Vec<PassedListener>,
    ) -> Self {
        Self {
            containers: ContainerListeners::new(shard.clone(), listens_at_paths),
            shard,
            listens_at_paths,
            has_failed_listeners: false,
            open: BTreeMap::new(),
            ports,
            inherited,
        }
    }

    /// Opens and closes sockets to match `config`. Returns the listeners that could not be opened.
    pub(super) fn follow(&mut self, config: &RunningConfig) -> Vec<ListenerFailure> {
        let mut failures = self.containers.follow(config, &mut self.inherited);
        let mut wanted = BTreeMap::new();
        for (address, mut roles) in claims(config) {
            // If several proxies claim an address, prefer the proxy that is already listening on it.
            let has = self.open.get(&address).map(|open| &open.role);
            let winner = roles.iter().position(|role| Some(role) == has);
            let winner = roles.swap_remove(winner.unwrap_or_default());
            failures.extend(roles.iter().map(|role| {
                let loser = role.proxy();
                let winner = winner.proxy();
                let at = shown(&address);
                ListenerFailure {
                    proxy: loser.clone(),
                    detail: format!("{loser} cannot listen on {at}: {winner} already does"),
                }
            }));
            wanted.insert(address, winner);
        }
        let v6_only = v6_only_addresses(&wanted);
        self.open.retain(|address, open| {
            let stays = wanted.get(address) == Some(&open.role)
                && open.is_v6_only == v6_only.contains(address);
            if !stays {
                close(address, &open.task);
            }
            stays
        });
        for (address, role) in wanted {
            let is_other_shards =
                matches!(address, TcpOrUnixAddress::Unix(..)) && !self.listens_at_paths;
            if is_other_shards || self.open.contains_key(&address) {
                continue;
            }
            let proxy = role.proxy().clone();
            let is_optional = matches!(role, ListenerRole::Egress(_));
            match self.listen(&address, role, v6_only.contains(&address)) {
                Ok(open) => {
                    self.open.insert(address, open);
                }
                // Ignore the error, because a machine without IPv6 does not need this listener.
                Err(error) if is_optional && lacks_address(&error) => {}
                Err(error) => {
                    let detail = format!("cannot listen on {}: {error}", shown(&address));
                    failures.push(ListenerFailure { proxy, detail });
                }
            }
        }
        self.has_failed_listeners = !failures.is_empty();
        // Close inherited sockets that the configuration does not need.
        self.inherited.clear();
        failures
    }

    /// Retries opening the sockets that failed earlier.
    pub(super) fn retry(&mut self, config: &RunningConfig) {
        if self.has_failed_listeners && self.follow(config).is_empty() {
            tracing::info!("all listeners are open now");
        }
    }

    /// Closes all sockets.
    pub(super) fn close(&mut self) {
        self.has_failed_listeners = false;
        self.containers.close();
        for (address, open) in std::mem::take(&mut self.open) {
            close(&address, &open.task);
        }
    }

    /// Stops accepting connections. Does not remove Unix socket paths, because another process has taken them over.
    pub(super) fn leave(&mut self) {
        self.has_failed_listeners = false;
        self.containers.close();
        for open in std::mem::take(&mut self.open).into_values() {
            open.task.abort();
        }
    }

    /// Returns duplicated file descriptors for all sockets.
    pub(super) fn duplicate_sockets(&self) -> Vec<PassedListener> {
        let passed_sockets = self.open.iter().filter_map(|(address, open)| {
            let socket = match &open.socket {
                ListeningSocket::Tcp(port) => port.socket.as_fd().try_clone_to_owned(),
                ListeningSocket::Unix(listener) => listener.as_fd().try_clone_to_owned(),
            };
            let socket = socket
                .inspect_err(|error| {
                    tracing::warn!(
                        %error,
                        "cannot duplicate a listening socket for the next process"
                    );
                })
                .ok()?;
            Some(PassedListener {
                address: address.clone(),
                namespace: None,
                socket,
            })
        });
        passed_sockets
            .chain(self.containers.duplicate_sockets())
            .collect()
    }

    fn take_inherited(&mut self, address: &TcpOrUnixAddress) -> Option<OwnedFd> {
        let at = self
            .inherited
            .iter()
            .position(|inherited| inherited.address == *address && inherited.namespace.is_none())?;
        Some(self.inherited.swap_remove(at).socket)
    }

    fn listen(
        &mut self,
        address: &TcpOrUnixAddress,
        role: ListenerRole,
        is_v6_only: bool,
    ) -> io::Result<OpenListener> {
        let inherited = self.take_inherited(address);
        let shard = self.shard.clone();
        let accepts = role.clone();
        let (socket, task) = match address {
            TcpOrUnixAddress::Tcp(address) => {
                let (socket, share) = match inherited {
                    Some(socket) => (socket.into(), self.ports.take(*address)),
                    None => self.ports.open(*address, is_v6_only)?,
                };
                let port = Rc::new(CountedTcpListener {
                    socket: TcpListener::from_std(socket)?,
                    _share: share,
                });
                let socket = ListeningSocket::Tcp(port.clone());
                let task = tokio::task::spawn_local(async move {
                    loop {
                        match port.socket.accept().await {
                            Ok((stream, _)) => shard.accepted(&accepts, stream.into()),
                            Err(error) => pause(&error).await,
                        }
                    }
                });
                (socket, task)
            }
            TcpOrUnixAddress::Unix(path, mode) => {
                let listener = match inherited {
                    Some(socket) => UnixListener::from_std(platform::unix_listener_from(socket)?)?,
                    None => bound_path(path, *mode)?,
                };
                let listener = Rc::new(listener);
                let socket = ListeningSocket::Unix(listener.clone());
                let task = tokio::task::spawn_local(async move {
                    loop {
                        match listener.accept().await {
                            Ok((stream, _)) => shard.accepted(&accepts, stream.into()),
                            Err(error) => pause(&error).await,
                        }
                    }
                });
                (socket, task)
            }
        };
        Ok(OpenListener {
            is_v6_only,
            role,
            socket,
            task: task.abort_handle(),
        })
    }
}

impl ProxyShard {
    /// Serves an accepted connection according to the current configuration.
    pub(super) fn accepted(self: &Rc<Self>, role: &ListenerRole, local: AppSocket) {
        let shard = self.clone();
        let open = self.connections.count_connection();
        let config = self.context.config();
        match role {
            ListenerRole::Inbound(id) => {
                let Some(service) = config.service(id).cloned() else {
                    return;
                };
                if let AppSocket::Tcp(stream) = local {
                    spawn_boxed(async move {
                        shard.serve_inbound_connection(service, stream).await;
                        drop(open);
                    });
                }
            }
            ListenerRole::Pod(id) => {
                if let (Some(service), AppSocket::Tcp(stream)) =
                    (config.service(id).cloned(), local)
                {
                    spawn_boxed(async move {
                        shard.serve_pod_connection(service, stream).await;
                        drop(open);
                    });
                }
            }
            ListenerRole::Terminating(gateway) => {
                let gateway = gateway.clone();
                if let AppSocket::Tcp(stream) = local {
                    spawn_boxed(async move {
                        shard.serve_mesh_caller(gateway, stream).await;
                        drop(open);
                    });
                }
            }
            ListenerRole::Passthrough(id) => {
                let Some(gateway) = config.passthrough(id).cloned() else {
                    return;
                };
                if let AppSocket::Tcp(stream) = local {
                    spawn_boxed(async move {
                        shard.pass_through(gateway, stream).await;
                        drop(open);
                    });
                }
            }
            ListenerRole::Outbound(id, name) => {
                let Some(service) = config.service(id).cloned() else {
                    return;
                };
                let mut outbounds = service.outbounds.iter();
                let Some(outbound) = outbounds.find(|o| *o.name == **name).cloned() else {
                    return;
                };
                spawn_boxed(async move {
                    shard.call(service, outbound, local, None).await;
                    drop(open);
                });
            }
            ListenerRole::Captured(id) | ListenerRole::Egress(id) => {
                let Some(service) = config.service(id).cloned() else {
                    return;
                };
                let Some(captured) = service.captured.clone() else {
                    return;
                };
                spawn_boxed(async move {
                    shard.call_captured(service, captured, local).await;
                    drop(open);
                });
            }
            ListenerRole::Exposed(id, bind) => {
                let port = ExposedPort {
                    proxy: id.clone(),
                    bind: *bind,
                };
                spawn_boxed(async move {
                    serve_exposed_paths(shard, port, local).await;
                    drop(open);
                });
            }
            ListenerRole::Gateway(id, bind) => {
                let Some(service) = config.service(id).cloned() else {
                    return;
                };
                let Some(port) = service.gateway_port(*bind).cloned() else {
                    return;
                };
                if let AppSocket::Tcp(stream) = local {
                    spawn_boxed(async move {
                        shard.serve_outside_client(service, port, stream).await;
                        drop(open);
                    });
                }
            }
        }
    }
}

/// Stops listening. The socket is closed when the task is dropped; a Unix socket's path is removed immediately, so that
/// it can be reused.
fn close(address: &TcpOrUnixAddress, task: &AbortHandle) {
    task.abort();
    if let TcpOrUnixAddress::Unix(path, _) = address {
        // This only fails if the path was already removed or replaced.
        let _ = remove_socket(path);
    }
}

/// Returns the `[::]` addresses that must be IPv6-only, because the same proxy also listens on that port over IPv4. All
/// other `[::]` listeners are dual-stack.
fn v6_only_addresses(wanted: &BTreeMap<TcpOrUnixAddress, ListenerRole>) -> Vec<TcpOrUnixAddress> {
    let tcp = wanted.iter().filter_map(|(address, role)| match address {
        TcpOrUnixAddress::Tcp(address) => Some((*address, role.proxy())),
        TcpOrUnixAddress::Unix(..) => None,
    });
    let has_ipv4 = |port, proxy| {
        tcp.clone()
            .any(|(at, other)| at.is_ipv4() && at.port() == port && other == proxy)
    };
    tcp.clone()
        .filter(|(at, proxy)| at.ip() == Ipv6Addr::UNSPECIFIED && has_ipv4(at.port(), *proxy))
        .map(|(at, _)| TcpOrUnixAddress::Tcp(at))
        .collect()
}

/// Returns the listener roles that claim each address. More than one role for an address is a conflict.
fn claims(config: &RunningConfig) -> BTreeMap<TcpOrUnixAddress, Vec<ListenerRole>> {
    let mut claims: BTreeMap<TcpOrUnixAddress, Vec<ListenerRole>> = BTreeMap::new();
    let is_on_host = |gateway: &str| config.gateway_pods.find(gateway).is_none();
    for service in &config.services {
        let external = service.inbound.as_ref();
        let external = external.and_then(|inbound| inbound.external.as_ref());
        let external = external.filter(|external| is_on_host(&external.gateway));
        for port in external.map_or(&[][..], |external| &external.ports) {
            let role = external.map(|external| ListenerRole::Terminating(external.gateway.clone()));
            let roles = claims.entry(TcpOrUnixAddress::Tcp(*port)).or_default();
            // The services of a gateway share its ports.
            roles.extend(role.filter(|role| !roles.contains(role)));
        }
        if let Some(inbound) = &service.inbound
            && inbound.external.is_none()
            && service.pod().is_none()
        {
            let role = ListenerRole::Inbound(service.id.clone());
            let address = TcpOrUnixAddress::Tcp(inbound.bind);
            claims.entry(address).or_default().push(role);
        }
        if let Some(captured) = &service.captured
            && captured.container.is_none()
        {
            let role = ListenerRole::Captured(service.id.clone());
            let address = TcpOrUnixAddress::Tcp(captured.bind);
            claims.entry(address).or_default().push(role);
        }
        for bind in service
            .exposed
            .iter()
            .map(|path| path.bind)
            .collect::<BTreeSet<_>>()
        {
            let role = ListenerRole::Exposed(service.id.clone(), bind);
            claims
                .entry(TcpOrUnixAddress::Tcp(bind))
                .or_default()
                .push(role);
        }
        for port in service
            .gateway_ports
            .iter()
            .filter(|_| service.container().is_none())
        {
            let role = ListenerRole::Gateway(service.id.clone(), port.bind);
            let address = TcpOrUnixAddress::Tcp(port.bind);
            claims.entry(address).or_default().push(role);
        }
        let has_port = |outbound: &&Arc<OutboundListener>| !matches!(&outbound.bind, TcpOrUnixAddress::Tcp(at) if at.port() == 0);
        // Containers need no upstream listeners, because all of their outbound calls are captured.
        for outbound in service
            .outbounds
            .iter()
            .filter(has_port)
            .filter(|_| service.container().is_none())
        {
            let role = ListenerRole::Outbound(service.id.clone(), outbound.name.clone());
            let address = outbound.bind.clone();
            claims.entry(address).or_default().push(role);
        }
    }
    for gateway in config.passthroughs.iter().filter(|one| is_on_host(&one.id)) {
        for port in &gateway.plan.ports {
            let role = ListenerRole::Passthrough(gateway.id.clone());
            let address = TcpOrUnixAddress::Tcp(*port);
            claims.entry(address).or_default().push(role);
        }
    }
    // Add the egress listeners last, so that they never take a port from another listener.
    for service in &config.services {
        let captured = service
            .captured
            .as_ref()
            .filter(|captured| captured.container.is_none())
            .map(|captured| captured.bind);
        for bind in captured.into_iter().flat_map(egress_addresses) {
            let role = ListenerRole::Egress(service.id.clone());
            let address = TcpOrUnixAddress::Tcp(bind);
            claims.entry(address).or_default().push(role);
        }
    }
    claims
}

/// Returns the additional capture addresses that accompany the main capture listener. IPv6 variants are needed because
/// the packet filter redirects each connection to the loopback address of its IP version.
fn egress_addresses(captured: SocketAddr) -> [SocketAddr; 3] {
    let by_ipv6 = |port| SocketAddr::new(Ipv6Addr::LOCALHOST.into(), port);
    let observed = observed_port(captured);
    [observed, by_ipv6(observed.port()), by_ipv6(captured.port())]
}

fn bound_path(path: &Path, mode: Option<u32>) -> io::Result<UnixListener> {
    // Remove a stale socket file left behind by an earlier process.
    if platform::UnixStream::connect(path)
        .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    {
        remove_socket(path)?;
    }
    let listener = UnixListener::bind(path)?;
    if let Some(mode) = mode {
        platform::set_mode(path, mode)?;
    }
    Ok(listener)
}

pub(super) async fn pause(error: &io::Error) {
    tracing::warn!(%error, "cannot accept a connection");
    tokio::time::sleep(ACCEPT_ERROR_DELAY).await;
}

fn shown(address: &TcpOrUnixAddress) -> String {
    match address {
        TcpOrUnixAddress::Tcp(address) => address.to_string(),
        TcpOrUnixAddress::Unix(path, _) => path.display().to_string(),
    }
}
