//! What servers and `weft migrate` both need to know about a migration from Consul.

use crate::v1::{Migration, MigrationPhase};

/// Request header that names the cluster which is to answer, whichever owns the data: [`WEFT`] or [`CONSUL`].
pub const CLUSTER_HEADER: &str = "x-weft-migration-cluster";
/// Value of [`CLUSTER_HEADER`] for weft's copy of the data.
pub const WEFT: &str = "weft";
/// Value of [`CLUSTER_HEADER`] for Consul's catalog.
pub const CONSUL: &str = "consul";

/// The check that shows whether the agent of a node is alive.
pub const AGENT_CHECK: &str = "serfHealth";
/// [`AGENT_CHECK`] on the mirror of a node. Consul's leader removes a node with the former if it is no member.
pub const MIRRORED_AGENT_CHECK: &str = "weft-migrate-agent";

/// The kinds of config entries that Consul's community edition can have, after those that they may refer to.
pub const CONSUL_ENTRY_KINDS: [&str; 16] = [
    "proxy-defaults",
    "mesh",
    "service-defaults",
    "service-resolver",
    "service-splitter",
    "service-router",
    "jwt-provider",
    "service-intentions",
    "exported-services",
    "ingress-gateway",
    "terminating-gateway",
    "inline-certificate",
    "file-system-certificate",
    "api-gateway",
    "http-route",
    "tcp-route",
];

impl MigrationPhase {
    /// Whether Consul owns keys, sessions, ACLs and config entries.
    #[must_use]
    pub const fn is_owned_by_consul(self) -> bool {
        matches!(self, Self::Bridged | Self::WritesPaused | Self::AllPaused)
    }

    /// The name in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Bridged => "bridged",
            Self::WritesPaused | Self::AllPaused => "finishing",
            Self::Finished => "finished",
        }
    }
}

impl Migration {
    /// Whether an import has written what has this index.
    #[must_use]
    pub fn is_imported(&self, index: u64) -> bool {
        self.imports
            .iter()
            .any(|range| (range.first..=range.last).contains(&index))
    }

    /// Whether the last import runs, or was interrupted.
    #[must_use]
    pub fn has_open_import(&self) -> bool {
        self.imports.last().is_some_and(|range| range.last == 0)
    }
}
