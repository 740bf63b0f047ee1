//! Requests to the helper, and its responses: one JSON text each way on a Unix socket. Sockets come as ancillary data.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Port on a container's loopback addresses to which its TCP connections are redirected.
pub const CALLS_PORT: u16 = 15_001;
/// Port in a pod to which the connections of its callers are redirected.
pub const CALLERS_PORT: u16 = weft_pod_records::CALLERS_PORT;
/// Port on a container's loopback address to which its DNS queries are redirected.
pub const DNS_PORT: u16 = 15_053;
/// Mark of the sockets that the helper opens. The rules do not redirect them.
pub(crate) const PROXY_MARK: u32 = 0x7765_6674;
/// Mark of the packets with which the proxy lets a held call go on, or refuses it.
pub(crate) const RELEASED_MARK: u32 = PROXY_MARK + 1;
/// Mark of the sockets for which the rules swap source and destination address.
pub(crate) const SWAPPED_MARK: u32 = PROXY_MARK + 2;
/// Maximum number of sockets in a response.
pub(crate) const SOCKETS_MAX: usize = 8;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum HelperRequest {
    Sockets {
        namespace: PathBuf,
        kind: SocketKind,
        count: usize,
    },
    Capture {
        namespace: PathBuf,
        rules: CaptureRules,
    },
    Close {
        namespace: PathBuf,
    },
    Admit(HostGate),
    /// Writes the rules of [`Self::Capture`] although no proxy listens.
    CaptureWithoutProxy {
        namespace: PathBuf,
        rules: CaptureRules,
    },
    Release {
        namespace: PathBuf,
    },
    /// With only the IPv4 addresses, for earlier agents.
    Namespaces,
    DualStackNamespaces,
    /// The addresses and ports of all probes on this node.
    Probes(Vec<SocketAddr>),
    /// Replaces the addresses from which a captured container accepts datagrams.
    Senders {
        namespace: PathBuf,
        addresses: Vec<IpAddr>,
    },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HelperResponse {
    Done,
    /// No proxy listens in the namespace, and nothing was changed.
    NoProxy,
    Namespaces(NamespaceAddresses),
    Failed(String),
}

/// Network namespaces with their own addresses.
pub type NamespaceAddresses = Vec<(PathBuf, Vec<IpAddr>)>;

/// Protocol and IP version of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SocketKind {
    Tcp4,
    Tcp6,
    Udp4,
    /// Connects to the container itself, from the address that it is connected to.
    SwappedTcp4,
    SwappedTcp6,
    /// Sends the packets that release or refuse held calls.
    Raw4,
    Raw6,
    /// Looks up listeners.
    Diagnostics,
    /// Receives the first packets of held calls.
    PacketLog,
}

impl SocketKind {
    #[must_use]
    pub const fn tcp(address: SocketAddr) -> Self {
        if address.is_ipv4() {
            Self::Tcp4
        } else {
            Self::Tcp6
        }
    }
}

/// Exceptions from the capture of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaptureRules {
    /// Its DNS server, whose queries the proxy gets first.
    pub resolver: Option<Ipv4Addr>,
    /// Its ports that accept callers without a certificate.
    pub public_ports: Vec<u16>,
    /// Calls to these ports and networks do not go through the proxy.
    pub excluded_ports: Vec<u16>,
    pub excluded_networks: Vec<IpNet>,
    #[serde(default)]
    pub pod: Option<PodRules>,
    /// Calls to these addresses go through the proxy in spite of the exclusions: they would be refused otherwise.
    #[serde(default)]
    pub mesh_addresses: Vec<IpAddr>,
    #[serde(default)]
    pub host_ports: HostPorts,
}

/// Ports of a container that are open to its host alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPorts {
    /// The host's addresses in the container's networks.
    pub host: Vec<IpAddr>,
    pub tcp: Vec<u16>,
    pub udp: Vec<u16>,
}

/// A pod accepts its callers at its own ports (ADR 56).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodRules {
    /// Its ports that the node's kubelet reaches without the proxy.
    pub probe_ports: Vec<u16>,
    /// The calls of these users do not go through the proxy.
    pub excluded_users: Vec<u32>,
    /// Whether a port without a listener refuses callers before the proxy accepts them. Callers outside the mesh cannot ask the proxy.
    #[serde(default)]
    pub refuses_closed_ports: bool,
}

/// The containers of a host that may have connections. All others wait, because they may still have to be captured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostGate {
    pub networks: Vec<HeldNetwork>,
    /// Namespaces of the containers that are captured, or that do not ask for it.
    pub admitted: Vec<PathBuf>,
}

/// A network on a bridge of the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldNetwork {
    pub subnet: IpNet,
    pub hold: NetworkHold,
    /// Name of the bridge's interface; empty: not known.
    #[serde(default)]
    pub bridge: String,
}

/// Which connections of a container wait until it is admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkHold {
    /// Those to it, and only while the gate is renewed: the network has no container of the mesh yet.
    CallersWhileRenewed,
    /// Those to it, and its own to this network and to virtual addresses. For a network that image builds use too, which are never
    /// admitted.
    MeshCalls,
    All,
}
