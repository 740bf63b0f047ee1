//! Settings for listeners, advertised addresses, joining a cluster and gossip.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;

use crate::cloud_join::CloudJoinQuery;
use crate::definition::SidecarPorts;

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListenAddr {
    /// An IP address and port, used for TCP and, depending on the protocol, UDP.
    Ip(SocketAddr),
    Unix(PathBuf),
}

impl fmt::Display for ListenAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

/// Addresses that this agent listens on and advertises. An empty list disables the listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkConfig {
    /// Address that RPC and gossip listen on (`bind_addr`). May be unspecified (`0.0.0.0` or `::`).
    pub bind: IpAddr,
    /// Address advertised to other members; never unspecified.
    pub advertise: IpAddr,
    /// Address advertised to other datacenters.
    pub advertise_wan: IpAddr,
    /// Tagged addresses of the node: `lan`, `lan_ipv4`, `lan_ipv6`, `wan`, `wan_ipv4`, `wan_ipv6`.
    pub tagged_addresses: BTreeMap<String, String>,
    /// Listen address for server RPC and Raft. Used only by servers.
    pub rpc: SocketAddr,
    pub serf_lan: SocketAddr,
    /// Listen address for WAN gossip between the servers of all datacenters, or `None` if disabled. Used only by
    /// servers.
    pub serf_wan: Option<SocketAddr>,
    /// HTTP API without TLS.
    pub http: Vec<ListenAddr>,
    /// HTTP API with TLS.
    pub https: Vec<ListenAddr>,
    /// DNS over UDP and TCP.
    pub dns: Vec<SocketAddr>,
    /// Metrics for Prometheus, without TLS or a token.
    pub metrics: Vec<SocketAddr>,
    /// gRPC without TLS.
    pub grpc: Vec<ListenAddr>,
    /// gRPC with TLS, for Envoys.
    pub grpc_tls: Vec<ListenAddr>,
    /// Addresses on which a server accepts peering connections. Uses `ports.grpc_tls`, but may include addresses that
    /// do not accept Envoy connections. Empty if peering is disabled.
    pub peering: Vec<SocketAddr>,
    /// Port range for sidecar proxies that do not specify a port.
    pub sidecar_ports: SidecarPorts,
}

impl NetworkConfig {
    /// Returns all listeners on `ports.grpc_tls`.
    #[must_use]
    pub fn all_grpc_tls(&self) -> Vec<ListenAddr> {
        if self.peering.is_empty() {
            return self.grpc_tls.clone();
        }
        self.peering.iter().copied().map(ListenAddr::Ip).collect()
    }

    /// Returns the address at which other servers reach this server's RPC port.
    #[must_use]
    pub fn advertise_rpc(&self) -> SocketAddr {
        SocketAddr::new(self.advertise, self.rpc.port())
    }

    /// Returns the address at which other members reach this agent's gossip port.
    #[must_use]
    pub fn advertise_serf_lan(&self) -> SocketAddr {
        SocketAddr::new(self.advertise, self.serf_lan.port())
    }

    /// Returns the address at which servers in other datacenters reach this server's WAN gossip port.
    #[must_use]
    pub fn advertise_serf_wan(&self) -> Option<SocketAddr> {
        let port = self.serf_wan?.port();
        Some(SocketAddr::new(self.advertise_wan, port))
    }
}

/// Settings for discovering and joining a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinConfig {
    /// Addresses to contact until a join succeeds, each as `host`, `host:port` or `[v6]:port`.
    pub retry_join: Vec<String>,
    /// Cloud auto-join queries that discover additional addresses (`provider=…` in `retry_join`).
    pub clouds: Vec<CloudJoinQuery>,
    /// Interval between join attempts. Default: 30 s.
    pub retry_interval: Duration,
    /// Maximum number of join attempts, or `None` for no limit.
    pub retry_max: Option<u32>,
    /// Whether to rejoin the cluster after a restart if the agent had left it.
    pub rejoin_after_leave: bool,
}

/// Settings for enrolment, in which new agents obtain their certificates with a join token.
#[derive(Clone, PartialEq, Eq)]
pub struct EnrolmentConfig {
    /// The join token of this agent.
    pub token: Option<String>,
    /// File that contains the join token.
    pub token_file: Option<PathBuf>,
    /// Certificate and key with which this server signs agents' certificates.
    pub signer: Option<(PathBuf, PathBuf)>,
    /// Lifetime of the certificates that this server signs. Default: 720 h.
    pub certificate_ttl: Duration,
}

impl std::fmt::Debug for EnrolmentConfig {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("EnrolmentConfig")
            .field("token", &self.token.as_ref().map(|_| "hidden"))
            .field("token_file", &self.token_file)
            .field("signer", &self.signer)
            .field("certificate_ttl", &self.certificate_ttl)
            .finish()
    }
}

/// A gossip encryption key. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq)]
pub struct ConfiguredGossipKey(Vec<u8>);

impl ConfiguredGossipKey {
    pub(crate) fn new(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// Returns the key, which is 16, 24 or 32 bytes long.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for ConfiguredGossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GossipKey({} bytes)", self.0.len())
    }
}

/// Gossip timing and encryption.
#[derive(Clone, Debug, PartialEq)]
pub struct RuntimeGossipConfig {
    /// Gossip encryption key (`encrypt`), or `None` if gossip is unencrypted.
    pub key: Option<ConfiguredGossipKey>,
    /// Whether keys are stored in `serf/local.keyring`; false with `disable_keyring_file`.
    pub keyring_file: bool,
    /// Whether unencrypted packets are rejected. Default: true.
    pub verify_incoming: bool,
    /// Whether sent packets are encrypted. Default: true.
    pub verify_outgoing: bool,
    /// Number of members to send to in each gossip round. Default: 3.
    pub gossip_nodes: u32,
    /// Interval between gossip rounds. Default: 150 ms.
    pub gossip_interval: Duration,
    /// Interval between probes. Default: 700 ms.
    pub probe_interval: Duration,
    /// Timeout of a probe; at most `probe_interval`. Default: 300 ms.
    pub probe_timeout: Duration,
    /// Scales the time that a suspected member has to refute the suspicion. Default: 4.
    pub suspicion_mult: u32,
    /// Scales how often each membership update is retransmitted. Default: 4.
    pub retransmit_mult: u32,
    /// Time after which a failed member is removed. Default: 72 h; at least 8 h.
    pub reconnect_timeout: Duration,
    /// Whether network coordinates are measured; false with `disable_coordinates`.
    pub coordinates: bool,
    /// Networks from which gossip is accepted. If empty, all networks are accepted.
    pub allowed_networks: Vec<IpNet>,
}
