//! Responses of `/v1/agent/members`.

use std::collections::BTreeMap;

use serde::Deserialize;

/// A member of a gossip pool.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct GossipMemberEntry {
    pub name: String,
    pub addr: String,
    pub port: u16,
    pub tags: BTreeMap<String, String>,
    /// Serf's numeric status code. See [`Self::status_name`].
    pub status: u64,
    /// Populated only if the request has the `why` parameter.
    pub why: MemberProbeDetails,
}

impl GossipMemberEntry {
    #[must_use]
    pub fn status_name(&self) -> &'static str {
        match self.status {
            1 => "alive",
            2 => "leaving",
            3 => "left",
            4 => "failed",
            _ => "none",
        }
    }

    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.status_name() == "alive"
    }

    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.status_name() == "failed"
    }

    /// Returns the value of a tag, or an empty string if the tag is not set.
    #[must_use]
    pub fn tag(&self, name: &str) -> &str {
        self.tags.get(name).map_or("", String::as_str)
    }

    #[must_use]
    pub fn is_server(&self) -> bool {
        self.tag("role") == "consul"
    }

    /// Returns the member's weft version, parsed from its `build` tag. The tag starts with the Consul API version, as
    /// in `1.22.0:weft-0.3.0`.
    #[must_use]
    pub fn weft_version(&self) -> Option<&str> {
        let (_, version) = self.tag("build").split_once(":weft-")?;
        Some(version)
    }
}

/// The results of the queried agent's probes of a member. Durations are Go duration strings.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MemberProbeDetails {
    /// Time since the member's status last changed.
    pub since: Option<String>,
    pub incarnation: Option<u64>,
    /// Number of times that the member has refuted a suspicion.
    pub refutations: u64,
    pub suspected: bool,
    pub accused_by: Vec<MemberAccusation>,
    pub probed_ago: Option<String>,
    pub answered: Option<bool>,
    /// Number of consecutive probes without a response. Agents of version 0.1 omit this field.
    pub missed_probes: Option<u64>,
    #[serde(rename = "RTT")]
    pub round_trip_time: Option<String>,
    /// Negative if the member's clock is behind.
    pub clock_ahead: Option<String>,
    /// Other addresses that claim the member's name.
    pub rivals: Vec<String>,
}

/// A member's report that another member does not respond.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MemberAccusation {
    pub node: String,
    pub ago: String,
}
