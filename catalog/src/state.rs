//! The replicated state: tables, their secondary indexes, and the last-modified indexes for blocking queries.
//!
//! Cloning the state is O(1) and yields a snapshot. This module only defines the tables and simple accessors.
//! [`crate::apply`] modifies the state through [`crate::rows`].

mod acl;
pub(crate) mod history;
mod join_token;
mod key_expiry;
pub(crate) mod key_journal;
mod peering;
mod revocation;
pub(crate) mod version_table;

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use weft_proto::ids::{CatalogIndex, Term, UnixMillis};
use weft_proto::v1;

use crate::config_entry::ParsedConfigEntry;
use crate::digest::{HashedTable, WordHasher};
use crate::keys::{FoldedName, NamePair, NamePairRef, NameTriple, NameTripleRef};
use crate::record::IndexRow;
use crate::staged_restore::StagedRestore;

pub(crate) use acl::{AclLink, AclTables};
pub(crate) use join_token::JoinTokenTable;
pub(crate) use key_expiry::KeyExpiryTable;
pub(crate) use peering::PeeringTables;
pub(crate) use revocation::RevocationTable;

/// A service instance with all data for health queries precomputed.
#[derive(Clone, Debug)]
pub(crate) struct InstanceRow {
    pub(crate) node: Arc<v1::Node>,
    pub(crate) service: Arc<v1::Service>,
    /// Node checks followed by service checks, each group sorted by ID.
    pub(crate) checks: Vec<Arc<v1::Check>>,
    /// Case-folded name of the service that the instance exposes to the mesh.
    pub(crate) offers: Option<FoldedName>,
}

/// Compares by pointer identity, which is sufficient because every change to an instance replaces its row.
impl PartialEq for InstanceRow {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

/// The instances of one service, keyed by (node, service ID).
pub(crate) type InstanceGroup = OrdMap<NamePair, Arc<InstanceRow>>;

/// Key of the only row in [`CatalogState::mesh_ca`].
pub(crate) const MESH_CA_KEY: &str = "ca";

/// Last-modified index of each table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TableIndexes {
    pub(crate) nodes: u64,
    pub(crate) services: u64,
    pub(crate) checks: u64,
    pub(crate) kv: u64,
    pub(crate) sessions: u64,
    pub(crate) operator: u64,
    /// Not stored in snapshots, because it is derived as the highest index in [`CatalogState::config_kinds`].
    pub(crate) config_entries: u64,
    pub(crate) coordinates: u64,
}

impl TableIndexes {
    /// Returns indexes that mark every table as modified at `index`.
    pub(crate) const fn all_at(index: u64) -> Self {
        Self {
            nodes: index,
            services: index,
            checks: index,
            kv: index,
            sessions: index,
            operator: index,
            config_entries: index,
            coordinates: index,
        }
    }
}

/// Global counters and indexes of the state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateScalars {
    /// Catalog index of the last applied command.
    pub(crate) index: u64,
    /// Offset added to a Raft log index to obtain the catalog index (ADR 7).
    pub(crate) base: u64,
    pub(crate) restore_epoch: u64,
    /// Number of forced recoveries (`weft recover`).
    pub(crate) recoveries: u64,
    pub(crate) cluster_time: u64,
    pub(crate) cluster_version: u32,
    /// Term of the last applied `LeaderStart` command.
    pub(crate) leader_term: u64,
    /// Lower bound for the index of every query result. Raised by a restore.
    pub(crate) floor: u64,
    /// Index up to which tombstones have been garbage-collected. Queries for missing rows return at least this index.
    pub(crate) reaped: u64,
    pub(crate) tables: TableIndexes,
}

/// An immutable snapshot of the replicated state. Cloning is O(1).
#[derive(Clone, Default)]
pub struct CatalogState {
    pub(crate) scalars: StateScalars,
    /// Cluster ID. Set by the first log entry of the first leader, and never changed.
    pub(crate) cluster_id: Option<Arc<str>>,
    // Primary tables.
    pub(crate) nodes: HashedTable<FoldedName, Arc<v1::Node>>,
    pub(crate) services: HashedTable<NamePair, Arc<v1::Service>>,
    pub(crate) checks: HashedTable<NamePair, Arc<v1::Check>>,
    pub(crate) kv: HashedTable<Bytes, Arc<v1::KvEntry>>,
    pub(crate) sessions: HashedTable<FoldedName, Arc<v1::Session>>,
    pub(crate) server_keys: HashedTable<FoldedName, Arc<v1::ServerKey>>,
    pub(crate) autopilot: Option<Arc<v1::AutopilotConfig>>,
    /// The CA for servers and agents. A user-initiated restore does not overwrite an existing value.
    pub(crate) cluster_ca: Option<Arc<v1::ClusterCa>>,
    /// State of the migration from Consul. A user-initiated restore does not overwrite an existing value.
    pub(crate) migration: Option<Arc<v1::Migration>>,
    /// Config entries, keyed by kind and case-folded name.
    pub(crate) config: HashedTable<NamePair, Arc<ParsedConfigEntry>>,
    /// Prepared queries, keyed by case-folded ID.
    pub(crate) queries: HashedTable<FoldedName, Arc<v1::PreparedQuery>>,
    /// Network coordinates, keyed by case-folded node name.
    pub(crate) coordinates: HashedTable<FoldedName, Arc<v1::Coordinate>>,
    /// Join tokens, keyed by ID. A user-initiated restore keeps the current tokens, because the archive's tokens may
    /// have been used since it was saved.
    pub(crate) join_tokens: JoinTokenTable,
    /// Machine records, keyed by node name.
    pub(crate) machines: HashedTable<FoldedName, Arc<v1::MachineRecord>>,
    pub(crate) grant_issuer: Option<Arc<v1::GrantIssuer>>,
    pub(crate) revoked_nodes: RevocationTable,
    /// Leaf certificates that each machine may hold, keyed by node name.
    pub(crate) leaf_holders: HashedTable<FoldedName, Arc<v1::LeafHolder>>,
    /// All namespaces except `default`.
    pub(crate) namespaces: HashedTable<FoldedName, Arc<v1::Namespace>>,
    /// The mesh CA, stored as at most one row under [`MESH_CA_KEY`]. A user-initiated restore does not overwrite an
    /// existing row unless the restore sets `takes_ca`.
    pub(crate) mesh_ca: HashedTable<FoldedName, Arc<v1::MeshCa>>,
    /// ACL tables. Wrapped in a single `Arc`, so that they add only one pointer copy to cloning the state, even in
    /// clusters without ACLs.
    pub(crate) acl: Arc<AclTables>,
    /// Peering tables. Wrapped in a single `Arc` to keep cloning the state cheap.
    pub(crate) peerings: Arc<PeeringTables>,
    /// TTLs of keys. Wrapped in an `Arc` to keep cloning the state cheap.
    pub(crate) key_expiries: Arc<KeyExpiryTable>,
    /// Earlier versions of keys and config entries. Wrapped in an `Arc` to keep cloning the state cheap.
    pub(crate) history: Arc<history::HistoryTables>,
    // Tombstones, lock-delays and last-modified indexes.
    pub(crate) key_tombstones: HashedTable<Bytes, u64>,
    pub(crate) tree_tombstones: HashedTable<Bytes, u64>,
    pub(crate) removed_nodes: HashedTable<FoldedName, u64>,
    pub(crate) removed_services: HashedTable<FoldedName, u64>,
    pub(crate) lock_delays: HashedTable<Bytes, u64>,
    pub(crate) node_scopes: HashedTable<FoldedName, u64>,
    pub(crate) service_scopes: HashedTable<FoldedName, u64>,
    /// Last-modified index for each config entry kind, including deletions.
    pub(crate) config_kinds: HashedTable<FoldedName, u64>,
    /// Offset of each service's virtual IP. The row with an empty name holds the most recently assigned offset.
    pub(crate) virtual_numbers: HashedTable<FoldedName, u64>,
    /// Released virtual IP offsets, each packed with its release order. A service that is registered again receives its
    /// previous address.
    pub(crate) former_virtual_numbers: HashedTable<FoldedName, u64>,
    pub(crate) staging: Option<StagedRestore>,
    // Secondary indexes. These are derived from the rows and are not included in snapshots or the state hash.
    pub(crate) node_ids: OrdMap<FoldedName, FoldedName>,
    pub(crate) node_addresses: OrdSet<(IpAddr, FoldedName)>,
    pub(crate) service_addresses: OrdSet<(IpAddr, FoldedName, FoldedName)>,
    pub(crate) instances_by_service: OrdMap<FoldedName, InstanceGroup>,
    /// Instances that expose a service to the mesh, keyed by the name of the exposed service.
    pub(crate) instances_by_mesh_service: OrdMap<FoldedName, InstanceGroup>,
    /// Maps a virtual IP offset to the service that it is assigned to.
    pub(crate) virtual_services: OrdMap<u64, FoldedName>,
    /// One (gateway kind, service or `*`, gateway name) tuple for each service listed in a gateway's config entry.
    pub(crate) gateway_links: OrdSet<NameTriple>,
    /// One (host, service) pair for each external host in a service's `Destination`.
    pub(crate) destination_hosts: OrdSet<NamePair>,
    /// Last-modified index of a service's mesh instances or gateway links, keyed by (`connect` or gateway kind,
    /// service).
    ///
    /// Included in snapshots but not in the state hash. After restoring an older snapshot that lacks these indexes,
    /// replicas may hold different values, which is safe because no value is too low.
    pub(crate) mesh_scopes: OrdMap<NamePair, u64>,
    pub(crate) checks_by_instance: OrdSet<NameTriple>,
    pub(crate) checks_by_status: OrdSet<NameTriple>,
    pub(crate) sessions_by_node: OrdSet<NamePair>,
    pub(crate) sessions_by_check: OrdSet<NameTriple>,
    pub(crate) keys_by_session: OrdSet<(FoldedName, Bytes)>,
    pub(crate) key_journal: key_journal::KeyJournal,
    pub(crate) deadlines: OrdSet<(u64, FoldedName)>,
    /// Total size of all config entries, in bytes of canonical JSON.
    pub(crate) config_bytes: u64,
    /// One (service, entry kind, case-folded entry name) tuple for each service that a config entry references.
    pub(crate) config_references: OrdSet<NameTriple>,
    /// Maps the case-folded names of named queries and templates to query IDs. The catch-all template has an empty
    /// name.
    pub(crate) query_names: OrdMap<FoldedName, FoldedName>,
    /// One (session ID, query ID) pair for each prepared query that is bound to a session.
    pub(crate) queries_by_session: OrdSet<NamePair>,
    /// True if this state is an agent's partial view rather than the full state.
    pub(crate) is_view: bool,
    /// True if this state holds data imported from a peer. Imported services are not assigned virtual IPs here, because
    /// they belong to the peer.
    pub(crate) is_import: bool,
    /// Indexes received from the server if this state is a view. Empty in the full state.
    pub(crate) view_indexes: Arc<[IndexRow]>,
}

/// Row counts, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowCounts {
    pub nodes: usize,
    /// Number of distinct service names.
    pub services: usize,
    /// Number of service instances.
    pub instances: usize,
    pub checks: usize,
    pub kv_entries: usize,
    /// Number of keys that have a TTL.
    pub kv_ttls: usize,
    /// Number of versions in the history of keys.
    pub kv_versions: usize,
    /// Size of the history of keys, as counted towards its limit.
    pub kv_history_bytes: usize,
    /// Number of versions in the history of config entries.
    pub config_versions: usize,
    /// Size of the history of config entries, as counted towards its limit.
    pub config_history_bytes: usize,
    pub sessions: usize,
    /// Number of config entries of all kinds.
    pub config_entries: usize,
    pub prepared_queries: usize,
    /// Number of namespaces, excluding `default`.
    pub namespaces: usize,
    pub coordinates: usize,
    pub acl_tokens: usize,
    pub acl_policies: usize,
    pub acl_roles: usize,
    pub acl_auth_methods: usize,
    pub acl_binding_rules: usize,
    /// Number of peered clusters.
    pub peerings: usize,
    /// Number of service instances imported from all peers.
    pub imported_instances: usize,
    /// Number of key, prefix, node and service tombstones that have not been garbage-collected yet.
    pub tombstones: usize,
}

/// The time at which a session with a TTL expires unless it is renewed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionDeadline {
    /// Expiry in cluster time, which is the last renewal plus twice the TTL.
    pub deadline: UnixMillis,
    /// Session ID.
    pub id: String,
    /// The renewal epoch that a `SessionExpire` command for this session must contain.
    pub renewal_epoch: u64,
}

impl CatalogState {
    /// Returns the catalog index of the last applied command. Non-zero once any command has been applied.
    #[must_use]
    pub const fn index(&self) -> CatalogIndex {
        CatalogIndex(self.scalars.index)
    }

    /// Returns the offset that is added to a Raft log index to obtain the catalog index.
    #[must_use]
    pub const fn base(&self) -> u64 {
        self.scalars.base
    }

    /// Returns the ID of the restore in progress, if any, and the number of bytes staged.
    #[must_use]
    pub fn staged_restore(&self) -> Option<(&str, u64)> {
        let staging = self.staging.as_ref()?;
        Some((&staging.id, staging.received))
    }

    /// Returns the restore epoch, which every restore and recovery increments. Resume tokens from a different epoch are
    /// invalid and require a full resync.
    #[must_use]
    pub const fn restore_epoch(&self) -> u64 {
        self.scalars.restore_epoch
    }

    /// Returns the number of forced recoveries. A log with a lower count predates a recovery and is obsolete.
    #[must_use]
    pub const fn recoveries(&self) -> u64 {
        self.scalars.recoveries
    }

    /// Returns the timestamp that the leader assigned to the last applied command. Never decreases.
    #[must_use]
    pub const fn cluster_time(&self) -> UnixMillis {
        UnixMillis(self.scalars.cluster_time)
    }

    /// Returns the cluster version that all members support.
    #[must_use]
    pub const fn cluster_version(&self) -> u32 {
        self.scalars.cluster_version
    }

    /// Returns the CA for servers and agents, or `None` if the CA is defined only by their configuration files.
    #[must_use]
    pub fn cluster_ca(&self) -> Option<&v1::ClusterCa> {
        self.cluster_ca.as_deref()
    }

    /// Returns the state of the migration from Consul, or `None` if no migration was started.
    #[must_use]
    pub fn migration(&self) -> Option<&v1::Migration> {
        self.migration.as_deref()
    }

    /// Returns the current phase of the migration from Consul.
    #[must_use]
    pub fn migration_phase(&self) -> v1::MigrationPhase {
        self.migration()
            .map(v1::Migration::phase)
            .unwrap_or_default()
    }

    /// Returns the cluster's UUID, or an empty string before the first leader is elected.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        self.cluster_id.as_deref().unwrap_or_default()
    }

    /// Returns the term of the last applied `LeaderStart` command.
    #[must_use]
    pub const fn leader_term(&self) -> Term {
        Term(self.scalars.leader_term)
    }

    /// Returns a hash of the replicated state. Equal states have equal hashes, regardless of how they were reached.
    #[must_use]
    pub fn hash(&self) -> u64 {
        let mut fold = WordHasher::new();
        let s = &self.scalars;
        let t = &s.tables;
        for word in [
            s.index,
            s.base,
            s.restore_epoch,
            s.cluster_time,
            u64::from(s.cluster_version),
        ] {
            fold.word(word);
        }
        for word in [
            s.leader_term,
            s.floor,
            s.reaped,
            t.nodes,
            t.services,
            t.checks,
            t.kv,
            t.sessions,
            t.operator,
            t.coordinates,
        ] {
            fold.word(word);
        }
        // Skip the recovery count if it is zero, so that hashes remain compatible with older versions.
        if s.recoveries > 0 {
            fold.word(s.recoveries);
        }
        for sum in self.sums() {
            fold.word(sum);
        }
        fold.bytes(self.cluster_id().as_bytes());
        if let Some(autopilot) = &self.autopilot {
            fold.bytes(&prost::Message::encode_to_vec(&**autopilot));
        }
        // Skip an empty CA table, so that hashes remain compatible with older versions.
        if !self.mesh_ca.is_empty() {
            fold.word(self.mesh_ca.sum());
        }
        if !self.virtual_numbers.is_empty() {
            fold.word(self.virtual_numbers.sum());
        }
        if !self.former_virtual_numbers.is_empty() {
            fold.word(self.former_virtual_numbers.sum());
        }
        if !self.revoked_nodes.is_empty() {
            fold.word(self.revoked_nodes.sum());
        }
        if !self.leaf_holders.is_empty() {
            fold.word(self.leaf_holders.sum());
        }
        if !self.machines.is_empty() {
            fold.word(self.machines.sum());
        }
        if let Some(issuer) = &self.grant_issuer {
            fold.bytes(&prost::Message::encode_to_vec(&**issuer));
        }
        if !self.namespaces.is_empty() {
            fold.word(self.namespaces.sum());
        }
        if let Some(ca) = self.cluster_ca() {
            fold.bytes(&prost::Message::encode_to_vec(ca));
        }
        if let Some(migration) = self.migration() {
            fold.bytes(&prost::Message::encode_to_vec(migration));
        }
        self.acl.digest(&mut fold);
        self.peerings.digest(&mut fold);
        self.key_expiries.digest(&mut fold);
        self.history.keys.digest(&mut fold);
        self.history.config.digest(&mut fold);
        if let Some(staging) = &self.staging {
            staging.digest(&mut fold);
        }
        fold.finish()
    }

    fn sums(&self) -> [u64; 18] {
        [
            self.nodes.sum(),
            self.services.sum(),
            self.checks.sum(),
            self.kv.sum(),
            self.sessions.sum(),
            self.server_keys.sum(),
            self.key_tombstones.sum(),
            self.tree_tombstones.sum(),
            self.removed_nodes.sum(),
            self.removed_services.sum(),
            self.lock_delays.sum(),
            self.node_scopes.sum(),
            self.service_scopes.sum(),
            self.config.sum(),
            self.config_kinds.sum(),
            self.queries.sum(),
            self.coordinates.sum(),
            self.join_tokens.sum(),
        ]
    }

    /// Returns the deadlines of all sessions with a TTL, earliest first.
    pub fn session_deadlines(&self) -> impl Iterator<Item = SessionDeadline> + '_ {
        self.deadlines.iter().filter_map(|(deadline, id)| {
            let session = self.sessions.get(&**id)?;
            Some(SessionDeadline {
                deadline: UnixMillis(*deadline),
                id: session.id.clone(),
                renewal_epoch: session.renewal_epoch,
            })
        })
    }

    /// Returns the earliest session deadline. The leader proposes the session's expiry at `deadline`.
    #[must_use]
    pub fn next_session_deadline(&self) -> Option<SessionDeadline> {
        self.session_deadlines().next()
    }

    /// Returns the row counts. Runs in time proportional to the number of peerings.
    #[must_use]
    pub fn counts(&self) -> RowCounts {
        RowCounts {
            nodes: self.nodes.len(),
            services: self.instances_by_service.len(),
            instances: self.services.len(),
            checks: self.checks.len(),
            kv_entries: self.kv.len(),
            kv_ttls: self.key_expiries.len(),
            kv_versions: self.history.keys.len(),
            kv_history_bytes: self.history.keys.size_bytes(),
            config_versions: self.history.config.len(),
            config_history_bytes: self.history.config.size_bytes(),
            sessions: self.sessions.len(),
            config_entries: self.config.len(),
            prepared_queries: self.queries.len(),
            namespaces: self.namespaces.len(),
            coordinates: self.coordinates.len(),
            acl_tokens: self.acl.tokens.len(),
            acl_policies: self.acl.policies.len(),
            acl_roles: self.acl.roles.len(),
            acl_auth_methods: self.acl.auth_methods.len(),
            acl_binding_rules: self.acl.binding_rules.len(),
            peerings: self.peerings.records.len(),
            imported_instances: {
                let imports = self.peerings.imports.values();
                imports.map(|import| import.services.len()).sum()
            },
            tombstones: self.key_tombstones.len()
                + self.tree_tombstones.len()
                + self.removed_nodes.len()
                + self.removed_services.len(),
        }
    }

    /// Returns `true` if a `TombstoneReap` command could remove anything.
    #[must_use]
    pub fn has_tombstones(&self) -> bool {
        let mut imports = self.peerings.imports.values();
        self.counts().tombstones > 0
            || !self.lock_delays.is_empty()
            || imports.any(|import| import.has_tombstones())
    }

    /// Assigns a virtual IP offset to a service, and updates the reverse mapping.
    pub(crate) fn put_virtual_number(&mut self, service: FoldedName, number: u64) {
        if !service.is_empty() {
            self.virtual_services.insert(number, service.clone());
        }
        self.virtual_numbers.insert(service, number);
    }

    /// Returns the result index for a missing row that has no tombstone.
    pub(crate) fn missing_row_index(&self) -> u64 {
        self.scalars.reaped
    }

    /// Returns the node's checks followed by the instance's checks, each group sorted by ID. `node` and `service` must
    /// be case-folded.
    pub(crate) fn instance_checks(&self, node: &str, service: &str) -> Vec<Arc<v1::Check>> {
        let keys_from = |service: &str| {
            let from = NameTripleRef(node, service, "");
            let keys = self.checks_by_instance.range(from..);
            keys.take_while(|key| *key.0 == *node).peekable()
        };
        let check = |key: &NameTriple| self.checks.get(&NamePairRef(&key.0, &key.2)).cloned();
        let mut keys = keys_from("");
        let of_node = std::iter::from_fn(|| keys.next_if(|key| key.1.is_empty()));
        let mut checks: Vec<_> = of_node.filter_map(check).collect();
        // Seek again only if other instances' checks sort between the node's checks and this instance's checks.
        if keys.peek().is_some_and(|key| *key.1 < *service) {
            keys = keys_from(service);
        }
        checks.extend(keys.take_while(|key| *key.1 == *service).filter_map(check));
        checks
    }
}

impl std::fmt::Debug for CatalogState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State")
            .field("index", &self.scalars.index)
            .field("base", &self.scalars.base)
            .field("counts", &self.counts())
            .finish_non_exhaustive()
    }
}
