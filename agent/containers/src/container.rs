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
    pub(crate) running: Option<RunningContainer>,
}

impl Container {
    /// Its Compose project, in the form of a namespace; empty: none.
    pub(crate) fn project(&self) -> String {
        let project = self.labels.get("com.docker.compose.project");
        project.map(|name| namespace_of(name)).unwrap_or_default()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunningContainer {
    /// `None`: it uses the network of the host, or of another container. Each start has a new one.
    pub(crate) namespace: Option<PathBuf>,
    /// IPv4 first.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) resolver: Option<Ipv4Addr>,
    /// Its exposed TCP ports, with the host's address for those that are published.
    pub(crate) ports: BTreeMap<u16, Option<SocketAddr>>,
    /// The variables of its environment that begin with `SERVICE_`.
    pub(crate) variables: BTreeMap<String, String>,
    /// Why it is not healthy; `None`: it is, or it has no `HEALTHCHECK`.
    pub(crate) illness: Option<String>,
    /// As written in the image, such as `SIGQUIT`; empty: SIGTERM.
    pub(crate) stop_signal: String,
}

impl RunningContainer {
    pub(crate) fn health(&self, is_stopping: bool) -> (CheckStatus, String) {
        match &self.illness {
            _ if is_stopping => (
                CheckStatus::Critical,
                "the container is stopping".to_owned(),
            ),
            Some(why) => (CheckStatus::Critical, why.clone()),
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

/// A network on a bridge of the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BridgeNetwork {
    pub(crate) name: String,
    pub(crate) subnets: Vec<IpNet>,
}

/// Name of the engine's default network.
pub(crate) const DEFAULT_NETWORK: &str = "bridge";
