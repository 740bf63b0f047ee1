//! The records of a snapshot: one for each row.
//!
//! Owns: the protobuf form of everything in a snapshot. [`crate::snapshot`] converts a state to records and back.
//! Never: contains data that can be derived from the rows.

use bytes::Bytes;
use weft_proto::v1;

/// Version of the row digests behind [`SnapshotEnd::hash`]: raised when the digest of an existing row changes. A new
/// protobuf field does not change the digests of rows without it.
pub const HASH_FORM: u32 = 8;

/// One record of a snapshot. Changes are additive only. Tag 10 was never written and stays unused.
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
    /// An index or time by key: a scope, a tombstone, a lock-delay.
    #[prost(message, tag = "9")]
    Index(IndexRow),
    /// A restore in progress.
    #[prost(message, tag = "11")]
    RestoreBegin(v1::RestoreBegin),
    /// The next staged bytes of the restore in progress.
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
    /// After all other ACL records. Like these, it is only written if there is ACL data.
    #[prost(message, tag = "28")]
    AclIndexes(AclIndexes),
    #[prost(message, tag = "29")]
    Peering(v1::Peering),
    /// A record of what is imported from a peer. These records form a snapshot of their own, with first and last record.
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
    /// Present if other records may have fields of this cluster version. Earlier versions would silently drop those fields,
    /// but they refuse a snapshot with an unknown record.
    #[prost(message, tag = "38")]
    RequiredVersion(v1::ClusterVersion),
}

/// A record of what is imported from a peer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ImportedRecord {
    /// Name of the peering, folded.
    #[prost(string, tag = "1")]
    pub peer: String,
    #[prost(message, optional, boxed, tag = "2")]
    pub record: Option<Box<RecordMessage>>,
}

/// A record as a protobuf message.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RecordMessage {
    /// `None` for a record type of a newer version.
    #[prost(
        oneof = "SnapshotRecord",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 11, 12, 13, 14, 15, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38"
    )]
    pub record: Option<SnapshotRecord>,
}

/// Numbers about the state as a whole.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StateMetadata {
    /// Catalog index of the last applied command.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Added to a log index to get the catalog index.
    #[prost(uint64, tag = "2")]
    pub base: u64,
    /// Number of restores by users; a recovery raises it, too.
    #[prost(uint64, tag = "3")]
    pub restore_epoch: u64,
    /// Milliseconds since the Unix epoch.
    #[prost(uint64, tag = "4")]
    pub cluster_time: u64,
    /// Cluster version that all members support.
    #[prost(uint32, tag = "5")]
    pub cluster_version: u32,
    /// Term of the last leader whose start was applied.
    #[prost(uint64, tag = "6")]
    pub leader_term: u64,
    /// Lowest index of any response.
    #[prost(uint64, tag = "7")]
    pub floor: u64,
    /// Tombstones up to this index were removed.
    #[prost(uint64, tag = "8")]
    pub reaped: u64,
    /// Index of the last change of nodes, services, checks, kv, sessions, operator, coordinates (missing in older
    /// snapshots).
    #[prost(uint64, repeated, tag = "9")]
    pub tables: Vec<u64>,
    /// Id of the cluster; empty before the first leader.
    #[prost(string, tag = "10")]
    pub cluster_id: String,
    /// Number of forced recoveries (`weft recover`).
    #[prost(uint64, tag = "11")]
    pub recoveries: u64,
}

/// Index of the last change of each ACL table, and what was done once in the cluster.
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
    /// Index at which the first management token was created; 0: there was none yet. Allows a reset.
    #[prost(uint64, tag = "6")]
    pub bootstrap: u64,
    /// The built-in policies and the anonymous token were created.
    #[prost(bool, tag = "7")]
    pub initialized: bool,
    /// The key for the secrets of tokens, sealed for the servers; empty: only hashes are stored.
    #[prost(string, tag = "8")]
    pub secrets_key: String,
}

/// The table that an [`IndexRow`] belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum IndexTable {
    /// Not set: the record is damaged, or from a newer version.
    Unspecified = 0,
    /// Index of the deletion of a key.
    KeyTombstone = 1,
    /// Index of the deletion of all keys with a prefix.
    TreeTombstone = 2,
    /// Index at which a node was removed.
    ExtinctNode = 3,
    /// Index at which the last instance of a service was removed.
    ExtinctService = 4,
    /// Cluster time until which a key cannot be locked.
    LockDelay = 5,
    /// Index of the last change of a node's scope.
    NodeScope = 6,
    /// Index of the last change of a service's scope.
    ServiceScope = 7,
    /// Index of the last change of a kind of config entry.
    ConfigKind = 10,
    /// Index of the last change of how a service is reached through the mesh. The key is the scope and the service,
    /// separated by a NUL.
    MeshScope = 11,
    /// Number of a service's virtual address. The empty name has the number that was assigned last.
    VirtualNumber = 12,
    /// Index of the last change of a peering's record. The key is empty.
    Peerings = 13,
    /// The virtual address that a service without instances gets back. Since cluster version 6.
    FormerVirtualNumber = 14,
}

/// An index or time, by key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct IndexRow {
    #[prost(enumeration = "IndexTable", tag = "1")]
    pub table: i32,
    /// Folded name, or the bytes of a key.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// An index, time or number, depending on the table.
    #[prost(uint64, tag = "3")]
    pub index: u64,
}

/// The last record, which proves that the snapshot is complete.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SnapshotEnd {
    /// Number of records before this one.
    #[prost(uint64, tag = "1")]
    pub records: u64,
    /// [`CatalogState::hash`](crate::CatalogState::hash) of the written state.
    #[prost(fixed64, tag = "2")]
    pub hash: u64,
    /// [`HASH_FORM`] of the writer. The hash is only compared if the reader has the same form.
    #[prost(uint32, tag = "3")]
    pub hash_form: u32,
}

/// Why records do not form a state. No state was created.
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
    /// The number of records differs from the one in the last record.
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
        /// Number of records before it.
        record: u64,
        what: &'static str,
    },
    /// The rebuilt state differs from the written one.
    #[error("the restored state's hash is {found:#018x}, but expected {expected:#018x}")]
    Hash {
        /// Hash of the rebuilt state.
        found: u64,
        /// Hash in the last record.
        expected: u64,
    },
    /// The state could be rebuilt, but a snapshot of it could not.
    #[error("its records contradict each other: use a snapshot as weft has written it")]
    Inconsistent,
}
