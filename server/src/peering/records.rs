//! The records of peerings in the replicated state.
//!
//! Owns: reading and changing them, so that changes of two servers at the same time do not overwrite each other.
//! Never: waits for the newest state; callers that need it do that first.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_catalog::config_entry::Kind;
use weft_catalog::{CatalogState, PEERING_MIN_VERSION, ReadTrace};
use weft_proto::v1;
use weft_proto::v1::peering_command::Change;
use weft_proto::v1::stamped::Command;
use weft_proto::v1::{PeeringStage, outcome};

use super::ServerPeerings;
use crate::error::WriteFailure;

/// Attempts to change a record that others change at the same time.
const ATTEMPTS_MAX: usize = 8;

/// Why a peering, or what is imported from it, was not written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PeeringWriteError {
    /// Another request has changed the record at the same time.
    #[error("the peering was changed at the same time; retry")]
    Changed,
    #[error("the peering does not exist any more")]
    Deleted,
    /// The state does not accept the change; a retry cannot succeed.
    #[error("{0}")]
    Refused(String),
    #[error(
        "some servers have a version without peering: {}",
        weft_catalog::FINALIZE_HINT
    )]
    OldServers,
    #[error(transparent)]
    NotWritten(#[from] WriteFailure),
}

/// All peerings.
pub(super) fn all_peerings(state: &CatalogState) -> Vec<Arc<v1::Peering>> {
    let trace = ReadTrace::off();
    let rows = state.read(&trace).peerings().rows;
    rows.into_iter().cloned().collect()
}

/// The peering with this name.
pub(super) fn peering_by_name(state: &CatalogState, name: &str) -> Option<Arc<v1::Peering>> {
    let trace = ReadTrace::off();
    state.read(&trace).peering(name).rows.cloned()
}

/// The peering with this id, which the peer knows.
pub(super) fn peering_by_id(state: &CatalogState, id: &str) -> Option<Arc<v1::Peering>> {
    let mut all = all_peerings(state).into_iter();
    all.find(|peering| !id.is_empty() && peering.id == id)
}

/// Names of the services imported from a peer, with or without instances.
pub(super) fn imported_names(state: &CatalogState, peer: &str) -> BTreeSet<String> {
    let import = state.imported(peer);
    let trace = ReadTrace::off();
    let reader = import.read(&trace);
    let entries = reader.config_entries(Kind::ServiceDefaults).rows;
    let defined = entries.iter().map(|entry| entry.name.to_ascii_lowercase());
    let registered = reader.services().rows.into_keys();
    let registered = registered.map(str::to_ascii_lowercase);
    defined.chain(registered).collect()
}

/// Whether the peering can have a connection.
pub(super) fn is_usable(peering: &v1::Peering) -> bool {
    !matches!(
        peering.stage(),
        PeeringStage::Deleting | PeeringStage::Terminated
    )
}

impl ServerPeerings {
    /// Writes a change. `expected`: the modify index that the record must have; 0: it must not exist.
    pub(super) async fn write(
        &self,
        change: Change,
        expected: Option<u64>,
    ) -> Result<(), PeeringWriteError> {
        if self.core.state().cluster_version() < PEERING_MIN_VERSION {
            return Err(PeeringWriteError::OldServers);
        }
        let command = v1::PeeringCommand {
            change: Some(change),
            cas_index: expected.unwrap_or_default(),
            has_cas: expected.is_some(),
        };
        let outcome = self.core.write(Command::Peering(command)).await?;
        match outcome.result {
            Some(outcome::Result::Refusal(refusal)) => {
                Err(PeeringWriteError::Refused(refusal.message))
            }
            Some(outcome::Result::Applied(false)) => Err(PeeringWriteError::Changed),
            _ => Ok(()),
        }
    }

    /// Changes the record with this id. `edit` runs again if another server has changed the record at the same time.
    pub(super) async fn update<E: From<PeeringWriteError>>(
        &self,
        id: &str,
        edit: impl Fn(&mut v1::Peering) -> Result<(), E>,
    ) -> Result<(), E> {
        for _ in 0..ATTEMPTS_MAX {
            let current =
                peering_by_id(&self.core.state(), id).ok_or(PeeringWriteError::Deleted)?;
            let mut wanted = v1::Peering::clone(&current);
            edit(&mut wanted)?;
            if wanted == *current {
                return Ok(());
            }
            let written = self.write(Change::Put(wanted), Some(current.modify_index));
            match written.await {
                Err(PeeringWriteError::Changed) => {}
                result => return result.map_err(E::from),
            }
        }
        Err(PeeringWriteError::Changed.into())
    }
}
