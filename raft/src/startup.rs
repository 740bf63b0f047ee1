//! Restores the newest valid snapshot and replays the committed log before openraft starts. The log is only read, never
//! modified.
//!
//! This is unrelated to `weft recover`, which replaces the membership after quorum loss (see `offline`).

use std::io;
use std::path::PathBuf;

use crate::error::RaftStartError;
use crate::log::{EntryKind, LogPosition, LogState, LogStore};
use crate::snapshot::{SnapshotStore, StoredSnapshot};
use crate::state_machine::{CommittedEntry, StateMachine};
use crate::types::{LogId, StoredMembership, from_log_entry, from_position};

const REPLAY_BYTES: usize = 4 * 1024 * 1024;

/// State after recovery.
#[derive(Default)]
pub(crate) struct RecoveredMachine {
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) bytes_since_snapshot: u64,
}

pub(crate) fn recover(
    store: &dyn LogStore,
    snapshots: &SnapshotStore,
    machine: &mut impl StateMachine,
) -> Result<RecoveredMachine, RaftStartError> {
    let committed = store.state().committed;
    recover_through(store, snapshots, machine, committed)
}

/// Like [`recover`], but applies everything up to `end`, whether known to be committed or not.
pub(crate) fn recover_through(
    store: &dyn LogStore,
    snapshots: &SnapshotStore,
    machine: &mut impl StateMachine,
    end: Option<LogPosition>,
) -> Result<RecoveredMachine, RaftStartError> {
    let state = store.state();
    let mut recovered = RecoveredMachine::default();
    if let Some(stored) = newest_usable(snapshots, &state)? {
        let mut from = stored
            .data
            .open()
            .map_err(|cause| io_error("open the snapshot", cause))?;
        machine.restore(&mut from)?;
        recovered.applied = stored.meta.last_log_id;
        recovered.membership = stored.meta.last_membership.clone();
        snapshots.set_current(stored);
    }
    check_coverage(&state, recovered.applied.as_ref())?;
    replay(store, end, machine, &mut recovered)?;
    Ok(recovered)
}

/// Returns the newest valid snapshot. If it is corrupt, falls back to an older snapshot, provided that the log contains
/// all later entries.
fn newest_usable(
    snapshots: &SnapshotStore,
    state: &LogState,
) -> Result<Option<StoredSnapshot>, RaftStartError> {
    // A snapshot is only loaded at this point in simulations, where it needs no verification.
    if let Some(kept) = snapshots.current() {
        return Ok(Some(kept));
    }
    let candidates = snapshots
        .candidates()
        .map_err(|cause| io_error("list snapshots", cause))?;
    let mut damaged: Option<(PathBuf, io::Error)> = None;
    for dir in candidates {
        match snapshots.load(&dir) {
            Ok(stored) if damaged.is_none() || reaches_log(&stored, state) => {
                return Ok(Some(stored));
            }
            Ok(_) => break,
            Err(cause) => {
                tracing::error!(file.path = %dir.display(), error = %cause, "snapshot cannot be used");
                damaged.get_or_insert((dir, cause));
            }
        }
    }
    match damaged {
        Some((file, cause)) if state.purged.is_some() => Err(RaftStartError::Snapshot {
            file,
            log_starts_at: state.purged.map_or(0, |purged| purged.index + 1),
            cause,
        }),
        _ => Ok(None),
    }
}

fn reaches_log(stored: &StoredSnapshot, state: &LogState) -> bool {
    let covered = stored.meta.last_log_id.as_ref().map(|id| id.index);
    state
        .purged
        .is_none_or(|purged| covered.is_some_and(|covered| covered >= purged.index))
}

fn check_coverage(state: &LogState, applied: Option<&LogId>) -> Result<(), RaftStartError> {
    let applied_next = applied.map_or(0, |id| id.index + 1);
    if let Some(purged) = state.purged
        && purged.index >= applied_next
    {
        return Err(RaftStartError::Gap {
            missing_from: applied_next,
            missing_to: purged.index,
        });
    }
    let last = state.last.or(state.purged).map(|last| last.index);
    if let Some(committed) = state.committed
        && committed.index >= applied_next
        && last.is_none_or(|last| last < committed.index)
    {
        return Err(RaftStartError::LogBehindCommitted {
            last: last.unwrap_or(0),
            committed: committed.index,
        });
    }
    Ok(())
}

/// Applies the entries after the snapshot up to `end`. openraft would do this too, but only 64 entries at a time.
fn replay(
    store: &dyn LogStore,
    end: Option<LogPosition>,
    machine: &mut impl StateMachine,
    recovered: &mut RecoveredMachine,
) -> Result<(), RaftStartError> {
    let Some(end) = end else {
        return Ok(());
    };
    let mut next = recovered.applied.as_ref().map_or(0, |id| id.index + 1);
    while next <= end.index {
        let entries = store
            .read(next, end.index + 1, REPLAY_BYTES)
            .map_err(|cause| io_error("read the log", cause))?;
        let Some(last) = entries.last().map(|entry| entry.position) else {
            return Err(RaftStartError::Gap {
                missing_from: next,
                missing_to: end.index,
            });
        };
        let mut batch = Vec::with_capacity(entries.len());
        for entry in entries {
            recovered.bytes_since_snapshot += entry.body.len() as u64;
            match entry.kind {
                EntryKind::Normal => {
                    let position = entry.position;
                    batch.push(CommittedEntry {
                        index: position.index,
                        term: position.term,
                        body: entry.body,
                    });
                }
                EntryKind::Blank => {}
                EntryKind::Membership => {
                    let entry = from_log_entry(entry)
                        .map_err(|cause| io_error("read a membership", cause))?;
                    if let openraft::EntryPayload::Membership(membership) = entry.payload {
                        recovered.membership =
                            StoredMembership::new(Some(entry.log_id), membership);
                    }
                }
            }
        }
        if !batch.is_empty() {
            machine.apply(&batch)?;
        }
        recovered.applied = Some(from_position(last));
        next = last.index + 1;
    }
    Ok(())
}

fn io_error(what: &str, cause: io::Error) -> RaftStartError {
    RaftStartError::Io {
        what: what.to_owned(),
        cause,
    }
}
