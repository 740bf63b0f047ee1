//! Definitions for the migration from Consul that are shared by the servers and `weft migrate`.

use crate::v1::{Migration, MigrationPhase};

/// Request header that selects which cluster serves the request, regardless of which cluster owns the data. The value
/// is [`WEFT`] or [`CONSUL`].
pub const CLUSTER_HEADER: &str = "x-weft-migration-cluster";
/// Value of [`CLUSTER_HEADER`] for weft's copy of the data.
pub const WEFT: &str = "weft";
/// Value of [`CLUSTER_HEADER`] for Consul's catalog.
pub const CONSUL: &str = "consul";

/// ID of the check that reports whether a node's agent is alive.
pub const AGENT_CHECK: &str = "serfHealth";
/// Check ID used instead of [`AGENT_CHECK`] on mirrored nodes. Consul's leader removes nodes that have a `serfHealth`
/// check but are not gossip members.
pub const MIRRORED_AGENT_CHECK: &str = "weft-migrate-agent";

/// The config entry kinds supported by Consul's community edition, in dependency order: each kind is listed after the
/// kinds that it may refer to.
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
    /// Returns `true` if Consul owns the keys, sessions, ACLs and config entries in this phase.
    #[must_use]
    pub const fn is_owned_by_consul(self) -> bool {
        matches!(self, Self::Bridged | Self::WritesPaused | Self::AllPaused)
    }

    /// Returns the name of the phase in the API.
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
    /// Returns `true` if the data at `index` was written by an import.
    #[must_use]
    pub fn is_imported(&self, index: u64) -> bool {
        self.imports
            .iter()
            .any(|range| (range.first..=range.last).contains(&index))
    }

    /// Returns `true` if the last import is still running or was interrupted.
    #[must_use]
    pub fn has_open_import(&self) -> bool {
        self.imports.last().is_some_and(|range| range.last == 0)
    }
}
