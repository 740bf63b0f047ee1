//! The hosts that a call to a Compose service name may reach (ADR 75).

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Instance metadata key that holds the [`ServiceScope`] of a container. The key is absent if neither a label nor the
/// agent's configuration selects a scope.
pub const SCOPE_META: &str = "weft-scope";
/// Reported in place of a scope for a project's container that lacks [`SCOPE_META`].
pub const NO_SCOPE: &str = "-";

/// Selects the instances that serve a call to a container's short name or Docker address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServiceScope {
    /// Only instances on the caller's host.
    Host,
    /// Instances on other hosts, if no instance on the caller's host is available.
    Failover,
    /// The healthy instances on all hosts.
    Cluster,
}

impl ServiceScope {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Failover => "failover",
            Self::Cluster => "cluster",
        }
    }
}

impl FromStr for ServiceScope {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        [Self::Host, Self::Failover, Self::Cluster]
            .into_iter()
            .find(|scope| scope.as_str() == text)
            .ok_or_else(|| format!("{text:?} is not one of host, failover, cluster"))
    }
}
