//! The state machine of a migration from Consul, which tracks whether Consul or weft owns the data (ADR 63).
//!
//! Enforces the order of the phases, and ensures that indexes after the handover are higher than Consul's. The HTTP API
//! forwards requests according to the current phase.

use std::sync::Arc;

use bytes::Bytes;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::migration_command::Step;
use weft_proto::v1::{self, MigrationPhase};

use super::restore::RESTORED_INDEX_MAX;
use super::{kv, session};
use crate::keys;
use crate::refusal::{CatalogCommandResult, conflict, invalid, unit};
use crate::rows::StateChange;
use crate::topics::TableTopic;

/// Duration of a migration pause unless it is extended. If the CLI command that started the pause is killed, requests
/// are blocked for this long.
pub const MIGRATION_PAUSE_MILLIS: u64 = 8_000;
/// Maximum number of recorded imports. Data from older imports is treated as if it had been written directly to weft,
/// and is never deleted.
const IMPORTS_MAX: usize = 1_024;

pub(crate) fn command(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::MigrationCommand,
) -> CatalogCommandResult {
    let step = command
        .step
        .as_ref()
        .ok_or_else(|| invalid("migration.step", "the step of the migration is missing"))?;
    let before = change.state.clone();
    let mut record = before.migration().cloned().unwrap_or_default();
    if let Err(refusal) = apply_step(change, now, step, &mut record) {
        *change.state = before;
        return Err(refusal);
    }
    if before.migration() != Some(&record) {
        change.state.migration = Some(Arc::new(record));
        change.bump_table(TableTopic::Operator);
    }
    Ok(unit())
}

fn apply_step(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    step: &Step,
    record: &mut v1::Migration,
) -> Result<(), v1::Refusal> {
    use MigrationPhase::{AllPaused, Bridged, Finished, None as NotBegun, WritesPaused};
    let pause_ends = now.get().saturating_add(MIGRATION_PAUSE_MILLIS);
    match (step, record.phase()) {
        (Step::BeginImport(_), NotBegun) => {
            if !record.has_open_import() {
                record
                    .imports
                    .drain(..record.imports.len().saturating_sub(IMPORTS_MAX - 1));
                record.imports.push(v1::IndexRange {
                    first: change.index,
                    last: 0,
                });
            }
        }
        (Step::EndImport(_), NotBegun) => {
            if let Some(range) = record.imports.last_mut() {
                range.last = change.index;
            }
        }
        (Step::RaiseIndex(index), _) => raise_index(change, record, *index)?,
        (Step::Bridge(consul), NotBegun) => {
            record.consul = Some(consul.clone());
            record.bridged_index = change.index;
            record.set_phase(Bridged);
        }
        (Step::Bridge(consul), Bridged | WritesPaused | AllPaused) => {
            record.consul = Some(consul.clone())
        }
        (Step::CopyKeys(keys), Bridged | WritesPaused) => {
            next_revision(record, keys.revision)?;
            copy_keys(change, keys)?;
        }
        (Step::PauseWrites(_), Bridged | WritesPaused) => {
            record.pause_ends_millis = pause_ends;
            record.set_phase(WritesPaused);
        }
        (Step::PauseWrites(_), AllPaused) => record.pause_ends_millis = pause_ends,
        (Step::PauseAll(revision), WritesPaused) => {
            next_revision(record, *revision)?;
            record.pause_ends_millis = pause_ends;
            record.set_phase(AllPaused);
        }
        (Step::ResumeIfOverdue(_), _) if now.get() < record.pause_ends_millis => {}
        (Step::Resume(_) | Step::ResumeIfOverdue(_), WritesPaused | AllPaused) => {
            record.set_phase(Bridged)
        }
        (Step::Resume(_) | Step::ResumeIfOverdue(_), _) => {}
        (Step::Finish(handover), AllPaused) => {
            next_revision(record, handover.revision)?;
            raise_index(change, record, handover.consul_index.saturating_add(1))?;
            take_over(change, now, handover)?;
            record.set_phase(Finished);
        }
        (Step::Abort(_), NotBegun | Bridged | WritesPaused | AllPaused) => {
            record.set_phase(NotBegun)
        }
        (_, phase) => {
            let text = format!(
                "this step is not possible while the migration is in the phase {:?}",
                phase.name()
            );
            return Err(conflict("migration.phase", text));
        }
    }
    Ok(())
}

/// Increments the migration revision. Rejects the step if `expected` is stale, because the caller's comparison of the
/// two clusters is then outdated.
fn next_revision(record: &mut v1::Migration, expected: u64) -> Result<(), v1::Refusal> {
    if record.revision != expected {
        return Err(conflict(
            "migration.phase",
            "another command has changed the migration meanwhile",
        ));
    }
    record.revision += 1;
    Ok(())
}

/// Raises the catalog index to at least `least`. Many clients ignore a response unless its index is higher than the
/// last index that they received from Consul.
fn raise_index(
    change: &mut StateChange<'_>,
    record: &mut v1::Migration,
    least: u64,
) -> Result<(), v1::Refusal> {
    if least > RESTORED_INDEX_MAX {
        return Err(invalid(
            "migration.step",
            format!("the index {least} is beyond {RESTORED_INDEX_MAX}"),
        ));
    }
    let index = least.max(change.index);
    let scalars = &mut change.state.scalars;
    scalars.base += index - change.index;
    scalars.index = index;
    scalars.floor = index;
    record.index_floor = index;
    change.index = index;
    change.touched.touch_everything();
    Ok(())
}

fn copy_keys(change: &mut StateChange<'_>, keys: &v1::MigrationKeys) -> Result<(), v1::Refusal> {
    for key in &keys.deleted {
        kv::delete(change, key);
    }
    for entry in &keys.written {
        kv::check_bounds(entry)?;
        // The copied index must be below the current index. Otherwise a later write could reuse it, and a
        // compare-and-set could succeed twice.
        if entry.key.is_empty() || !(1..change.index).contains(&entry.modify_index) {
            return Err(invalid(
                "migration.step",
                "a copied key needs a name, and an index below that of this cluster",
            ));
        }
        // Copy the key and value, because a slice would keep the whole log entry in memory.
        change.put_kv(v1::KvEntry {
            key: Bytes::copy_from_slice(&entry.key),
            value: Bytes::copy_from_slice(&entry.value),
            session: String::new(),
            ..*entry
        });
    }
    Ok(())
}

/// Recreates Consul's sessions with their original ids and a fresh TTL, and restores their locks.
fn take_over(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    handover: &v1::MigrationHandover,
) -> Result<(), v1::Refusal> {
    for wanted in &handover.sessions {
        let command = v1::SessionCreate {
            session: Some(wanted.clone()),
        };
        session::create(change, now, &command).map_err(|why| {
            let held = handover
                .locks
                .iter()
                .filter(|lock| lock.session == wanted.id);
            let held: Vec<_> = held
                .map(|lock| String::from_utf8_lossy(&lock.key))
                .collect();
            let text = format!(
                "the session {} of {} with the locks {held:?} cannot continue: {}",
                wanted.id, wanted.node, why.message
            );
            conflict("migration.session", text)
        })?;
    }
    for lock in &handover.locks {
        let has_session = change
            .state
            .sessions
            .contains_key(keys::fold(&lock.session).as_ref());
        let Some(entry) = change.state.kv.get(&lock.key[..]).filter(|_| has_session) else {
            let text = format!(
                "the key or the session of the lock {:?} is missing",
                String::from_utf8_lossy(&lock.key)
            );
            return Err(conflict("migration.session", text));
        };
        change.put_kv(v1::KvEntry {
            session: lock.session.clone(),
            ..v1::KvEntry::clone(entry)
        });
    }
    let until = now.get().saturating_add(
        handover
            .lock_delay_millis
            .min(session::LOCK_DELAY_MILLIS_MAX),
    );
    for key in &handover.delayed_keys {
        change
            .state
            .lock_delays
            .insert(Bytes::copy_from_slice(key), until);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use weft_proto::v1::stamped::Command;
    use weft_proto::v1::{KvVerb, Unit, outcome};

    use super::*;
    use crate::{Catalog, ReadTrace, snapshot};

    /// Applies a migration step. Returns the error message if the step is rejected.
    fn step(catalog: &mut Catalog, at_millis: u64, step: Step) -> Result<(), String> {
        match catalog
            .apply_next(
                at_millis,
                Command::Migration(v1::MigrationCommand { step: Some(step) }),
            )
            .result
        {
            Some(outcome::Result::Refusal(refusal)) => Err(refusal.message),
            _ => Ok(()),
        }
    }

    fn key(name: &'static str, session: &str, modify_index: u64) -> v1::KvEntry {
        v1::KvEntry {
            key: name.into(),
            session: session.into(),
            modify_index,
            ..v1::KvEntry::default()
        }
    }

    fn succeeds(catalog: &mut Catalog, at_millis: u64, verb: KvVerb, entry: v1::KvEntry) -> bool {
        let command = Command::Kv(v1::KvCommand {
            verb: verb.into(),
            entry: Some(entry),
            ..v1::KvCommand::default()
        });
        catalog.apply_next(at_millis, command).result == Some(outcome::Result::Applied(true))
    }

    /// Builds a catalog with the node `h1` and two copied keys, paused immediately before the handover.
    fn paused() -> Catalog {
        let mut catalog = Catalog::new();
        let node = v1::Node {
            name: "h1".into(),
            address: "10.0.0.1".into(),
            ..v1::Node::default()
        };
        catalog.apply_accepted(Command::Register(v1::Register {
            node: Some(node),
            ..v1::Register::default()
        }));
        let keys = v1::MigrationKeys {
            written: vec![key("leader", "a", 700), key("counter", "", 900)],
            ..Default::default()
        };
        for next in [
            Step::RaiseIndex(1_000),
            Step::Bridge(v1::ConsulServers::default()),
            Step::CopyKeys(keys),
            Step::PauseWrites(Unit {}),
            Step::PauseAll(1),
        ] {
            step(&mut catalog, 0, next).unwrap();
        }
        catalog
    }

    fn finish(node: &str) -> Step {
        let session = |id: &str, node: &str| v1::Session {
            id: id.into(),
            node: node.into(),
            ..v1::Session::default()
        };
        Step::Finish(v1::MigrationHandover {
            revision: 2,
            consul_index: 5_000,
            sessions: vec![session("b", "h1"), session("a", node)],
            locks: vec![key("leader", "a", 0)],
            delayed_keys: vec!["lost".into()],
            lock_delay_millis: 15_000,
        })
    }

    #[test]
    fn handover_preserves_locks_lock_delays_and_indexes() {
        let mut catalog = paused();
        step(&mut catalog, 0, finish("h1")).unwrap();
        let mut bytes = Vec::new();
        snapshot::write(catalog.state(), &mut bytes).unwrap();
        let mut restarted = Catalog::read_snapshot(&mut bytes.as_slice()).unwrap();
        assert_eq!(restarted.state().hash(), catalog.state().hash());
        assert_eq!(
            restarted.state().migration_phase(),
            MigrationPhase::Finished
        );
        assert!(
            restarted
                .state()
                .read(&ReadTrace::off())
                .kv_get(b"counter")
                .index
                .get()
                > 5_000
        );
        assert!(succeeds(
            &mut restarted,
            0,
            KvVerb::Cas,
            key("counter", "", 900)
        ));
        assert!(!succeeds(
            &mut restarted,
            0,
            KvVerb::Lock,
            key("leader", "b", 0)
        ));
        assert!(succeeds(
            &mut restarted,
            0,
            KvVerb::Unlock,
            key("leader", "a", 0)
        ));
        assert!(!succeeds(
            &mut restarted,
            14_999,
            KvVerb::Lock,
            key("lost", "b", 0)
        ));
        assert!(succeeds(
            &mut restarted,
            15_000,
            KvVerb::Lock,
            key("lost", "b", 0)
        ));
    }

    #[test]
    fn handover_is_rejected_when_session_cannot_be_recreated() {
        let mut catalog = paused();
        let why = step(&mut catalog, 0, finish("gone")).unwrap_err();
        assert!(why.contains("leader") && why.contains("gone"), "{why}");
        assert_eq!(catalog.state().counts().sessions, 0);
        assert!(catalog.state().index().get() < 5_000);
        step(&mut catalog, 0, finish("h1")).unwrap();
    }

    #[test]
    fn handover_is_rejected_after_original_pause_expires() {
        let mut catalog = paused();
        let end = MIGRATION_PAUSE_MILLIS;
        step(&mut catalog, end - 1, Step::ResumeIfOverdue(Unit {})).unwrap();
        assert_eq!(catalog.state().migration_phase(), MigrationPhase::AllPaused);
        for next in [
            Step::ResumeIfOverdue(Unit {}),
            Step::PauseWrites(Unit {}),
            Step::PauseAll(2),
        ] {
            step(&mut catalog, end, next).unwrap();
            assert!(step(&mut catalog, end, finish("h1")).is_err());
        }
    }

    #[test]
    fn migration_cannot_be_reverted_after_handover() {
        let mut catalog = paused();
        step(&mut catalog, 0, finish("h1")).unwrap();
        step(&mut catalog, 0, Step::Resume(Unit {})).unwrap();
        let keys = v1::MigrationKeys {
            revision: 3,
            ..Default::default()
        };
        for late in [
            Step::Bridge(v1::ConsulServers::default()),
            Step::BeginImport(Unit {}),
            Step::CopyKeys(keys),
            Step::PauseWrites(Unit {}),
            Step::Abort(Unit {}),
        ] {
            assert!(
                step(&mut catalog, 0, late)
                    .unwrap_err()
                    .contains("finished")
            );
        }
    }
}
