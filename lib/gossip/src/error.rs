//! Gossip error types. Where possible, the error message explains how to fix the problem.

use std::net::SocketAddr;

/// Error returned by gossip operations. The pool is unchanged unless the variant's documentation states otherwise.
#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    /// The node name is empty or too long.
    #[error("node name {name:?} is not usable: 1 to {max} bytes are allowed; set node_name")]
    Name {
        name: String,
        /// Maximum length in bytes.
        max: usize,
    },
    /// The node id is not a UUID.
    #[error(
        "node id {id:?} is not a UUID; set node_id, or remove the node-id file in data_dir to generate a new one"
    )]
    NodeId { id: String },
    /// The encoded tags are too large.
    #[error(
        "gossip tags need {size} bytes, at most {max} are allowed; shorten node_meta or the tags {largest:?}"
    )]
    TagsTooLarge {
        /// Encoded size in bytes.
        size: usize,
        /// Maximum size in bytes.
        max: usize,
        /// Key of the largest tag.
        largest: String,
    },
    /// A `gossip_lan` timing setting is invalid or conflicts with another setting.
    #[error("gossip_lan.{key} is not usable: {reason}")]
    Timing {
        /// Key of the invalid setting.
        key: &'static str,
        reason: &'static str,
    },
    /// `encrypt` does not hold a valid key.
    #[error("encrypt: {reason}; `weft keygen` prints a valid key")]
    Key { reason: String },
    /// A keyring operation was rejected, or gossip is not encrypted.
    #[error("gossip key {reason}")]
    Keyring {
        /// Reason for the failure, phrased to follow "gossip key" in the error message.
        reason: &'static str,
    },
    /// The gossip port could not be opened.
    #[error(
        "cannot open gossip {protocol} address {address}; another process may use it: see ports.serf_lan and bind_addr"
    )]
    Bind {
        /// `udp` or `tcp`.
        protocol: &'static str,
        /// The address to bind.
        address: SocketAddr,
        #[source]
        cause: std::io::Error,
    },
    /// The advertised address is unspecified (`0.0.0.0` or `::`), so other members cannot reach it.
    #[error("gossip cannot advertise {address}; set advertise_addr, or bind_addr to one address")]
    Advertise { address: SocketAddr },
    /// A host name could not be resolved.
    #[error("cannot resolve {host:?}")]
    Resolve {
        /// Host name or address as given.
        host: String,
        #[source]
        cause: std::io::Error,
    },
    /// A state exchange with a peer failed.
    #[error("cannot exchange gossip state with {peer}")]
    Exchange {
        peer: SocketAddr,
        #[source]
        cause: std::io::Error,
    },
    /// The peer's frame is not valid gossip, or is encrypted with a key that is not in the keyring.
    #[error("wrong or missing gossip key, or not a weft gossip port: {peer} ({reason})")]
    Frame {
        peer: SocketAddr,
        /// A stable reason id: `sealed`, `clear`, `decrypt`, `foreign`, `too_large`, `malformed`, `closed`.
        reason: &'static str,
    },
    /// The peer belongs to another datacenter.
    #[error(
        "member {name:?} at {peer} belongs to datacenter {theirs:?}, this is {ours:?}: LAN gossip does not cross datacenters (retry_join_wan does)"
    )]
    Datacenter {
        name: String,
        peer: SocketAddr,
        /// The peer's datacenter.
        theirs: String,
        /// This node's datacenter.
        ours: String,
    },
    /// The peer belongs to another cluster with the same datacenter name.
    #[error(
        "member {name:?} at {peer} belongs to cluster {theirs}, this is {ours}: clusters cannot be merged; to move a client agent, run `weft leave` there and start it with the other servers in retry_join"
    )]
    Cluster {
        name: String,
        peer: SocketAddr,
        /// Id of the peer's cluster.
        theirs: String,
        /// Id of this node's cluster.
        ours: String,
    },
    /// The join address belongs to this node.
    #[error("{peer} is this node itself")]
    Ourselves { peer: SocketAddr },
    /// The other node advertises an address outside the allowed networks.
    #[error("{peer} is outside serf_lan_allowed_cidrs or serf_wan_allowed_cidrs")]
    Network { peer: SocketAddr },
    /// No member has this name.
    #[error("no member is named {name:?}")]
    UnknownMember { name: String },
    /// The member cannot be force-left because it is still active.
    #[error(
        "member {name:?} at {address} is {status}; only a failed or left member can be forced out (run `weft leave` on it)"
    )]
    MemberAlive {
        name: String,
        address: SocketAddr,
        status: crate::GossipMemberStatus,
    },
    /// The file of known addresses could not be read or written.
    #[error("cannot {action} {path}")]
    KnownFile {
        /// `read` or `write`.
        action: &'static str,
        path: String,
        #[source]
        cause: std::io::Error,
    },
    /// This node stopped because a live member that joined earlier has the same name. The pool is unchanged.
    #[error(
        "node name {name:?} is taken: a live member at {holder} had it before this node at {own}; set another node_name, or stop the other and retry"
    )]
    NameTaken {
        name: String,
        /// Address of the member that had the name first.
        holder: SocketAddr,
        /// Address of this node.
        own: SocketAddr,
    },
    /// This node uses a copy of a live node's data directory, so it refused to start or has stopped. The pool is
    /// unchanged.
    #[error(
        "the data_dir of this node at {own} is a copy: a live process at {elsewhere} uses the same node id {id}; if this node replaces that process, stop that process permanently; otherwise remove this data_dir and set a different node_name"
    )]
    IdTaken {
        /// The duplicated node ID.
        id: String,
        /// Address of the other process.
        elsewhere: SocketAddr,
        /// Address of this node.
        own: SocketAddr,
    },
    /// The keyring file could not be read or written.
    #[error("cannot {action} the gossip keys in {path}")]
    KeyFile {
        /// `read` or `write`.
        action: &'static str,
        path: String,
        #[source]
        cause: std::io::Error,
    },
    /// The keyring file is damaged.
    #[error(
        "{path} is not usable as a gossip keyring: {reason}; remove it to start with the `encrypt` key"
    )]
    KeyFileForm { path: String, reason: String },
    /// A user event is too large to be gossiped.
    #[error(
        "user event needs {size} bytes, at most {max} are allowed for name, filters and payload together; send a reference to the data instead"
    )]
    EventTooLarge {
        /// Encoded size in bytes.
        size: usize,
        /// Maximum size in bytes.
        max: usize,
    },
    /// User events are fired faster than they can be gossiped.
    #[error(
        "{waiting} user events wait to be sent, limit {max}: fire fewer at a time, or lower gossip_lan.gossip_interval"
    )]
    EventsWaiting {
        /// Number of events waiting.
        waiting: usize,
        /// Maximum number of queued events.
        max: usize,
    },
    /// The gossip pool has stopped.
    #[error("gossip has stopped")]
    Stopped,
}

impl GossipError {
    /// Returns a stable, machine-readable ID for this error, used in metrics and `weft explain`.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Name { .. } => "gossip.name",
            Self::NodeId { .. } => "gossip.node_id",
            Self::TagsTooLarge { .. } => "gossip.tags_too_large",
            Self::Timing { .. } => "gossip.timing",
            Self::Key { .. } => "gossip.key",
            Self::Keyring { .. } => "gossip.keyring",
            Self::Bind { .. } => "gossip.bind",
            Self::Advertise { .. } => "gossip.advertise",
            Self::Resolve { .. } => "gossip.resolve",
            Self::Exchange { .. } => "gossip.exchange",
            Self::Frame { .. } => "gossip.frame",
            Self::Datacenter { .. } => "gossip.datacenter",
            Self::Cluster { .. } => "gossip.cluster",
            Self::Ourselves { .. } => "gossip.ourselves",
            Self::Network { .. } => "gossip.network",
            Self::UnknownMember { .. } => "gossip.unknown_member",
            Self::MemberAlive { .. } => "gossip.member_alive",
            Self::KnownFile { .. } => "gossip.known_file",
            Self::NameTaken { .. } => "gossip.name_taken",
            Self::IdTaken { .. } => "gossip.id_taken",
            Self::KeyFile { .. } => "gossip.key_file",
            Self::KeyFileForm { .. } => "gossip.key_file_form",
            Self::EventTooLarge { .. } => "gossip.event_too_large",
            Self::EventsWaiting { .. } => "gossip.events_waiting",
            Self::Stopped => "gossip.stopped",
        }
    }
}
