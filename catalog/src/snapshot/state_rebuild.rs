//! Rebuilds a state from the records of a snapshot.
//!
//! Verifies that the records are complete and reproduce the state that was written. Rows are inserted through the same
//! functions that commands use, which also rebuilds the secondary indexes.

use std::sync::Arc;

use super::SnapshotError;
use crate::cluster_version::CLUSTER_VERSION_MAX;
use crate::config_entry::ParsedConfigEntry;
use crate::keys::{self, FoldedName, NamePair};
use crate::record::{
    HASH_FORM, ImportedRecord, IndexRow, IndexTable, RestoreError, SnapshotEnd, SnapshotRecord,
    StateMetadata,
};
use crate::rows::StateChange;
use crate::staged_restore::StagedRestore;
use crate::state::key_journal::KeyJournal;
use crate::state::{CatalogState, StateScalars, TableIndexes};
use crate::topics::TouchedTopics;

/// Rebuilds a state, including its secondary indexes.
///
/// Propagates errors from `records`, and returns [`RestoreError`] if the records do not form a valid state.
pub(crate) fn rebuild(
    records: impl Iterator<Item = Result<SnapshotRecord, SnapshotError>>,
) -> Result<CatalogState, SnapshotError> {
    let mut rebuild = StateRebuilder::default();
    for record in records {
        if let Some(end) = rebuild.take(record?)? {
            return Ok(rebuild.finish(&end)?);
        }
        rebuild.count += 1;
    }
    Err(RestoreError::NoEnd {
        record: rebuild.count,
    }
    .into())
}

#[derive(Default)]
struct StateRebuilder {
    state: CatalogState,
    meta: Option<StateScalars>,
    ttl_paused_millis: u64,
    count: u64,
    touched: TouchedTopics,
    scopes: Vec<(IndexTable, FoldedName, u64)>,
    /// Rebuilder for the peer import currently being read. Cleared at the import's `End` record.
    import: Option<Box<StateRebuilder>>,
}

impl StateRebuilder {
    fn take(&mut self, record: SnapshotRecord) -> Result<Option<SnapshotEnd>, RestoreError> {
        if let SnapshotRecord::Meta(meta) = record {
            return self.meta(&meta).map(|()| None);
        }
        let meta = self.meta.ok_or(RestoreError::NoMeta)?;
        let record_number = self.count;
        let invalid_record = |what| RestoreError::Record {
            record: record_number,
            what,
        };
        let mut change = StateChange {
            state: &mut self.state,
            touched: &mut self.touched,
            rows: None,
            index: meta.index,
            stale_nodes: None,
            is_rebuild: true,
            author: None,
        };
        match record {
            SnapshotRecord::Meta(_) => {}
            SnapshotRecord::Node(node) => change.put_node(node),
            SnapshotRecord::Check(check) => change.put_check(&keys::name(&check.node), check),
            SnapshotRecord::Service(row) => {
                let service = row
                    .service
                    .ok_or_else(|| invalid_record("an instance without its service"))?;
                change.put_service(&keys::name(&row.node), service);
            }
            SnapshotRecord::Session(session) => change.put_session(session, true),
            SnapshotRecord::Kv(entry) => change.put_kv(entry),
            SnapshotRecord::KeyTtl(row) => {
                // The leader would try forever to expire a key that does not exist.
                let (key, _) = (self.state.kv.get_key_value(&row.key[..]))
                    .ok_or_else(|| invalid_record("a TTL without its key"))?;
                Arc::make_mut(&mut self.state.key_expiries).insert_stored(key.clone(), row.expiry);
            }
            SnapshotRecord::KeyVersion(row) => {
                Arc::make_mut(&mut self.state.history).keys.insert(row)
            }
            SnapshotRecord::ConfigVersion(row) => {
                Arc::make_mut(&mut self.state.history).config.insert(row)
            }
            SnapshotRecord::ServerKey(key) => {
                self.state
                    .server_keys
                    .insert(keys::name(&key.raft_id), Arc::new(key));
            }
            SnapshotRecord::Autopilot(autopilot) => {
                self.state.autopilot = Some(Arc::new(autopilot))
            }
            SnapshotRecord::ConfigEntry(row) => {
                let entry = ParsedConfigEntry::from_row(&row)
                    .map_err(|_| invalid_record("a config entry that this version cannot read"))?;
                change.put_config(entry);
            }
            SnapshotRecord::PreparedQuery(query) => change.put_query(query),
            SnapshotRecord::Coordinate(row) => {
                change.put_coordinate(&keys::name(&row.node.clone()), row)
            }
            SnapshotRecord::JoinToken(row) => self.state.join_tokens.insert(row),
            SnapshotRecord::Machine(row) => self.state.put_machine(row),
            SnapshotRecord::GrantIssuer(row) => self.state.grant_issuer = Some(Arc::new(row)),
            SnapshotRecord::RevokedNode(row) => self.state.revoked_nodes.insert(row),
            SnapshotRecord::LeafHolder(row) => {
                self.state
                    .leaf_holders
                    .insert(keys::name(&row.node), Arc::new(row));
            }
            SnapshotRecord::RequiredVersion(required) => {
                if required.version > CLUSTER_VERSION_MAX {
                    return Err(invalid_record(
                        "data of a later version: install a newer weft",
                    ));
                }
            }
            SnapshotRecord::Namespace(row) => {
                self.state
                    .namespaces
                    .insert(keys::name(&row.name), Arc::new(row));
            }
            SnapshotRecord::Migration(row) => change.state.migration = Some(Arc::new(row)),
            SnapshotRecord::ClusterCa(row) => change.state.cluster_ca = Some(Arc::new(row)),
            SnapshotRecord::MeshCa(row) => change.put_mesh_ca(row),
            SnapshotRecord::AclToken(row) => change.put_acl_token(row),
            SnapshotRecord::AclPolicy(row) => change.put_acl_policy(row),
            SnapshotRecord::AclRole(row) => change.put_acl_role(row),
            SnapshotRecord::AclAuthMethod(row) => change.put_acl_auth_method(row),
            SnapshotRecord::AclBindingRule(row) => change.put_acl_binding_rule(row),
            // Overwrite the indexes that were set as a side effect of inserting the ACL rows.
            SnapshotRecord::AclIndexes(indexes) => {
                Arc::make_mut(&mut self.state.acl).indexes = indexes;
            }
            SnapshotRecord::Peering(row) => change.put_peering(row),
            SnapshotRecord::Import(row) => self.import(row)?,
            SnapshotRecord::Index(row) => self.index(&row)?,
            SnapshotRecord::RestoreBegin(begin) => {
                self.state.staging = Some(StagedRestore::new(
                    &begin.restore_id,
                    begin.size_bytes,
                    &begin.sha256,
                ));
            }
            SnapshotRecord::RestoreChunk(chunk) => {
                let staging = self.state.staging.as_mut();
                staging
                    .ok_or_else(|| invalid_record("bytes of a restore that is not under way"))?
                    .push(&chunk.data);
            }
            SnapshotRecord::End(end) => return Ok(Some(end)),
        }
        Ok(None)
    }

    fn invalid_record(&self, what: &'static str) -> RestoreError {
        RestoreError::Record {
            record: self.count,
            what,
        }
    }

    fn meta(&mut self, meta: &StateMetadata) -> Result<(), RestoreError> {
        let [
            nodes,
            services,
            checks,
            kv,
            sessions,
            operator,
            ref later @ ..,
        ] = meta.tables[..]
        else {
            return Err(self.invalid_record("not one index for each table"));
        };
        let coordinates = match later {
            [] => 0,
            [coordinates] => *coordinates,
            _ => return Err(self.invalid_record("not one index for each table")),
        };
        // Mark everything as touched, so that inserting rows does not accumulate individual topics.
        self.touched.touch_everything();
        self.state.cluster_id =
            (!meta.cluster_id.is_empty()).then(|| meta.cluster_id.as_str().into());
        self.state.key_journal = KeyJournal::starting_after(meta.index);
        self.ttl_paused_millis = meta.ttl_paused_millis;
        self.meta = Some(StateScalars {
            index: meta.index,
            base: meta.base,
            restore_epoch: meta.restore_epoch,
            recoveries: meta.recoveries,
            cluster_time: meta.cluster_time,
            cluster_version: meta.cluster_version,
            leader_term: meta.leader_term,
            floor: meta.floor,
            reaped: meta.reaped,
            tables: TableIndexes {
                nodes,
                services,
                checks,
                kv,
                sessions,
                operator,
                config_entries: 0,
                coordinates,
            },
        });
        Ok(())
    }

    /// Processes the next record of a peer's imported data.
    fn import(&mut self, row: ImportedRecord) -> Result<(), RestoreError> {
        let record = row.record.and_then(|record| record.record);
        let record = record.ok_or_else(|| self.invalid_record("an empty record of a peer"))?;
        let mut import = self.import.take().unwrap_or_else(|| {
            Box::new(Self {
                state: CatalogState::empty_import(0),
                ..Self::default()
            })
        });
        let Some(end) = import.take(record)? else {
            import.count += 1;
            self.import = Some(import);
            return Ok(());
        };
        let state = import.finish(&end)?;
        let peerings = Arc::make_mut(&mut self.state.peerings);
        peerings
            .imports
            .insert(keys::name(&row.peer), Arc::new(state));
        Ok(())
    }

    fn index(&mut self, row: &IndexRow) -> Result<(), RestoreError> {
        let key = row.key.clone();
        let name = || std::str::from_utf8(&row.key).map(FoldedName::from);
        let not_text = RestoreError::Record {
            record: self.count,
            what: "a name that is not text",
        };
        match row.table() {
            IndexTable::Unspecified => {
                return Err(self.invalid_record("an index of an unknown table"));
            }
            IndexTable::KeyTombstone => drop(self.state.key_tombstones.insert(key, row.index)),
            IndexTable::TreeTombstone => drop(self.state.tree_tombstones.insert(key, row.index)),
            IndexTable::LockDelay => drop(self.state.lock_delays.insert(key, row.index)),
            table @ (IndexTable::RemovedNode
            | IndexTable::RemovedService
            | IndexTable::NodeScope
            | IndexTable::ServiceScope
            | IndexTable::ConfigKind
            | IndexTable::VirtualNumber
            | IndexTable::FormerVirtualNumber
            | IndexTable::Peerings
            | IndexTable::MeshScope) => {
                self.scopes
                    .push((table, name().map_err(|_| not_text)?, row.index));
            }
        }
        Ok(())
    }

    fn finish(mut self, end: &SnapshotEnd) -> Result<CatalogState, RestoreError> {
        if end.records != self.count {
            return Err(RestoreError::Count {
                found: self.count,
                expected: end.records,
            });
        }
        let state = &mut self.state;
        state.scalars = self.meta.ok_or(RestoreError::NoMeta)?;
        Arc::make_mut(&mut state.key_expiries).pause(self.ttl_paused_millis);
        for table in [
            &mut state.node_scopes,
            &mut state.service_scopes,
            &mut state.removed_nodes,
            &mut state.removed_services,
            &mut state.config_kinds,
            &mut state.former_virtual_numbers,
        ] {
            table.clear();
        }
        // Older snapshots do not store virtual IPs. In that case, keep the addresses that were assigned while inserting
        // the rows.
        let is_virtual = |(table, ..): &(IndexTable, _, _)| *table == IndexTable::VirtualNumber;
        if self.scopes.iter().any(is_virtual) {
            state.virtual_numbers.clear();
            state.virtual_services.clear();
        }
        for (table, name, index) in self.scopes {
            match table {
                IndexTable::VirtualNumber => state.put_virtual_number(name, index),
                IndexTable::FormerVirtualNumber => {
                    state.former_virtual_numbers.insert(name, index);
                }
                IndexTable::Peerings => Arc::make_mut(&mut state.peerings).index = index,
                IndexTable::NodeScope => drop(state.node_scopes.insert(name, index)),
                IndexTable::ServiceScope => drop(state.service_scopes.insert(name, index)),
                IndexTable::RemovedNode => drop(state.removed_nodes.insert(name, index)),
                IndexTable::ConfigKind => {
                    let table = &mut state.scalars.tables.config_entries;
                    *table = index.max(*table);
                    state.config_kinds.insert(name, index);
                }
                // Overwrite the index that was set while inserting the rows. Older snapshots do not contain these
                // records.
                IndexTable::MeshScope => {
                    if let Some((what, service)) = name.split_once('\0') {
                        let key = NamePair(what.into(), service.into());
                        state.mesh_scopes.insert(key, index);
                    }
                }
                _ => drop(state.removed_services.insert(name, index)),
            }
        }
        let found = state.hash();
        if end.hash_form == HASH_FORM && found != end.hash {
            return Err(RestoreError::Hash {
                found,
                expected: end.hash,
            });
        }
        Ok(self.state)
    }
}
