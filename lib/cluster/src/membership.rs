//! The gossip pool: members, user events and encryption keys.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use weft_proto::coordinate::Coordinate;

/// Status of a member. The discriminants match Consul's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum SerfMemberStatus {
    /// The status is not known yet.
    None = 0,
    /// Responds to probes.
    Alive = 1,
    /// The member has announced that it is leaving and is shutting down.
    Leaving = 2,
    Left = 3,
    /// Does not respond to probes.
    Failed = 4,
}

/// A member of the gossip pool, as exposed by the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolMember {
    pub name: String,
    pub address: SocketAddr,
    /// Tags: role, dc, id, port, build, ...
    pub tags: std::collections::BTreeMap<String, String>,
    pub status: SerfMemberStatus,
}

/// The reason that a user event could not be sent. The event was not delivered to any member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UserEventError {
    /// The event is larger than the pool allows.
    #[error("{0}")]
    TooLarge(String),
    /// Too many events are queued. Retry later.
    #[error("{0}")]
    Waiting(String),
    /// The pool has stopped.
    #[error("{0}")]
    Stopped(String),
}

/// An operation on the gossip keys of all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyringAction {
    List,
    /// Add a key that is accepted for decrypting messages.
    Install,
    /// Encrypt with this key from now on.
    Use,
    /// Stop accepting this key.
    Remove,
}

/// The members' responses to a [`KeyringAction`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyringReport {
    /// Number of members that were contacted.
    pub nodes: usize,
    /// Number of members that have each key installed.
    pub keys: BTreeMap<String, usize>,
    /// Number of members that encrypt with each key.
    pub primary: BTreeMap<String, usize>,
    /// Errors by member.
    pub errors: BTreeMap<String, String>,
}

/// Details that explain a member's status, for diagnosis.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemberDiagnosis {
    pub name: String,
    /// Time since the member's status last changed.
    pub since: Duration,
    /// SWIM incarnation number.
    pub incarnation: u64,
    /// Number of suspicions that the member has refuted in this incarnation.
    pub refutations: u16,
    /// True if the member is suspect: it failed to respond but still has time to refute the suspicion.
    pub suspected: bool,
    /// The members that suspect this member, each with the time since its report.
    pub accusers: Vec<(String, Duration)>,
    /// Time until this agent declares the member failed.
    pub fails_in: Option<Duration>,
    /// Time since this agent last probed the member, and the round-trip time if the member responded.
    pub probed: Option<(Duration, Option<Duration>)>,
    /// Number of consecutive probes that the member did not respond to.
    pub missed_probes: u16,
    /// Addresses of live nodes with the same name, which are excluded from the pool.
    pub same_name_nodes: Vec<SocketAddr>,
    /// Clock skew of the member relative to this agent, in milliseconds. Negative if the member's clock is behind.
    pub clock_ahead_millis: Option<i64>,
    /// The member's network coordinate in the WAN pool.
    pub coordinate: Option<Coordinate>,
}

/// A gossip pool: either the datacenter's LAN pool, or the WAN pool of the servers in all datacenters.
#[async_trait]
pub trait PoolMembership: Send + Sync + 'static {
    /// Returns all known members, including this node.
    fn members(&self) -> Vec<PoolMember>;
    /// Returns the local node's entry in the pool.
    fn local(&self) -> PoolMember;
    /// Returns the key-value pairs of Consul's `serf_lan` statistics section.
    fn pool_stats(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }
    /// Joins the pool through the given addresses. Returns the number of addresses reached, or an error if all of them
    /// failed.
    async fn join(&self, addresses: Vec<String>) -> Result<usize, String>;
    /// Marks a failed node as left. With `prune`, also removes it from the member list. A live node keeps its status.
    async fn force_leave(&self, node: &str, prune: bool) -> Result<(), String>;
    /// Performs a keyring operation on every member, using the base64-encoded `key`. Fails if the operation succeeded
    /// on no member.
    async fn keyring(&self, action: KeyringAction, key: &str) -> Result<KeyringReport, String>;
    /// Returns diagnostic details for each member, or an empty list if the pool has stopped.
    async fn diagnose(&self) -> Vec<MemberDiagnosis>;
    /// Returns this node's network coordinate, or `None` if coordinates are disabled.
    fn coordinate(&self) -> Option<Coordinate>;
    /// Sends a user event to every member, including this one.
    async fn send_user_event(&self, id: [u8; 16], body: Bytes) -> Result<(), UserEventError>;
}
