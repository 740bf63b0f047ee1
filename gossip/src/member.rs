//! A member as the rest of weft sees it.
//!
//! Owns: [`GossipMember`], its status and the events about it.
//! Never: appears on the wire; the wire formats are in `wire`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Metadata that a member publishes: `role`, `dc`, `port`, `build`, … (at most 512 bytes encoded).
pub type MemberTags = BTreeMap<String, String>;

/// Tag with the id of a member's cluster.
pub(crate) const CLUSTER_TAG: &str = "cluster";

/// A tag's value; empty if it is not set.
pub(crate) fn tag<'a>(tags: &'a MemberTags, key: &str) -> &'a str {
    tags.get(key).map_or("", String::as_str)
}

pub(crate) fn is_server(tags: &MemberTags) -> bool {
    tag(tags, "role") == "consul"
}

/// One node of the pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipMember {
    /// Node name; unique among the listed members.
    pub name: String,
    /// Node id, a UUID in lower-case text. It stays the same when the address changes.
    pub id: String,
    pub address: IpAddr,
    /// Gossip port, UDP and TCP.
    pub port: u16,
    /// Tags; empty until they have arrived, which raises [`MemberEvent::Updated`].
    pub tags: MemberTags,
    /// Status as this node sees it.
    pub status: GossipMemberStatus,
    /// Increases with every start and rejoin of the node; compare it before acting on an old event.
    pub incarnation: u64,
}

impl GossipMember {
    /// Gossip address and port.
    #[must_use]
    pub fn socket_address(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.port)
    }

    /// Whether it has the server role.
    #[must_use]
    pub fn is_server(&self) -> bool {
        is_server(&self.tags)
    }

    /// Id of its cluster; empty if it has none yet, or is of an earlier version.
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.tag(CLUSTER_TAG)
    }

    /// Whether it is known to belong to another cluster than the one with this id; empty: not known either.
    #[must_use]
    pub fn is_foreign_to(&self, cluster: &str) -> bool {
        !cluster.is_empty() && !self.cluster().is_empty() && self.cluster() != cluster
    }

    /// A tag's value; empty if it is not set.
    #[must_use]
    pub fn tag(&self, key: &str) -> &str {
        tag(&self.tags, key)
    }
}

/// Status of a member; the numbers are those of Consul's `/v1/agent/members`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GossipMemberStatus {
    /// Answers probes.
    Alive = 1,
    /// Has announced that it is leaving, but still answers probes.
    Leaving = 2,
    /// Left gracefully, or was forced out after it had failed.
    Left = 3,
    /// Stopped answering probes.
    Failed = 4,
}

impl GossipMemberStatus {
    /// Consul's number for the status.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Whether the node takes part in the pool: alive or leaving.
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

/// A change of the membership as this node saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// A new member, or one that returned after it had failed or left.
    Joined(Arc<GossipMember>),
    /// The member's tags, address, incarnation or leave intent changed.
    Updated(Arc<GossipMember>),
    /// The member stopped answering probes.
    Failed(Arc<GossipMember>),
    /// The member left gracefully or was forced out.
    Left(Arc<GossipMember>),
    /// The member was removed from the list: its timeout passed, it was pruned, or a live node took its name.
    Reaped(Arc<GossipMember>),
    /// Events were skipped because the subscriber was too slow: the complete current list.
    Resync(Arc<Vec<Arc<GossipMember>>>),
}

impl MemberEvent {
    /// The members that the event is about.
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

/// The members with the server role.
pub(crate) fn servers_among(members: &[Arc<GossipMember>]) -> Vec<Arc<GossipMember>> {
    let servers = members.iter().filter(|member| member.is_server());
    servers.cloned().collect()
}
