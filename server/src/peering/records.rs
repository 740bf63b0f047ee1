//! Reads and updates peering records in the replicated state.
//!
//! Updates use compare-and-swap, so that concurrent changes by two servers do not overwrite each other. Reads use the
//! local state, so callers that need the latest state must run a barrier first.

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

/// Maximum number of compare-and-swap attempts when updating a record.
const ATTEMPTS_MAX: usize = 8;

/// Error returned when a peering record or an import cannot be written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PeeringWriteError {
    /// Another request modified the record concurrently.
    #[error("the peering was changed at the same time; retry")]
    Changed,
    #[error("the peering does not exist any more")]
    Deleted,
    /// The state machine rejected the change. A retry cannot succeed.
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

/// Returns all peerings.
pub(super) fn all_peerings(state: &CatalogState) -> Vec<Arc<v1::Peering>> {
    let trace = ReadTrace::off();
    let rows = state.read(&trace).peerings().rows;
    rows.into_iter().cloned().collect()
}

/// Returns the peering with the given name.
pub(super) fn peering_by_name(state: &CatalogState, name: &str) -> Option<Arc<v1::Peering>> {
    let trace = ReadTrace::off();
    state.read(&trace).peering(name).rows.cloned()
}

/// Returns the peering with the given id. Peers refer to a peering by its id.
pub(super) fn peering_by_id(state: &CatalogState, id: &str) -> Option<Arc<v1::Peering>> {
    let mut all = all_peerings(state).into_iter();
    all.find(|peering| !id.is_empty() && peering.id == id)
}

/// Returns the names of the services imported from a peer, including services without instances.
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

/// Returns `true` unless the peering is terminated or being deleted.
pub(super) fn is_usable(peering: &v1::Peering) -> bool {
    !matches!(
        peering.stage(),
        PeeringStage::Deleting | PeeringStage::Terminated
    )
}

impl ServerPeerings {
    /// Writes a change. If `expected` is set, the record must have that modify index, where 0 means that the record
    /// must not exist.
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

    /// Updates the record with this id. Calls `edit` again if another server modifies the record concurrently.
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
