//! The replicated state: tables, their secondary indexes, and the indexes of every scope.
//!
//! Owns: the tables, and simple accessors. Cloning is O(1): a clone is a snapshot.
//! Never: changes by itself; [`crate::apply`] does that, through [`crate::rows`].

mod acl;
mod join_token;
mod peering;
mod revocation;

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
pub(crate) use peering::PeeringTables;
pub(crate) use revocation::RevocationTable;

/// A service instance with everything that health queries return, prepared in advance.
#[derive(Clone, Debug)]
pub(crate) struct InstanceRow {
    pub(crate) node: Arc<v1::Node>,
    pub(crate) service: Arc<v1::Service>,
    /// The node's checks, then the instance's own, each sorted by id.
    pub(crate) checks: Vec<Arc<v1::Check>>,
    /// Folded name of the service that the instance offers to the mesh.
    pub(crate) offers: Option<FoldedName>,
}

/// By identity, because every change of an instance replaces its row.
impl PartialEq for InstanceRow {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

/// The instances of one service, by (node, service id).
pub(crate) type InstanceGroup = OrdMap<NamePair, Arc<InstanceRow>>;

/// Key of the only row in [`CatalogState::mesh_ca`].
pub(crate) const MESH_CA_KEY: &str = "ca";

/// Index of the last change of each table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TableIndexes {
    pub(crate) nodes: u64,
    pub(crate) services: u64,
    pub(crate) checks: u64,
    pub(crate) kv: u64,
    pub(crate) sessions: u64,
    pub(crate) operator: u64,
    /// Not in a snapshot: it is the highest index in [`CatalogState::config_kinds`].
    pub(crate) config_entries: u64,
    pub(crate) coordinates: u64,
}

impl TableIndexes {
    /// All tables changed at this index.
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

/// Numbers about the state as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateScalars {
    /// Catalog index of the last applied command.
    pub(crate) index: u64,
    /// Added to a log index to get the catalog index (ADR 7).
    pub(crate) base: u64,
    pub(crate) restore_epoch: u64,
    /// Number of forced recoveries (`weft recover`).
    pub(crate) recoveries: u64,
    pub(crate) cluster_time: u64,
    pub(crate) cluster_version: u32,
    /// Term of the last leader whose start was applied.
    pub(crate) leader_term: u64,
    /// Lowest index of any response; raised by a restore.
    pub(crate) floor: u64,
    /// Tombstones up to this index were removed. Queries about missing rows return at least this index.
    pub(crate) reaped: u64,
    pub(crate) tables: TableIndexes,
}

/// An immutable snapshot of the replicated state. Cloning is O(1).
#[derive(Clone, Default)]
pub struct CatalogState {
    pub(crate) scalars: StateScalars,
    /// Set by the first leader's first entry, and never changed.
    pub(crate) cluster_id: Option<Arc<str>>,
    // Rows.
    pub(crate) nodes: HashedTable<FoldedName, Arc<v1::Node>>,
    pub(crate) services: HashedTable<NamePair, Arc<v1::Service>>,
    pub(crate) checks: HashedTable<NamePair, Arc<v1::Check>>,
    pub(crate) kv: HashedTable<Bytes, Arc<v1::KvEntry>>,
    pub(crate) sessions: HashedTable<FoldedName, Arc<v1::Session>>,
    pub(crate) server_keys: HashedTable<FoldedName, Arc<v1::ServerKey>>,
    pub(crate) autopilot: Option<Arc<v1::AutopilotConfig>>,
    /// A user's restore only adds it if there is none.
    pub(crate) cluster_ca: Option<Arc<v1::ClusterCa>>,
    /// A user's restore only adds it if there is none.
    pub(crate) migration: Option<Arc<v1::Migration>>,
    /// By kind and folded name.
    pub(crate) config: HashedTable<NamePair, Arc<ParsedConfigEntry>>,
    /// By folded id.
    pub(crate) queries: HashedTable<FoldedName, Arc<v1::PreparedQuery>>,
    /// By folded node name.
    pub(crate) coordinates: HashedTable<FoldedName, Arc<v1::Coordinate>>,
    /// By id. A user's restore keeps them, because tokens in an archive may have been used since.
    pub(crate) join_tokens: JoinTokenTable,
    /// By node name.
    pub(crate) machines: HashedTable<FoldedName, Arc<v1::MachineRecord>>,
    pub(crate) grant_issuer: Option<Arc<v1::GrantIssuer>>,
    pub(crate) revoked_nodes: RevocationTable,
    /// By node name.
    pub(crate) leaf_holders: HashedTable<FoldedName, Arc<v1::LeafHolder>>,
    /// Without `default`.
    pub(crate) namespaces: HashedTable<FoldedName, Arc<v1::Namespace>>,
    /// At most one row, with the key [`MESH_CA_KEY`]. A user's restore only adds it if there is none.
    pub(crate) mesh_ca: HashedTable<FoldedName, Arc<v1::MeshCa>>,
    /// Behind one pointer, so that clusters without access control pay for one when the state is cloned.
    pub(crate) acl: Arc<AclTables>,
    /// Behind one pointer, too.
    pub(crate) peerings: Arc<PeeringTables>,
    // Indexes of removed rows and scopes, and times.
    pub(crate) key_tombstones: HashedTable<Bytes, u64>,
    pub(crate) tree_tombstones: HashedTable<Bytes, u64>,
    pub(crate) removed_nodes: HashedTable<FoldedName, u64>,
    pub(crate) removed_services: HashedTable<FoldedName, u64>,
    pub(crate) lock_delays: HashedTable<Bytes, u64>,
    pub(crate) node_scopes: HashedTable<FoldedName, u64>,
    pub(crate) service_scopes: HashedTable<FoldedName, u64>,
    /// Index of the last change of each kind of config entry, including deletions.
    pub(crate) config_kinds: HashedTable<FoldedName, u64>,
    /// Number of each service's virtual address. The empty name has the number that was assigned last.
    pub(crate) virtual_numbers: HashedTable<FoldedName, u64>,
    /// The numbers that services without instances get back, with the order of their release.
    pub(crate) former_virtual_numbers: HashedTable<FoldedName, u64>,
    pub(crate) staging: Option<StagedRestore>,
    // Derived from the rows: never in a snapshot or in the hash.
    pub(crate) node_ids: OrdMap<FoldedName, FoldedName>,
    pub(crate) node_addresses: OrdSet<(IpAddr, FoldedName)>,
    pub(crate) service_addresses: OrdSet<(IpAddr, FoldedName, FoldedName)>,
    pub(crate) instances_by_service: OrdMap<FoldedName, InstanceGroup>,
    /// The instances that offer a service to the mesh, by the name of that service.
    pub(crate) instances_by_mesh_service: OrdMap<FoldedName, InstanceGroup>,
    /// The service that has a virtual address, by the address's number.
    pub(crate) virtual_services: OrdMap<u64, FoldedName>,
    /// (kind of gateway, service or `*`, gateway) for each service in a gateway's config entry.
    pub(crate) gateway_links: OrdSet<NameTriple>,
    /// (host, service) for each host outside the mesh that a service stands for.
    pub(crate) destination_hosts: OrdSet<NamePair>,
    /// Index of the last change of how a service is reached through the mesh, by (`connect` or kind of gateway,
    /// service). It is in snapshots, but not in the hash: after restoring an older snapshot without these indexes,
    /// replicas have different ones, all of them high enough.
    pub(crate) mesh_scopes: OrdMap<NamePair, u64>,
    pub(crate) checks_by_instance: OrdSet<NameTriple>,
    pub(crate) checks_by_status: OrdSet<NameTriple>,
    pub(crate) sessions_by_node: OrdSet<NamePair>,
    pub(crate) sessions_by_check: OrdSet<NameTriple>,
    pub(crate) keys_by_session: OrdSet<(FoldedName, Bytes)>,
    pub(crate) deadlines: OrdSet<(u64, FoldedName)>,
    /// Size of all config entries together, in bytes of canonical JSON.
    pub(crate) config_bytes: u64,
    /// (service, kind, folded name) for each service that a config entry refers to.
    pub(crate) config_references: OrdSet<NameTriple>,
    /// Query id by folded name, for queries with a name and for templates. The template for all names has the empty
    /// name.
    pub(crate) query_names: OrdMap<FoldedName, FoldedName>,
    /// (session, query).
    pub(crate) queries_by_session: OrdSet<NamePair>,
    /// This is a view, and not the full state.
    pub(crate) is_view: bool,
    /// This is what is imported from a peer. Its services have no virtual addresses, because these belong to the peer.
    pub(crate) is_import: bool,
    /// Indexes received with a view; empty in the full state.
    pub(crate) view_indexes: Arc<[IndexRow]>,
}

/// Number of rows, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowCounts {
    pub nodes: usize,
    /// Number of distinct service names.
    pub services: usize,
    /// Number of service instances.
    pub instances: usize,
    pub checks: usize,
    pub kv_entries: usize,
    pub sessions: usize,
    /// Config entries of all kinds.
    pub config_entries: usize,
    pub prepared_queries: usize,
    /// Without `default`.
    pub namespaces: usize,
    pub coordinates: usize,
    pub acl_tokens: usize,
    pub acl_policies: usize,
    pub acl_roles: usize,
    pub acl_auth_methods: usize,
    pub acl_binding_rules: usize,
    /// Peered clusters.
    pub peerings: usize,
    /// Service instances imported from all peers.
    pub imported_instances: usize,
    /// Tombstones of keys and prefixes, and deletion indexes of nodes and services, that were not removed yet.
    pub tombstones: usize,
}

/// When a session with a TTL expires unless it is renewed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionDeadline {
    /// Cluster time: the last renewal plus twice the TTL.
    pub deadline: UnixMillis,
    /// Id of the session.
    pub id: String,
    /// The epoch that a `SessionExpire` command must contain.
    pub renewal_epoch: u64,
}

impl CatalogState {
    /// Catalog index of the last applied command. Never 0 once a command was applied.
    #[must_use]
    pub const fn index(&self) -> CatalogIndex {
        CatalogIndex(self.scalars.index)
    }

    /// Number that is added to a log index to get the catalog index.
    #[must_use]
    pub const fn base(&self) -> u64 {
        self.scalars.base
    }

    /// Id of the user's restore in progress, and the number of bytes staged so far.
    #[must_use]
    pub fn staged_restore(&self) -> Option<(&str, u64)> {
        let staging = self.staging.as_ref()?;
        Some((&staging.id, staging.received))
    }

    /// Raised by every restore and recovery. Resume tokens of another epoch are invalid, and need a full reset.
    #[must_use]
    pub const fn restore_epoch(&self) -> u64 {
        self.scalars.restore_epoch
    }

    /// Number of forced recoveries. A log with fewer recoveries belongs to an abandoned history.
    #[must_use]
    pub const fn recoveries(&self) -> u64 {
        self.scalars.recoveries
    }

    /// Time of the last applied command, as set by the leader. Never decreases.
    #[must_use]
    pub const fn cluster_time(&self) -> UnixMillis {
        UnixMillis(self.scalars.cluster_time)
    }

    /// The cluster version that all members support.
    #[must_use]
    pub const fn cluster_version(&self) -> u32 {
        self.scalars.cluster_version
    }

    /// The CA of servers and agents; `None`: their configuration files alone determine it.
    #[must_use]
    pub fn cluster_ca(&self) -> Option<&v1::ClusterCa> {
        self.cluster_ca.as_deref()
    }

    /// The migration from Consul; `None`: there has been none.
    #[must_use]
    pub fn migration(&self) -> Option<&v1::Migration> {
        self.migration.as_deref()
    }

    /// How far the migration from Consul is.
    #[must_use]
    pub fn migration_phase(&self) -> v1::MigrationPhase {
        self.migration()
            .map(v1::Migration::phase)
            .unwrap_or_default()
    }

    /// Id of the cluster (UUID text); empty before the first leader.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        self.cluster_id.as_deref().unwrap_or_default()
    }

    /// Term of the last leader whose start was applied.
    #[must_use]
    pub const fn leader_term(&self) -> Term {
        Term(self.scalars.leader_term)
    }

    /// Hash of the replicated state. Equal states have equal hashes, independent of their history.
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
        // Only included if there were any, so that older states keep their hash.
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
        // Only included if there is a CA, so that clusters without one have the same hash as in older versions.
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

    /// All sessions with a TTL, earliest deadline first.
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

    /// The session that expires next. The leader proposes its expiry at `deadline`.
    #[must_use]
    pub fn next_session_deadline(&self) -> Option<SessionDeadline> {
        self.session_deadlines().next()
    }

    /// Row counts, in a time that depends only on the number of peerings.
    #[must_use]
    pub fn counts(&self) -> RowCounts {
        RowCounts {
            nodes: self.nodes.len(),
            services: self.instances_by_service.len(),
            instances: self.services.len(),
            checks: self.checks.len(),
            kv_entries: self.kv.len(),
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

    /// Whether a `TombstoneReap` command could remove anything.
    #[must_use]
    pub fn has_tombstones(&self) -> bool {
        let mut imports = self.peerings.imports.values();
        self.counts().tombstones > 0
            || !self.lock_delays.is_empty()
            || imports.any(|import| import.has_tombstones())
    }

    /// Assigns a virtual address to a service, and records its owner.
    pub(crate) fn put_virtual_number(&mut self, service: FoldedName, number: u64) {
        if !service.is_empty() {
            self.virtual_services.insert(number, service.clone());
        }
        self.virtual_numbers.insert(service, number);
    }

    /// Index of queries about missing rows without a recorded deletion.
    pub(crate) fn missing_row_index(&self) -> u64 {
        self.scalars.reaped
    }

    /// The node's own checks, then those of the instance, each sorted by id. Both names are folded.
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
        // A second search is needed only if the checks of other instances lie in between.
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
