//! The subset of container and network properties that weft uses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;
use weft_config::definition::CheckStatus;

use crate::placement::namespace_of;

/// A container in any state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Container {
    pub(crate) id: String,
    pub(crate) name: String,
    /// Creation time, in Unix seconds.
    pub(crate) created: i64,
    pub(crate) labels: BTreeMap<String, String>,
    /// Names of the networks that the container is attached to.
    pub(crate) networks: BTreeSet<String>,
    pub(crate) network_mode: NetworkMode,
    /// True if the container has been created, but has never been started.
    pub(crate) is_new: bool,
    pub(crate) running: Option<RunningContainer>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum NetworkMode {
    #[default]
    Own,
    Host,
    /// Shares the network of the container with this ID or name.
    Container(String),
}

impl Container {
    /// Returns the value of a Compose label such as `service`, or an empty string if it is not set.
    pub(crate) fn compose_label(&self, name: &str) -> &str {
        self.labels
            .get(&format!("com.docker.compose.{name}"))
            .map_or("", String::as_str)
    }

    /// Returns `true` if the container was created by `docker compose run`.
    pub(crate) fn is_one_off(&self) -> bool {
        self.compose_label("oneoff").eq_ignore_ascii_case("true")
    }

    /// Returns the container's Compose project as a namespace name, or an empty string if it has no project.
    pub(crate) fn project(&self) -> String {
        namespace_of(self.compose_label("project"))
    }
}

/// Exposed ports, each with its host address if it is published. A loopback address is stored only if the port is not
/// published on any other address.
pub(crate) type ExposedPorts = BTreeMap<u16, Option<SocketAddr>>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunningContainer {
    /// Path of the network namespace, which changes on every start. `None` if the container shares the network of the
    /// host or of another container.
    pub(crate) namespace: Option<PathBuf>,
    /// IP addresses of the container, IPv4 first.
    pub(crate) addresses: Vec<IpAddr>,
    /// The subnet of each address.
    pub(crate) subnets: Vec<IpNet>,
    /// The host's addresses in the container's networks.
    pub(crate) gateways: Vec<IpAddr>,
    pub(crate) resolver: Option<Ipv4Addr>,
    /// Exposed TCP ports.
    pub(crate) ports: ExposedPorts,
    pub(crate) udp_ports: ExposedPorts,
    /// Maps every host address at which a TCP port is published to that port.
    pub(crate) bindings: BTreeMap<SocketAddr, u16>,
    /// Environment variables that start with `SERVICE_`.
    pub(crate) variables: BTreeMap<String, String>,
    /// Reason why the container is unhealthy. `None` if it is healthy or has no `HEALTHCHECK`.
    pub(crate) unhealthy_reason: Option<String>,
    /// True if the container's `HEALTHCHECK` has neither passed nor failed yet.
    pub(crate) is_starting: bool,
    /// True if the container has been sent its stop signal.
    pub(crate) is_stopping: bool,
    /// Stop signal as specified in the image, such as `SIGQUIT`. Empty means `SIGTERM`.
    pub(crate) stop_signal: String,
}

impl RunningContainer {
    pub(crate) fn is_neighbour(&self, address: IpAddr) -> bool {
        self.subnets.iter().any(|subnet| subnet.contains(&address))
    }

    /// Narrows the subnet of each isolated network to the container's own address, so that the proxy does not connect
    /// containers that the engine isolates from each other.
    pub(crate) fn apply_isolation(&mut self, bridges: &[BridgeNetwork]) {
        for (subnet, address) in self.subnets.iter_mut().zip(&self.addresses) {
            if bridges
                .iter()
                .any(|bridge| bridge.isolates && bridge.subnets.contains(subnet))
            {
                *subnet = (*address).into();
            }
        }
    }

    /// Returns the container's check status and output. A starting container in the mesh is given a warning status, so
    /// that it receives calls only if no passing instance exists.
    pub(crate) fn health(&self, is_in_mesh: bool) -> (CheckStatus, String) {
        match &self.unhealthy_reason {
            _ if self.is_stopping => (
                CheckStatus::Critical,
                "the container is stopping".to_owned(),
            ),
            Some(why) => (CheckStatus::Critical, why.clone()),
            None if self.is_starting => (
                if is_in_mesh {
                    CheckStatus::Warning
                } else {
                    CheckStatus::Critical
                },
                "its HEALTHCHECK has not passed yet".to_owned(),
            ),
            None => (CheckStatus::Passing, "the container runs".to_owned()),
        }
    }

    /// Returns `true` if `signal` is intended to stop the container. Other signals, such as `SIGHUP`, keep the
    /// container in service.
    pub(crate) fn is_stopped_by(&self, signal: &str) -> bool {
        let own = match self.stop_signal.trim_start_matches("SIG") {
            "INT" => "2",
            "QUIT" => "3",
            "USR1" => "10",
            "USR2" => "12",
            "WINCH" => "28",
            "RTMIN+3" => "37",
            number => number,
        };
        ["9", "15", own].contains(&signal)
    }
}

/// Returns the ports published only on loopback if `on_loopback` is true, and the ports published on other addresses
/// otherwise.
pub(crate) fn published(ports: &ExposedPorts, on_loopback: bool) -> impl Iterator<Item = u16> {
    let published = ports.iter().filter(move |(_, outer)| {
        outer.is_some_and(|outer| outer.ip().is_loopback() == on_loopback)
    });
    published.map(|(port, _)| *port)
}

/// A container network backed by a bridge on the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BridgeNetwork {
    pub(crate) name: String,
    /// Name of the bridge on the host.
    pub(crate) interface: String,
    pub(crate) subnets: Vec<IpNet>,
    /// True if the engine isolates the network's containers from each other (`enable_icc=false`).
    pub(crate) isolates: bool,
}

/// Name of the engine's default network.
pub(crate) const DEFAULT_NETWORK: &str = "bridge";
