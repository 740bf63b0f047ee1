//! Protobuf definitions of snapshot records, with one record per row.
//!
//! [`crate::snapshot`] converts between a state and these records. Data that can be derived from the rows is not
//! stored.

use bytes::Bytes;
use weft_proto::v1;

/// Version of the row digest format used by [`SnapshotEnd::hash`]. Increment this when the digest of an existing row
/// changes. Adding a protobuf field does not change the digest of rows that leave the field unset.
pub const HASH_FORM: u32 = 8;

/// A snapshot record. Only additive changes are allowed. Tag 10 was never used and is reserved.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum SnapshotRecord {
    /// Always the first record.
    #[prost(message, tag = "1")]
    Meta(StateMetadata),
    #[prost(message, tag = "2")]
    Node(v1::Node),
    #[prost(message, tag = "3")]
    Check(v1::Check),
    /// A service instance, with the name of its node.
    #[prost(message, tag = "4")]
    Service(v1::NodeService),
    #[prost(message, tag = "5")]
    Session(v1::Session),
    #[prost(message, tag = "6")]
    Kv(v1::KvEntry),
    /// The public key that a server's Raft id is bound to.
    #[prost(message, tag = "7")]
    ServerKey(v1::ServerKey),
    #[prost(message, tag = "8")]
    Autopilot(v1::AutopilotConfig),
    /// An index or timestamp for a key, such as a scope index, a tombstone or a lock-delay.
    #[prost(message, tag = "9")]
    Index(IndexRow),
    /// A restore in progress.
    #[prost(message, tag = "11")]
    RestoreBegin(v1::RestoreBegin),
    /// The next chunk of staged data for the restore in progress.
    #[prost(message, tag = "12")]
    RestoreChunk(v1::RestoreChunk),
    /// Always the last record.
    #[prost(message, tag = "13")]
    End(SnapshotEnd),
    #[prost(message, tag = "14")]
    ConfigEntry(v1::ConfigEntry),
    #[prost(message, tag = "15")]
    PreparedQuery(v1::PreparedQuery),
    #[prost(message, tag = "20")]
    Coordinate(v1::Coordinate),
    #[prost(message, tag = "21")]
    JoinToken(v1::JoinToken),
    #[prost(message, tag = "22")]
    MeshCa(v1::MeshCa),
    #[prost(message, tag = "23")]
    AclToken(v1::AclToken),
    #[prost(message, tag = "24")]
    AclPolicy(v1::AclPolicy),
    #[prost(message, tag = "25")]
    AclRole(v1::AclRole),
    #[prost(message, tag = "26")]
    AclAuthMethod(v1::AclAuthMethod),
    #[prost(message, tag = "27")]
    AclBindingRule(v1::AclBindingRule),
    /// Written after all other ACL records, and only if the state contains ACL data.
    #[prost(message, tag = "28")]
    AclIndexes(AclIndexes),
    #[prost(message, tag = "29")]
    Peering(v1::Peering),
    /// A record of data imported from a peer. Each peer's records form a nested snapshot with its own `Meta` and `End`
    /// records.
    #[prost(message, tag = "30")]
    Import(ImportedRecord),
    #[prost(message, tag = "31")]
    RevokedNode(v1::RevokedNode),
    #[prost(message, tag = "32")]
    ClusterCa(v1::ClusterCa),
    #[prost(message, tag = "33")]
    Migration(v1::Migration),
    #[prost(message, tag = "34")]
    Namespace(v1::Namespace),
    #[prost(message, tag = "35")]
    Machine(v1::MachineRecord),
    #[prost(message, tag = "36")]
    GrantIssuer(v1::GrantIssuer),
    #[prost(message, tag = "37")]
    LeafHolder(v1::LeafHolder),
    /// Marks a snapshot that may contain fields added in this cluster version. Older versions would silently drop those
    /// fields, so this record, which they do not recognize, makes them reject the snapshot instead.
    #[prost(message, tag = "38")]
    RequiredVersion(v1::ClusterVersion),
    #[prost(message, tag = "39")]
    KeyTtl(KeyTtlRecord),
    #[prost(message, tag = "40")]
    KeyVersion(v1::RecordVersion),
    #[prost(message, tag = "41")]
    ConfigVersion(v1::RecordVersion),
}

/// The TTL of a key.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct KeyTtlRecord {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The TTL, with a deadline in the time of the TTL clock.
    #[prost(message, required, tag = "2")]
    pub expiry: v1::KeyExpiry,
}

/// A snapshot record of data imported from a peer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ImportedRecord {
    /// Case-folded name of the peering.
    #[prost(string, tag = "1")]
    pub peer: String,
    #[prost(message, optional, boxed, tag = "2")]
    pub record: Option<Box<RecordMessage>>,
}

/// Protobuf message that wraps a single record.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RecordMessage {
    /// The record, or `None` if its type was added in a newer version.
    #[prost(
        oneof = "SnapshotRecord",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 11, 12, 13, 14, 15, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40, 41"
    )]
    pub record: Option<SnapshotRecord>,
}

/// Global counters and indexes of the state.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StateMetadata {
    /// Catalog index of the last applied command.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Offset added to a Raft log index to obtain the catalog index.
    #[prost(uint64, tag = "2")]
    pub base: u64,
    /// Number of user-initiated restores. Forced recoveries also increment this counter.
    #[prost(uint64, tag = "3")]
    pub restore_epoch: u64,
    /// Cluster time in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "4")]
    pub cluster_time: u64,
    /// Cluster version that all members support.
    #[prost(uint32, tag = "5")]
    pub cluster_version: u32,
    /// Term of the last applied `LeaderStart` command.
    #[prost(uint64, tag = "6")]
    pub leader_term: u64,
    /// Lower bound for the index of every query result.
    #[prost(uint64, tag = "7")]
    pub floor: u64,
    /// Index up to which tombstones have been garbage-collected.
    #[prost(uint64, tag = "8")]
    pub reaped: u64,
    /// Last-modified index of each table, in this order: nodes, services, checks, kv, sessions, operator, coordinates.
    /// Older snapshots omit coordinates.
    #[prost(uint64, repeated, tag = "9")]
    pub tables: Vec<u64>,
    /// Cluster ID. Empty until the first leader is elected.
    #[prost(string, tag = "10")]
    pub cluster_id: String,
    /// Number of forced recoveries (`weft recover`).
    #[prost(uint64, tag = "11")]
    pub recoveries: u64,
    /// Amount by which the clock for the TTLs of keys is behind cluster time.
    #[prost(uint64, tag = "12")]
    pub ttl_paused_millis: u64,
}

/// Last-modified index of each ACL table, and the state of one-time ACL initialization.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AclIndexes {
    #[prost(uint64, tag = "1")]
    pub tokens: u64,
    #[prost(uint64, tag = "2")]
    pub policies: u64,
    #[prost(uint64, tag = "3")]
    pub roles: u64,
    #[prost(uint64, tag = "4")]
    pub auth_methods: u64,
    #[prost(uint64, tag = "5")]
    pub binding_rules: u64,
    /// Index at which the first management token was created, or 0 if ACLs have not been bootstrapped. Needed to reset
    /// the bootstrap.
    #[prost(uint64, tag = "6")]
    pub bootstrap: u64,
    /// True once the built-in policies and the anonymous token have been created.
    #[prost(bool, tag = "7")]
    pub initialized: bool,
    /// Encryption key for token secrets, sealed so that only servers can read it. If empty, only hashes of the secrets
    /// are stored.
    #[prost(string, tag = "8")]
    pub secrets_key: String,
}

/// The table that an [`IndexRow`] belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum IndexTable {
    /// The table is not set, because the record is corrupt or was written by a newer version.
    Unspecified = 0,
    /// Index at which a key was deleted.
    KeyTombstone = 1,
    /// Index at which all keys under a prefix were deleted.
    TreeTombstone = 2,
    /// Index at which a node was removed.
    RemovedNode = 3,
    /// Index at which the last instance of a service was removed.
    RemovedService = 4,
    /// Cluster time until which a key cannot be locked.
    LockDelay = 5,
    /// Index of the last change to a node, its services or its checks.
    NodeScope = 6,
    /// Index of the last change to a service's instances, their nodes or their checks.
    ServiceScope = 7,
    /// Index of the last change to any config entry of a kind.
    ConfigKind = 10,
    /// Index of the last change to a service's mesh instances or gateway links. The key is the scope name and the
    /// service name, separated by a NUL byte.
    MeshScope = 11,
    /// Offset of a service's virtual IP. The row with an empty name holds the most recently assigned offset.
    VirtualNumber = 12,
    /// Index of the last change to any peering. The key is empty.
    Peerings = 13,
    /// Previous virtual IP of a service without instances, which is reassigned if the service returns. Added in cluster
    /// version 6.
    FormerVirtualNumber = 14,
}

/// An index or timestamp stored under a key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct IndexRow {
    #[prost(enumeration = "IndexTable", tag = "1")]
    pub table: i32,
    /// A case-folded name, or the raw bytes of a KV key.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// An index, timestamp or virtual IP offset, depending on the table.
    #[prost(uint64, tag = "3")]
    pub index: u64,
}

/// The last record, which proves that the snapshot is complete.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SnapshotEnd {
    /// Number of preceding records.
    #[prost(uint64, tag = "1")]
    pub records: u64,
    /// [`CatalogState::hash`](crate::CatalogState::hash) of the written state.
    #[prost(fixed64, tag = "2")]
    pub hash: u64,
    /// The writer's [`HASH_FORM`]. The hash is only verified if the reader uses the same version.
    #[prost(uint32, tag = "3")]
    pub hash_form: u32,
}

/// Error returned when snapshot records do not form a valid state.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The first record is not [`SnapshotRecord::Meta`].
    #[error("the snapshot does not begin with its header record")]
    NoMeta,
    /// The last record is missing: the snapshot was truncated.
    #[error("the snapshot ends after record {record} without its last record: it is truncated")]
    NoEnd {
        /// Number of records read.
        record: u64,
    },
    /// The number of records read differs from the count stored in the `End` record.
    #[error("the snapshot has {found} records, its last one says {expected}")]
    Count {
        /// Number of records read.
        found: u64,
        /// Number of records written.
        expected: u64,
    },
    /// An invalid record.
    #[error("record {record} is not valid: {what}")]
    Record {
        /// Number of records that precede the invalid record.
        record: u64,
        what: &'static str,
    },
    /// The hash of the rebuilt state differs from the hash stored in the snapshot.
    #[error("the restored state's hash is {found:#018x}, but expected {expected:#018x}")]
    Hash {
        /// Hash of the rebuilt state.
        found: u64,
        /// Hash stored in the `End` record.
        expected: u64,
    },
    /// The records contradict each other. The state was rebuilt, but a new snapshot of that state could not be
    /// restored.
    #[error("its records contradict each other: use a snapshot as weft has written it")]
    Inconsistent,
}
