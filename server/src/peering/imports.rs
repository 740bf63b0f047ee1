//! Writes a peer's exports to the replicated state, one write at a time.
//!
//! A new sync round starts after any failure, and whenever the state differs from what the peer has sent. The peer then
//! receives the hashes of the imported services and resends the services that differ. This repairs a delayed write by
//! another server, or the restore of an old archive.
//!
//! If a change is rejected for any reason, its removals and health updates are still written.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use weft_catalog::CatalogState;
use weft_catalog::peering::{
    INSTANCE_CHANGES_MIN_VERSION, imported_entries, imported_service, imported_services,
};
use weft_proto::v1;
use weft_proto::v1::peering_command::Change;

use super::ServerPeerings;
use super::frozen_services::{FrozenServiceProbe, PROBE_MARKER, with_unknown_health};
use super::import_check::check_import;
use super::import_size::ImportSizeLimit;
use super::records::PeeringWriteError;
use super::service_change::{batches, changed_service, changes_nothing, split_change};
use super::service_update::{ServiceUpdate, health_and_removals};
use crate::error::WriteFailure;

/// Access to the replicated state for imports. Tests implement this with a plain catalog.
pub(super) trait ImportStore: Sync {
    fn state(&self) -> std::sync::Arc<CatalogState>;

    fn write_import(
        &self,
        import: v1::PeerImport,
    ) -> impl Future<Output = Result<(), PeeringWriteError>> + Send;
}

impl ImportStore for ServerPeerings {
    fn state(&self) -> std::sync::Arc<CatalogState> {
        self.core.state()
    }

    async fn write_import(&self, import: v1::PeerImport) -> Result<(), PeeringWriteError> {
        self.write(Change::Import(import), None).await
    }
}

/// Import state for one connection to a peer.
#[derive(Debug)]
pub(super) struct PeerImports {
    /// Name and id of the peering.
    name: String,
    id: String,
    round: u64,
    /// Expected hash of each imported service.
    expected: BTreeMap<String, u64>,
    /// Services that were partially rejected in this round, so their hashes are expected to differ.
    incomplete: BTreeSet<String>,
    /// State hash of the import when it was last compared with `expected`.
    compared: Option<u64>,
    /// The service hashes that last triggered a new round.
    difference: Option<BTreeMap<String, u64>>,
    arriving: ServiceUpdate,
    size_limit: ImportSizeLimit,
    /// True if the cluster version supported namespaces and per-instance updates when this round started.
    is_upgraded: bool,
    /// Detects frozen services. Set only if the peer runs version 0.1.
    probe: Option<FrozenServiceProbe>,
}

impl PeerImports {
    pub(super) fn new(peering: &v1::Peering, bytes_max: usize) -> Self {
        Self {
            name: peering.name.clone(),
            id: peering.id.clone(),
            round: 0,
            expected: BTreeMap::new(),
            incomplete: BTreeSet::new(),
            compared: None,
            difference: None,
            arriving: ServiceUpdate::default(),
            size_limit: ImportSizeLimit::new(bytes_max),
            is_upgraded: false,
            probe: None,
        }
    }

    /// Detects a version 0.1 peer from the message that starts the peer's sync round.
    pub(super) fn note_peer_version(&mut self, imported: &v1::PeerImported) {
        if !imported.exports_large_services {
            self.probe.get_or_insert_default();
        }
    }

    /// Starts a new sync round and returns the hashes of the services imported in `state`.
    pub(super) fn begin_round(&mut self, state: &CatalogState) -> v1::PeerImported {
        self.round += 1;
        self.size_limit.reset();
        self.incomplete.clear();
        self.compared = None;
        self.arriving = ServiceUpdate::default();
        self.expected = imported_services(state, &self.name);
        self.is_upgraded = is_upgraded(state);
        let mut hashes = self.expected.clone();
        if let Some(probe) = &mut self.probe {
            probe.begin(&mut hashes);
        }
        v1::PeerImported {
            round: self.round,
            hashes,
            has_namespaces: self.is_upgraded,
            accepts_parts: self.is_upgraded,
            leaves_routes_to_gateways: true,
            exports_large_services: true,
        }
    }

    /// Returns `true` if a new sync round is needed, because `state` differs from what the peer sent or has room for
    /// rejected services.
    pub(super) fn needs_round(&mut self, state: &CatalogState) -> bool {
        if self.size_limit.has_room_again(state, &self.name)
            || self.is_upgraded != is_upgraded(state)
            || self.probe.as_ref().is_some_and(FrozenServiceProbe::is_due)
        {
            return true;
        }
        let hash = state.imported(&self.name).hash();
        if self.compared.replace(hash) == Some(hash) {
            return false;
        }
        let mut current = imported_services(state, &self.name);
        for name in &self.incomplete {
            current.remove(name);
            self.expected.remove(name);
        }
        if current == self.expected {
            self.difference = None;
            return false;
        }
        // Do not start another round if the previous round failed to fix the same difference.
        if self.difference.as_ref() == Some(&current) {
            return false;
        }
        self.difference = Some(current);
        true
    }

    /// Marks the services that the peer has stopped updating. Must be called on each heartbeat.
    ///
    /// On error, the caller must start a new round.
    pub(super) async fn mark_frozen(
        &mut self,
        store: &impl ImportStore,
    ) -> Result<(), PeeringWriteError> {
        let frozen = self.probe.as_mut().map(FrozenServiceProbe::heartbeat);
        for name in frozen.unwrap_or_default() {
            tracing::warn!(peering.peer = %self.name, reason = "peering.import.frozen", service.name = %name, "a service is too large for the peer's version, so the health of its instances is unknown; upgrade the peer's servers");
            let service = with_unknown_health(&store.state().imported(&self.name), &name);
            let written = self.write_updates(store, vec![service.into()]).await;
            written.inspect_err(|_| self.probe = Some(FrozenServiceProbe::default()))?;
        }
        Ok(())
    }

    /// Applies an export message from the peer.
    ///
    /// On error, the caller must start a new round.
    pub(super) async fn write(
        &mut self,
        store: &impl ImportStore,
        mut export: v1::PeerExport,
    ) -> Result<(), PeeringWriteError> {
        if export.round != self.round {
            return Ok(());
        }
        if let Some(probe) = &mut self.probe {
            probe.received(&export);
        }
        export.removed.retain(|name| name != PROBE_MARKER);
        if !export.removed.is_empty() {
            for name in &export.removed {
                self.expected.remove(name);
                self.incomplete.remove(name);
            }
            store
                .write_import(v1::PeerImport {
                    removed: export.removed,
                    ..self.empty_command()
                })
                .await?;
        }
        let mut updates: Vec<ServiceUpdate> = export.services.into_iter().map(Into::into).collect();
        if self.is_upgraded {
            updates.extend(
                export
                    .parts
                    .into_iter()
                    .filter_map(|part| self.arriving.add(part)),
            );
        }
        self.write_updates(store, updates).await
    }

    async fn write_updates(
        &mut self,
        store: &impl ImportStore,
        updates: Vec<ServiceUpdate>,
    ) -> Result<(), PeeringWriteError> {
        self.compared = None;
        let import = store.state().imported(&self.name);
        let mut sizes = BTreeMap::new();
        let mut changes = Vec::new();
        for update in updates {
            let name = update.change.name.clone();
            // Skip duplicates. A correct peer never repeats a service in one message, and each repeat would iterate
            // over all of its instances.
            if sizes
                .insert(name.clone(), update.change.encoded_len())
                .is_some()
            {
                continue;
            }
            if update.is_truncated() {
                self.incomplete.insert(name.clone());
            }
            self.expected.insert(name, update.hash);
            changes.extend(self.parts_of(update.into_change(&import)));
        }
        // Whole services are larger than their changes, so a batch may be too large. `write_batch` splits such a batch.
        for batch in batches(changes) {
            self.write_batch(store, batch).await?;
        }
        let import = store.state().imported(&self.name);
        for (name, bytes) in sizes {
            // Track only services that were actually imported, so that these maps remain bounded.
            if imported_entries(&import, &name).is_empty() {
                self.expected.remove(&name);
                self.incomplete.remove(&name);
            } else if let Some(probe) = &mut self.probe {
                probe.note_size(&name, bytes);
            }
        }
        Ok(())
    }

    fn parts_of(&self, change: v1::PeerServiceChange) -> Vec<v1::PeerServiceChange> {
        let mut parts = if self.is_upgraded {
            split_change(change)
        } else {
            vec![change]
        };
        parts.retain(|part| !changes_nothing(part));
        parts
    }

    async fn write_batch(
        &mut self,
        store: &impl ImportStore,
        changes: Vec<v1::PeerServiceChange>,
    ) -> Result<(), PeeringWriteError> {
        if changes.len() > 1 && self.try_write(store, &changes).await?.is_none() {
            return Ok(());
        }
        // Write the changes individually, so that one invalid change does not block the rest.
        for change in changes {
            let Some(refusal) = self.try_write(store, std::slice::from_ref(&change)).await? else {
                continue;
            };
            if self.incomplete.insert(change.name.clone()) {
                tracing::warn!(peering.peer = %self.name, reason = refusal.reason, service.name = ?change.name, error = %refusal.message, "only removals and health of a service that a peer exports are imported");
            }
            let state = store.state();
            self.size_limit.note_refusal(&state, &self.name);
            let import = state.imported(&self.name);
            for part in self.parts_of(health_and_removals(&import, change)) {
                store.write_import(self.command(&import, &[part])).await?;
            }
        }
        Ok(())
    }

    /// Writes the changes atomically in one command. Returns the reason if they were rejected.
    async fn try_write(
        &mut self,
        store: &impl ImportStore,
        changes: &[v1::PeerServiceChange],
    ) -> Result<Option<ImportRefusal>, PeeringWriteError> {
        let refused = |reason, message| Ok(Some(ImportRefusal { reason, message }));
        let state = store.state();
        let import = state.imported(&self.name);
        let command = self.command(&import, changes);
        if let Err(why) = check_import(&import, &command, self.is_upgraded) {
            return refused("peering.import.refused", why);
        }
        if !self
            .size_limit
            .admit(&state, &self.name, command.encoded_len())
        {
            return refused(
                "peering.import.full",
                "the import from the peer is full; export less there".to_owned(),
            );
        }
        match store.write_import(command).await {
            Err(
                PeeringWriteError::Refused(why)
                | PeeringWriteError::NotWritten(WriteFailure::TooLarge(why)),
            ) => refused("peering.import.refused", why),
            result => result.map(|()| None),
        }
    }

    fn command(&self, import: &CatalogState, changes: &[v1::PeerServiceChange]) -> v1::PeerImport {
        let mut command = self.empty_command();
        if self.is_upgraded {
            command.changes = changes.to_vec();
        } else {
            let whole = changes
                .iter()
                .map(|change| changed_service(imported_service(import, &change.name), change));
            command.services = whole.collect();
        }
        command
    }

    fn empty_command(&self) -> v1::PeerImport {
        v1::PeerImport {
            peer: self.name.clone(),
            id: self.id.clone(),
            ..v1::PeerImport::default()
        }
    }
}

struct ImportRefusal {
    reason: &'static str,
    message: String,
}

fn is_upgraded(state: &CatalogState) -> bool {
    state.cluster_version() >= INSTANCE_CHANGES_MIN_VERSION
}
