//! Containers and their networks, as far as weft needs them.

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
    /// Unix time in seconds.
    pub(crate) created: i64,
    pub(crate) labels: BTreeMap<String, String>,
    /// Names of its networks.
    pub(crate) networks: BTreeSet<String>,
    pub(crate) network_mode: NetworkMode,
    pub(crate) running: Option<RunningContainer>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum NetworkMode {
    #[default]
    Own,
    Host,
    /// The network of the container with this id or name.
    Container(String),
}

impl Container {
    /// The value of a label that Compose sets, such as `service`; empty: none.
    pub(crate) fn compose_label(&self, name: &str) -> &str {
        self.labels
            .get(&format!("com.docker.compose.{name}"))
            .map_or("", String::as_str)
    }

    /// Whether `docker compose run` has made it.
    pub(crate) fn is_one_off(&self) -> bool {
        self.compose_label("oneoff").eq_ignore_ascii_case("true")
    }

    /// Its Compose project, in the form of a namespace; empty: none.
    pub(crate) fn project(&self) -> String {
        namespace_of(self.compose_label("project"))
    }
}

/// Ports with the host's address for those that are published. That is a loopback address only if the port has no other.
pub(crate) type ExposedPorts = BTreeMap<u16, Option<SocketAddr>>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunningContainer {
    /// `None`: it uses the network of the host, or of another container. Each start has a new one.
    pub(crate) namespace: Option<PathBuf>,
    /// IPv4 first.
    pub(crate) addresses: Vec<IpAddr>,
    /// The subnet of each address.
    pub(crate) subnets: Vec<IpNet>,
    /// The host's addresses in its networks.
    pub(crate) gateways: Vec<IpAddr>,
    pub(crate) resolver: Option<Ipv4Addr>,
    /// TCP.
    pub(crate) ports: ExposedPorts,
    pub(crate) udp_ports: ExposedPorts,
    /// The variables of its environment that begin with `SERVICE_`.
    pub(crate) variables: BTreeMap<String, String>,
    /// Why it is not healthy; `None`: it is, or it has no `HEALTHCHECK`.
    pub(crate) illness: Option<String>,
    /// Whether its `HEALTHCHECK` has neither passed nor failed yet.
    pub(crate) is_starting: bool,
    /// Whether it was sent its stop signal.
    pub(crate) is_stopping: bool,
    /// As written in the image, such as `SIGQUIT`; empty: SIGTERM.
    pub(crate) stop_signal: String,
}

impl RunningContainer {
    pub(crate) fn is_neighbour(&self, address: IpAddr) -> bool {
        self.subnets.iter().any(|subnet| subnet.contains(&address))
    }

    /// Leaves it no neighbour in an isolating network, so that the proxy does not connect what the engine keeps apart.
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

    /// In the mesh, an instance with a warning is called only if there is no better one.
    pub(crate) fn health(&self, is_in_mesh: bool) -> (CheckStatus, String) {
        match &self.illness {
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

    /// Whether a signal is meant to end it. Others, such as SIGHUP, leave it in service.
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

/// The ports that are published on loopback alone, or those that are published elsewhere.
pub(crate) fn published(ports: &ExposedPorts, on_loopback: bool) -> impl Iterator<Item = u16> {
    let published = ports.iter().filter(move |(_, outer)| {
        outer.is_some_and(|outer| outer.ip().is_loopback() == on_loopback)
    });
    published.map(|(port, _)| *port)
}

/// A network on a bridge of the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BridgeNetwork {
    pub(crate) name: String,
    /// Name of the bridge on the host.
    pub(crate) interface: String,
    pub(crate) subnets: Vec<IpNet>,
    /// Whether the engine keeps its containers apart (`enable_icc=false`).
    pub(crate) isolates: bool,
}

/// Name of the engine's default network.
pub(crate) const DEFAULT_NETWORK: &str = "bridge";
