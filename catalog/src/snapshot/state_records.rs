//! Converts a state to snapshot records.
//!
//! Records are emitted table by table, with each table's rows sorted by key. The parent module serializes the records
//! to bytes.

use std::sync::Arc;

use bytes::Bytes;
use weft_proto::v1;

use super::record_ref::RecordRef;
use crate::digest::HashedTable;
use crate::keys::FoldedName;
use crate::record::{
    HASH_FORM, ImportedRecord, IndexRow, IndexTable, KeyTtlRecord, RecordMessage, SnapshotEnd,
    SnapshotRecord, StateMetadata,
};
use crate::state::CatalogState;

impl CatalogState {
    /// Returns all snapshot records in a deterministic order, so equal states produce identical records.
    pub fn records(&self) -> impl Iterator<Item = SnapshotRecord> + '_ {
        self.record_refs().map(RecordRef::into_record)
    }

    /// Like [`Self::records`], but borrows the rows of the large tables instead of cloning them.
    pub(super) fn record_refs(&self) -> impl Iterator<Item = RecordRef<'_>> {
        let services = self.services.iter();
        let sessions = self.sessions.values();
        let sessions = sessions.map(|row| SnapshotRecord::Session(v1::Session::clone(row)));
        let body = std::iter::once(RecordRef::owned(SnapshotRecord::Meta(self.meta())))
            .chain(self.nodes.values().map(|row| RecordRef::Node(row)))
            .chain(self.checks.values().map(|row| RecordRef::Check(row)))
            .chain(services.map(|(key, row)| RecordRef::Service(&key.0, row)))
            .chain(sessions.map(RecordRef::owned))
            .chain(self.kv.values().map(|row| RecordRef::Kv(row)))
            .chain(self.other_records().map(RecordRef::owned));
        let mut count = 0_u64;
        let with_end = body.map(Some).chain(std::iter::once(None));
        with_end.map(move |record| match record {
            Some(record) => {
                count += 1;
                record
            }
            None => RecordRef::owned(SnapshotRecord::End(SnapshotEnd {
                records: count,
                hash: self.hash(),
                hash_form: HASH_FORM,
            })),
        })
    }

    /// Returns the records that are written after the KV entries and before the `End` record.
    fn other_records(&self) -> impl Iterator<Item = SnapshotRecord> + '_ {
        self.server_keys
            .values()
            .map(|row| SnapshotRecord::ServerKey(v1::ServerKey::clone(row)))
            .chain(
                self.autopilot
                    .iter()
                    .map(|row| SnapshotRecord::Autopilot(**row)),
            )
            .chain(
                self.config
                    .values()
                    .map(|entry| SnapshotRecord::ConfigEntry(entry.row())),
            )
            .chain(
                self.queries
                    .values()
                    .map(|row| SnapshotRecord::PreparedQuery(v1::PreparedQuery::clone(row))),
            )
            .chain(
                self.coordinates
                    .values()
                    .map(|row| SnapshotRecord::Coordinate(v1::Coordinate::clone(row))),
            )
            .chain(
                self.join_tokens
                    .values()
                    .map(|row| SnapshotRecord::JoinToken(v1::JoinToken::clone(row))),
            )
            .chain(self.cluster_ca().cloned().map(SnapshotRecord::ClusterCa))
            .chain(self.migration().cloned().map(SnapshotRecord::Migration))
            .chain(
                self.machines
                    .values()
                    .map(|row| SnapshotRecord::Machine(v1::MachineRecord::clone(row))),
            )
            .chain(
                self.grant_issuer
                    .as_deref()
                    .cloned()
                    .map(SnapshotRecord::GrantIssuer),
            )
            .chain(
                self.revoked_nodes
                    .values()
                    .map(|row| SnapshotRecord::RevokedNode(v1::RevokedNode::clone(row))),
            )
            .chain(
                self.leaf_holders
                    .values()
                    .map(|row| SnapshotRecord::LeafHolder(v1::LeafHolder::clone(row))),
            )
            .chain(
                self.has_version_7_records()
                    .then_some(SnapshotRecord::RequiredVersion(v1::ClusterVersion {
                        version: crate::revocation::CREDENTIALS_MIN_VERSION,
                    })),
            )
            .chain(
                self.mesh_ca
                    .values()
                    .map(|row| SnapshotRecord::MeshCa(v1::MeshCa::clone(row))),
            )
            .chain(
                self.namespaces
                    .values()
                    .map(|row| SnapshotRecord::Namespace(v1::Namespace::clone(row))),
            )
            .chain(self.ttl_and_history_records())
            .chain(self.acl_records())
            .chain(self.peering_records())
            .chain(self.index_records())
            .chain(self.staging_records())
    }

    /// Returns `true` if the snapshot may contain fields added in cluster version 7: the cluster runs at least that
    /// version, and an affected table is non-empty.
    #[must_use]
    pub fn has_version_7_records(&self) -> bool {
        self.cluster_version() >= crate::revocation::CREDENTIALS_MIN_VERSION
            && !(self.join_tokens.is_empty()
                && self.machines.is_empty()
                && self.revoked_nodes.is_empty()
                && self.leaf_holders.is_empty()
                && self.key_expiries.is_empty()
                && self.history.keys.is_empty()
                && self.history.config.is_empty()
                && self.key_history_policies().next().is_none()
                && self.queries.values().all(|query| query.merge.is_none())
                && !self
                    .acl
                    .policies
                    .values()
                    .any(|policy| crate::acl::has_glob_rules(&policy.parsed))
                && self.namespaces.values().all(|row| row.hosts.is_empty()))
    }

    fn meta(&self) -> StateMetadata {
        let s = &self.scalars;
        let t = &s.tables;
        StateMetadata {
            index: s.index,
            base: s.base,
            restore_epoch: s.restore_epoch,
            recoveries: s.recoveries,
            ttl_paused_millis: self.key_expiries.paused_millis(),
            cluster_time: s.cluster_time,
            cluster_version: s.cluster_version,
            leader_term: s.leader_term,
            floor: s.floor,
            reaped: s.reaped,
            tables: vec![
                t.nodes,
                t.services,
                t.checks,
                t.kv,
                t.sessions,
                t.operator,
                t.coordinates,
            ],
            cluster_id: self.cluster_id().to_owned(),
        }
    }

    fn ttl_and_history_records(&self) -> impl Iterator<Item = SnapshotRecord> + '_ {
        let ttls = self.key_expiries.stored().map(|(key, expiry)| {
            SnapshotRecord::KeyTtl(KeyTtlRecord {
                key: key.clone(),
                expiry: *expiry,
            })
        });
        let copy = |row: &Arc<v1::RecordVersion>| v1::RecordVersion::clone(row);
        ttls.chain(
            self.history
                .keys
                .iter()
                .map(copy)
                .map(SnapshotRecord::KeyVersion),
        )
        .chain(
            self.history
                .config
                .iter()
                .map(copy)
                .map(SnapshotRecord::ConfigVersion),
        )
    }

    /// Returns the ACL records. Yields no records if ACLs were never used, because servers without ACL support do not
    /// recognize these record types.
    fn acl_records(&self) -> impl Iterator<Item = SnapshotRecord> + '_ {
        let acl = &*self.acl;
        let tokens = acl.tokens.values();
        let policies = acl.policies.values();
        let roles = acl.roles.values();
        let auth_methods = acl.auth_methods.values();
        let binding_rules = acl.binding_rules.values();
        tokens
            .map(|row| SnapshotRecord::AclToken(v1::AclToken::clone(row)))
            .chain(policies.map(|row| SnapshotRecord::AclPolicy(v1::AclPolicy::clone(row))))
            .chain(roles.map(|row| SnapshotRecord::AclRole(v1::AclRole::clone(row))))
            .chain(
                auth_methods
                    .map(|row| SnapshotRecord::AclAuthMethod(v1::AclAuthMethod::clone(row))),
            )
            .chain(
                binding_rules
                    .map(|row| SnapshotRecord::AclBindingRule(v1::AclBindingRule::clone(row))),
            )
            .chain((!acl.is_unused()).then(|| SnapshotRecord::AclIndexes(acl.indexes.clone())))
    }

    /// Returns the records of peerings and their imports. The iterator is boxed because it is recursive: each import is
    /// a nested state.
    fn peering_records(&self) -> Box<dyn Iterator<Item = SnapshotRecord> + '_> {
        let records = self.peerings.records.values();
        let records = records.map(|row| SnapshotRecord::Peering(v1::Peering::clone(row)));
        let imports = self.peerings.imports.iter().flat_map(|(peer, import)| {
            import.records().map(move |record| {
                let record = RecordMessage {
                    record: Some(record),
                };
                SnapshotRecord::Import(ImportedRecord {
                    peer: peer.to_string(),
                    record: Some(Box::new(record)),
                })
            })
        });
        let index = self.peerings.index;
        let index = (index > 0).then(|| index_row(IndexTable::Peerings, Bytes::new(), index));
        Box::new(records.chain(imports).chain(index))
    }

    fn index_records(&self) -> impl Iterator<Item = SnapshotRecord> + '_ {
        by_key(IndexTable::KeyTombstone, &self.key_tombstones)
            .chain(by_key(IndexTable::TreeTombstone, &self.tree_tombstones))
            .chain(by_name(IndexTable::RemovedNode, &self.removed_nodes))
            .chain(by_name(IndexTable::RemovedService, &self.removed_services))
            .chain(by_key(IndexTable::LockDelay, &self.lock_delays))
            .chain(by_name(IndexTable::NodeScope, &self.node_scopes))
            .chain(by_name(IndexTable::ServiceScope, &self.service_scopes))
            .chain(by_name(IndexTable::ConfigKind, &self.config_kinds))
            .chain(by_name(IndexTable::VirtualNumber, &self.virtual_numbers))
            .chain(by_name(
                IndexTable::FormerVirtualNumber,
                &self.former_virtual_numbers,
            ))
            .chain(self.mesh_scopes.iter().map(|(key, index)| {
                let key = format!("{}\0{}", key.0, key.1);
                index_row(IndexTable::MeshScope, key.into(), *index)
            }))
    }

    fn staging_records(&self) -> impl Iterator<Item = SnapshotRecord> + '_ {
        self.staging.iter().flat_map(|staging| {
            let begin = v1::RestoreBegin {
                restore_id: staging.id.clone(),
                size_bytes: staging.size_bytes,
                sha256: staging.sha256.clone(),
            };
            let chunks = staging.chunks.iter().scan(0_u64, |offset, data| {
                let chunk = v1::RestoreChunk {
                    restore_id: staging.id.clone(),
                    offset: *offset,
                    data: data.clone(),
                };
                *offset += data.len() as u64;
                Some(SnapshotRecord::RestoreChunk(chunk))
            });
            std::iter::once(SnapshotRecord::RestoreBegin(begin)).chain(chunks)
        })
    }
}

fn index_row(table: IndexTable, key: Bytes, index: u64) -> SnapshotRecord {
    SnapshotRecord::Index(IndexRow {
        table: table.into(),
        key,
        index,
    })
}

fn by_key(
    table: IndexTable,
    rows: &HashedTable<Bytes, u64>,
) -> impl Iterator<Item = SnapshotRecord> + '_ {
    rows.iter()
        .map(move |(key, index)| index_row(table, key.clone(), *index))
}

fn by_name(
    table: IndexTable,
    rows: &HashedTable<FoldedName, u64>,
) -> impl Iterator<Item = SnapshotRecord> + '_ {
    rows.iter()
        .map(move |(key, index)| index_row(table, Bytes::copy_from_slice(key.as_bytes()), *index))
}
