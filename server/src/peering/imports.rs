//! Writes what a peer exports to the replicated state.
//!
//! After any failure, and when the state differs from what the peer has sent, a new round begins: the peer gets the hashes
//! of what is imported, and sends the rest again. So an import that another server has written late, or an old archive that
//! an operator has restored, is corrected.
//!
//! If a change is refused, for any reason, its removals and changes of health are still written.
//!
//! Owns: one write after the other, and finding out that a new round is needed.
//! Never: reads from the connection.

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

/// The replicated state, as imports use it. Tests use a catalog without a server.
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

/// The imports from one peer during one connection.
#[derive(Debug)]
pub(super) struct PeerImports {
    /// Name and id of the peering.
    name: String,
    id: String,
    round: u64,
    /// Hash of each service, as the state should have it.
    expected: BTreeMap<String, u64>,
    /// Imported services of which something was refused in this round, so that their hashes differ.
    incomplete: BTreeSet<String>,
    /// State hash of the import when it was last compared with `expected`.
    compared: Option<u64>,
    /// The last difference that led to a new round.
    difference: Option<BTreeMap<String, u64>>,
    arriving: ServiceUpdate,
    size_limit: ImportSizeLimit,
    /// Whether this round began at a cluster version with namespaces and with changes of single instances.
    is_upgraded: bool,
    /// Only for a peer of version 0.1.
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

    /// Records the peer's version, which the start of its own round shows.
    pub(super) fn note_peer_version(&mut self, imported: &v1::PeerImported) {
        if !imported.exports_large_services {
            self.probe.get_or_insert_default();
        }
    }

    /// Begins a round with what `state` has.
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

    /// Whether `state` differs from what was sent, or has room for refused services, so that a new round is needed.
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
        // Another round would not correct what the last one has not corrected.
        if self.difference.as_ref() == Some(&current) {
            return false;
        }
        self.difference = Some(current);
        true
    }

    /// Marks the services that the peer has stopped updating. Call it for each heartbeat.
    ///
    /// Errors: a new round has to begin.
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

    /// Writes a message of the peer.
    ///
    /// Errors: a new round has to begin.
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
            // No peer repeats a service in a message, and each repetition would visit all its instances.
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
        // Whole services are larger than their changes; `write_batch` divides a command that is too large.
        for batch in batches(changes) {
            self.write_batch(store, batch).await?;
        }
        let import = store.state().imported(&self.name);
        for (name, bytes) in sizes {
            // Only imported names are kept, because their number has a limit.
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
        // If one of them is at fault, the others must not wait for it.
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

    /// Writes changes in one command, or returns why none of them is written.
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
