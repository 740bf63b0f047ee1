//! The gossip pool: members, user events and encryption keys.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use weft_proto::coordinate::Coordinate;

/// Status of a member, with Consul's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum SerfMemberStatus {
    /// Not known yet.
    None = 0,
    /// Responds to probes.
    Alive = 1,
    /// Has announced that it leaves, and is shutting down.
    Leaving = 2,
    Left = 3,
    /// Does not respond to probes.
    Failed = 4,
}

/// A member of the gossip pool, as the API shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolMember {
    pub name: String,
    pub address: SocketAddr,
    /// Tags: role, dc, id, port, build, ...
    pub tags: std::collections::BTreeMap<String, String>,
    pub status: SerfMemberStatus,
}

/// Why a user event was not sent. No member has received it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UserEventError {
    /// The event is larger than the pool allows.
    #[error("{0}")]
    TooLarge(String),
    /// Too many events wait to be sent; retry later.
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
    /// Accept messages encrypted with a further key.
    Install,
    /// Encrypt with this key from now on.
    Use,
    /// No longer accept this key.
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
    /// Time since the last change of its status.
    pub since: Duration,
    /// SWIM incarnation number.
    pub incarnation: u64,
    /// Number of suspicions that it has refuted in this incarnation.
    pub refutations: u16,
    /// Whether it is suspected: it did not respond and has some time left to refute that.
    pub suspected: bool,
    /// Members that suspect it, and how long ago each reported it.
    pub accusers: Vec<(String, Duration)>,
    /// Time until this agent declares it failed.
    pub fails_in: Option<Duration>,
    /// Time since this agent's last probe, and the round-trip time if it responded.
    pub probed: Option<(Duration, Option<Duration>)>,
    /// Probes in a row to which it did not respond.
    pub missed_probes: u16,
    /// Addresses of live nodes with the same name, which are excluded from the pool.
    pub same_name_nodes: Vec<SocketAddr>,
    /// Difference between its clock and this agent's, in milliseconds; negative if its clock is behind.
    pub clock_ahead_millis: Option<i64>,
    /// Its network coordinate, in the pool of all datacenters' servers.
    pub coordinate: Option<Coordinate>,
}

/// A gossip pool: that of the datacenter (LAN), or that of all datacenters' servers (WAN).
#[async_trait]
pub trait PoolMembership: Send + Sync + 'static {
    /// All known members, including this node.
    fn members(&self) -> Vec<PoolMember>;
    /// This node's own entry in the pool.
    fn local(&self) -> PoolMember;
    /// Consul's `serf_lan` section of the statistics: key → value.
    fn pool_stats(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }
    /// Contacts the addresses. Returns how many could be reached, or the reasons if none could.
    async fn join(&self, addresses: Vec<String>) -> Result<usize, String>;
    /// Marks a failed node as left; `prune` removes it from the list. A node that is alive keeps its status.
    async fn force_leave(&self, node: &str, prune: bool) -> Result<(), String>;
    /// Performs an operation with a key (base64) on every member. Fails if no member could perform it.
    async fn keyring(&self, action: KeyringAction, key: &str) -> Result<KeyringReport, String>;
    /// Diagnostic details of each member; empty if the pool has stopped.
    async fn diagnose(&self) -> Vec<MemberDiagnosis>;
    /// Network coordinate of this node; `None` if coordinates are disabled.
    fn coordinate(&self) -> Option<Coordinate>;
    /// Sends a user event to every member, including this one.
    async fn send_user_event(&self, id: [u8; 16], body: Bytes) -> Result<(), UserEventError>;
}
