//! The public representation of a member: [`GossipMember`], its status and membership events.
//!
//! These types are not sent over the network. See `wire` for the wire formats.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Metadata that a member publishes: `role`, `dc`, `port`, `build`, … (at most 512 bytes encoded).
pub type MemberTags = BTreeMap<String, String>;

/// Tag with the id of a member's cluster.
pub(crate) const CLUSTER_TAG: &str = "cluster";

/// Returns the value of a tag, or an empty string if it is not set.
pub(crate) fn tag<'a>(tags: &'a MemberTags, key: &str) -> &'a str {
    tags.get(key).map_or("", String::as_str)
}

pub(crate) fn is_server(tags: &MemberTags) -> bool {
    tag(tags, "role") == "consul"
}

/// A member of the gossip pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipMember {
    /// Node name; unique among the listed members.
    pub name: String,
    /// Node ID, as a lowercase UUID string. Does not change when the address changes.
    pub id: String,
    pub address: IpAddr,
    /// Gossip port, UDP and TCP.
    pub port: u16,
    /// The member's tags. Empty until they are received, which emits a [`MemberEvent::Updated`].
    pub tags: MemberTags,
    /// Status of the member, as observed by this node.
    pub status: GossipMemberStatus,
    /// Incarnation number, which increases with every start and rejoin of the node. Can be used to detect stale events.
    pub incarnation: u64,
}

impl GossipMember {
    /// Returns the member's gossip address and port.
    #[must_use]
    pub fn socket_address(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.port)
    }

    /// Returns `true` if the member has the server role.
    #[must_use]
    pub fn is_server(&self) -> bool {
        is_server(&self.tags)
    }

    /// Returns the member's cluster ID. Empty if the member has no cluster yet or runs an older version.
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.tag(CLUSTER_TAG)
    }

    /// Returns `true` if the member belongs to a cluster other than `cluster`. Returns `false` if either cluster ID is
    /// empty.
    #[must_use]
    pub fn is_foreign_to(&self, cluster: &str) -> bool {
        !cluster.is_empty() && !self.cluster().is_empty() && self.cluster() != cluster
    }

    /// Returns the value of a tag, or an empty string if it is not set.
    #[must_use]
    pub fn tag(&self, key: &str) -> &str {
        tag(&self.tags, key)
    }
}

/// Status of a member. The numeric values match Consul's `/v1/agent/members`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GossipMemberStatus {
    /// The member responds to probes.
    Alive = 1,
    /// The member has announced that it is leaving, but still responds to probes.
    Leaving = 2,
    /// The member left gracefully, or was force-left after it failed.
    Left = 3,
    /// The member has stopped responding to probes.
    Failed = 4,
}

impl GossipMemberStatus {
    /// Returns Consul's numeric code for this status.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Returns `true` if the status is `Alive` or `Leaving`.
    #[must_use]
    pub const fn is_active(self) -> bool {
        matches!(self, Self::Alive | Self::Leaving)
    }
}

impl fmt::Display for GossipMemberStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Alive => "alive",
            Self::Leaving => "leaving",
            Self::Left => "left",
            Self::Failed => "failed",
        })
    }
}

/// A membership change observed by this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// A new member joined, or a failed or left member rejoined.
    Joined(Arc<GossipMember>),
    /// The member's tags, address, incarnation or leave intent changed.
    Updated(Arc<GossipMember>),
    /// The member stopped responding to probes.
    Failed(Arc<GossipMember>),
    /// The member left gracefully or was force-left.
    Left(Arc<GossipMember>),
    /// The member was removed from the list because it expired, was pruned, or a live node took its name.
    Reaped(Arc<GossipMember>),
    /// The complete current member list. Sent at the start of a subscription and when a slow subscriber has missed
    /// events.
    Resync(Arc<Vec<Arc<GossipMember>>>),
}

impl MemberEvent {
    /// Returns the members affected by this event.
    pub(crate) fn members(&self) -> &[Arc<GossipMember>] {
        match self {
            Self::Joined(member)
            | Self::Updated(member)
            | Self::Failed(member)
            | Self::Left(member)
            | Self::Reaped(member) => std::slice::from_ref(member),
            Self::Resync(members) => members,
        }
    }
}

/// Returns the members that have the server role.
pub(crate) fn servers_among(members: &[Arc<GossipMember>]) -> Vec<Arc<GossipMember>> {
    let servers = members.iter().filter(|member| member.is_server());
    servers.cloned().collect()
}
