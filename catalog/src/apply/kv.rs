//! Applies key/value commands: set, compare-and-set, lock, unlock and delete.
//!
//! Deletions leave tombstones so that query indexes never decrease. The HTTP API validates the key format and the 512
//! KiB size limit before proposing a command.
//!
//! See the Consul HTTP API, "KV Store".

use std::ops::Bound;

use bytes::Bytes;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, KvCommand, KvEntry, KvVerb};

use crate::keys;
use crate::refusal::{CatalogCommandResult, applied, internal, invalid};
use crate::rows::StateChange;

/// Hard limit on the size of a value (8 MiB). Enforced when a command is applied, regardless of the HTTP API's limit.
pub const KV_VALUE_BYTES_MAX: usize = 8 << 20;

/// Hard limit on the size of a key (64 KiB). Enforced when a command is applied.
pub const KV_KEY_BYTES_MAX: usize = 64 << 10;

pub(crate) fn command(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &KvCommand,
) -> CatalogCommandResult {
    let Some(entry) = &command.entry else {
        return Err(invalid("kv.key.missing", "Missing key name"));
    };
    check_bounds(entry)?;
    let verdict = match command.verb() {
        KvVerb::Set => {
            set(change, entry);
            true
        }
        KvVerb::Cas => cas(change, entry),
        KvVerb::Lock => lock(change, now, entry)? == KvLockOutcome::Acquired,
        KvVerb::Unlock => unlock(change, entry)?,
        KvVerb::Delete => {
            delete(change, &entry.key);
            true
        }
        KvVerb::DeleteCas => delete_cas(change, &entry.key, entry.modify_index),
        KvVerb::DeleteTree => {
            delete_tree(change, &entry.key);
            true
        }
        other => {
            return Err(invalid(
                "kv.verb.unknown",
                format!(
                    "KV verb {:?} is only allowed in a transaction",
                    other.as_str_name()
                ),
            ));
        }
    };
    Ok(applied(verdict))
}

pub(crate) fn check_bounds(entry: &KvEntry) -> Result<(), v1::Refusal> {
    if entry.value.len() > KV_VALUE_BYTES_MAX {
        return Err(invalid(
            "kv.value.too_large",
            format!(
                "value of {} bytes exceeds the hard limit of {KV_VALUE_BYTES_MAX} bytes",
                entry.value.len()
            ),
        ));
    }
    if entry.key.len() > KV_KEY_BYTES_MAX {
        return Err(invalid(
            "kv.key.too_large",
            format!(
                "key of {} bytes exceeds the hard limit of {KV_KEY_BYTES_MAX} bytes",
                entry.key.len()
            ),
        ));
    }
    Ok(())
}

/// Writes the value and flags. Locks are advisory, so the write succeeds on a locked key and the lock remains held.
pub(crate) fn set(change: &mut StateChange<'_>, wanted: &KvEntry) {
    let before = change.state.kv.get(&wanted.key[..]);
    let session = before
        .map(|before| before.session.clone())
        .unwrap_or_default();
    let lock_index = before.map_or(0, |before| before.lock_index);
    write(change, wanted, session, lock_index);
}

/// Writes the entry. If the entry is unchanged, this is a no-op that neither advances its index nor wakes watchers.
fn write(change: &mut StateChange<'_>, wanted: &KvEntry, session: String, lock_index: u64) {
    let before = change.state.kv.get(&wanted.key[..]);
    let same = before.is_some_and(|before| {
        before.flags == wanted.flags
            && before.session == session
            && before.lock_index == lock_index
            && before.value == wanted.value
    });
    if same {
        return;
    }
    let create_index = before.map_or(change.index, |before| before.create_index);
    // Copy the value, because a slice would keep the whole log entry in memory.
    let value = Bytes::copy_from_slice(&wanted.value);
    let key = before.map_or_else(
        || Bytes::copy_from_slice(&wanted.key),
        |before| before.key.clone(),
    );
    let modify_index = change.index;
    change.put_kv(KvEntry {
        key,
        value,
        flags: wanted.flags,
        session,
        lock_index,
        create_index,
        modify_index,
    });
}

/// Writes the entry if the key's modify index equals `wanted.modify_index`. An index of 0 requires that the key does
/// not exist.
pub(crate) fn cas(change: &mut StateChange<'_>, wanted: &KvEntry) -> bool {
    let current = change
        .state
        .kv
        .get(&wanted.key[..])
        .map_or(0, |before| before.modify_index);
    if current != wanted.modify_index {
        return false;
    }
    set(change, wanted);
    true
}

/// Result of an attempt to lock a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KvLockOutcome {
    Acquired,
    Held,
    Delayed,
}

pub(crate) fn lock(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    wanted: &KvEntry,
) -> Result<KvLockOutcome, v1::Refusal> {
    if wanted.session.is_empty() {
        return Err(internal("kv.session.missing", "missing session"));
    }
    let Some(session) = change
        .state
        .sessions
        .get(keys::fold(&wanted.session).as_ref())
    else {
        return Err(internal(
            "kv.session.invalid",
            format!("invalid session \"{}\"", wanted.session),
        ));
    };
    let holder = session.id.clone();
    let before = change.state.kv.get(&wanted.key[..]);
    let lock_index = match before {
        Some(before) if before.session == holder => before.lock_index,
        Some(before) if !before.session.is_empty() => return Ok(KvLockOutcome::Held),
        other => {
            if change
                .state
                .lock_delays
                .get(&wanted.key[..])
                .is_some_and(|until| now.get() < *until)
            {
                return Ok(KvLockOutcome::Delayed);
            }
            other.map_or(0, |before| before.lock_index) + 1
        }
    };
    change.state.lock_delays.remove(&wanted.key[..]);
    write(change, wanted, holder, lock_index);
    Ok(KvLockOutcome::Acquired)
}

pub(crate) fn unlock(change: &mut StateChange<'_>, wanted: &KvEntry) -> Result<bool, v1::Refusal> {
    if wanted.session.is_empty() {
        return Err(internal("kv.session.missing", "missing session"));
    }
    let Some(before) = change.state.kv.get(&wanted.key[..]) else {
        return Ok(false);
    };
    if !before.session.eq_ignore_ascii_case(&wanted.session) {
        return Ok(false);
    }
    let lock_index = before.lock_index;
    write(change, wanted, String::new(), lock_index);
    Ok(true)
}

pub(crate) fn delete(change: &mut StateChange<'_>, key: &Bytes) {
    if change.drop_kv(key) {
        change
            .state
            .key_tombstones
            .insert(Bytes::copy_from_slice(key), change.index);
    }
}

/// Deletes the key if its modify index equals `expected`. Returns `true` if the key was deleted or does not exist.
pub(crate) fn delete_cas(change: &mut StateChange<'_>, key: &Bytes, expected: u64) -> bool {
    match change.state.kv.get(&key[..]) {
        None => true,
        Some(before) if before.modify_index != expected => false,
        Some(_) => {
            delete(change, key);
            true
        }
    }
}

/// Deletes all keys with this prefix, and leaves one tombstone for all of them.
pub(crate) fn delete_tree(change: &mut StateChange<'_>, prefix: &Bytes) {
    let from = (Bound::Included(&prefix[..]), Bound::Unbounded);
    let keys: Vec<Bytes> = change
        .state
        .kv
        .range::<_, [u8]>(from)
        .take_while(|(key, _)| key.starts_with(prefix))
        .map(|(key, _)| key.clone())
        .collect();
    if keys.is_empty() {
        return;
    }
    for key in &keys {
        change.drop_kv(key);
    }
    change
        .state
        .tree_tombstones
        .insert(Bytes::copy_from_slice(prefix), change.index);
}

/// Releases the lock on a key after its session was invalidated. This advances the key's modify index.
pub(crate) fn release(change: &mut StateChange<'_>, key: &Bytes) {
    let Some(before) = change.state.kv.get(&key[..]) else {
        return;
    };
    let mut entry = KvEntry::clone(before);
    entry.session.clear();
    entry.modify_index = change.index;
    change.put_kv(entry);
}
