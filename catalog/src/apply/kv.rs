//! Applies key/value commands: set, compare-and-set, lock, unlock, renew and delete.
//!
//! Deletions leave tombstones so that query indexes never decrease. The HTTP API validates the key format and the 512
//! KiB size limit before proposing a command.
//!
//! See the Consul HTTP API, "KV Store".

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, KvCommand, KvEntry, KvVerb};

use crate::keys;
use crate::refusal::{CatalogCommandResult, applied, conflict, internal, invalid, not_found};
use crate::rows::StateChange;
use crate::state::key_journal::ChangedKeys;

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
            set(change, entry, command.ttl_millis)?;
            true
        }
        KvVerb::Cas => cas(change, entry, command.ttl_millis)?,
        KvVerb::Renew => renew(change, entry, command.ttl_millis)?,
        KvVerb::Persist => persist(change, entry)?,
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
    if verdict {
        purge_history(change, command);
    }
    Ok(applied(verdict))
}

/// Erases the history of the keys that `command` has deleted, if the command requests that.
pub(crate) fn purge_history(change: &mut StateChange<'_>, command: &KvCommand) {
    let Some(entry) = command.entry.as_ref().filter(|_| command.purge) else {
        return;
    };
    let versions = &mut Arc::make_mut(&mut change.state.history).keys;
    match command.verb() {
        KvVerb::Delete | KvVerb::DeleteCas => versions.trim(&entry.key, 0),
        KvVerb::DeleteTree => versions.purge_prefix(&entry.key),
        _ => {}
    }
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

/// Writes the value, the flags and the TTL. A TTL of 0 removes the key's TTL. Locks are advisory, so the write succeeds
/// on a locked key and the lock remains held.
pub(crate) fn set(
    change: &mut StateChange<'_>,
    wanted: &KvEntry,
    ttl_millis: u64,
) -> Result<(), v1::Refusal> {
    let before = change.state.kv.get(&wanted.key[..]);
    let session = before
        .map(|before| before.session.clone())
        .unwrap_or_default();
    // The expiry would end the lock without a lock-delay, while the holder still relies on it.
    if ttl_millis > 0 && !session.is_empty() {
        return Err(conflict(
            "kv.ttl.locked",
            "a locked key cannot have a TTL: release the lock, or use a session with the behavior delete",
        ));
    }
    let lock_index = before.map_or(0, |before| before.lock_index);
    write(change, wanted, session, lock_index, ttl_millis);
    Ok(())
}

/// Restarts the key's TTL, and replaces the TTL unless `ttl_millis` is 0. Returns `false` if the key's modify index is
/// not the expected index.
pub(crate) fn renew(
    change: &mut StateChange<'_>,
    wanted: &KvEntry,
    ttl_millis: u64,
) -> Result<bool, v1::Refusal> {
    let Some(stored) = expected_entry(change, wanted)? else {
        return Ok(false);
    };
    let ttl_millis = match ttl_millis {
        0 => change.state.key_expiries.ttl_millis(&stored.key),
        given => given,
    };
    if ttl_millis == 0 {
        let key = String::from_utf8_lossy(&stored.key);
        return Err(conflict(
            "kv.ttl.missing",
            format!("key {key:?} has no TTL to renew: specify a TTL"),
        ));
    }
    set(change, &stored, ttl_millis).map(|()| true)
}

/// Removes the key's TTL. Returns `false` if the key's modify index is not the expected index.
pub(crate) fn persist(change: &mut StateChange<'_>, wanted: &KvEntry) -> Result<bool, v1::Refusal> {
    match expected_entry(change, wanted)? {
        Some(stored) => set(change, &stored, 0).map(|()| true),
        None => Ok(false),
    }
}

/// Returns the stored entry, or `None` if `wanted.modify_index` is neither 0 nor the entry's modify index.
fn expected_entry(
    change: &StateChange<'_>,
    wanted: &KvEntry,
) -> Result<Option<Arc<KvEntry>>, v1::Refusal> {
    let stored = change.state.kv.get(&wanted.key[..]).ok_or_else(|| {
        let key = String::from_utf8_lossy(&wanted.key);
        not_found(
            "kv.key.unknown",
            format!("key {key:?} does not exist, or has expired"),
        )
    })?;
    let is_expected = [0, stored.modify_index].contains(&wanted.modify_index);
    Ok(is_expected.then(|| stored.clone()))
}

/// Writes the entry and restarts its TTL. If the entry and the length of its TTL are unchanged, this neither advances
/// its index nor wakes watchers.
fn write(
    change: &mut StateChange<'_>,
    wanted: &KvEntry,
    session: String,
    lock_index: u64,
    ttl_millis: u64,
) {
    let before = change.state.kv.get(&wanted.key[..]).cloned();
    let before = before.as_deref();
    if let Some(before) = before
        && before.flags == wanted.flags
        && before.session == session
        && before.lock_index == lock_index
        && before.value == wanted.value
        && change.state.key_expiries.ttl_millis(&before.key) == ttl_millis
    {
        change.set_key_ttl(&before.key, ttl_millis);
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
    let entry = KvEntry {
        key,
        value,
        flags: wanted.flags,
        session,
        lock_index,
        create_index,
        modify_index,
    };
    change.record_key_version(before, Some((&entry, ttl_millis)));
    change.set_key_ttl(&entry.key, ttl_millis);
    change.put_kv(entry);
}

/// Writes the entry if the key's modify index equals `wanted.modify_index`. An index of 0 requires that the key does
/// not exist.
pub(crate) fn cas(
    change: &mut StateChange<'_>,
    wanted: &KvEntry,
    ttl_millis: u64,
) -> Result<bool, v1::Refusal> {
    let current = change
        .state
        .kv
        .get(&wanted.key[..])
        .map_or(0, |before| before.modify_index);
    if current != wanted.modify_index {
        return Ok(false);
    }
    set(change, wanted, ttl_millis).map(|()| true)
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
    write(change, wanted, holder, lock_index, 0);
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
    write(change, wanted, String::new(), lock_index, 0);
    Ok(true)
}

pub(crate) fn delete(change: &mut StateChange<'_>, key: &Bytes) {
    if change.drop_kv(key) {
        let key = Bytes::copy_from_slice(key);
        let state = &mut *change.state;
        state.key_tombstones.insert(key.clone(), change.index);
        state.key_journal.push(change.index, ChangedKeys::Key(key));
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
    let prefix = Bytes::copy_from_slice(prefix);
    let state = &mut *change.state;
    state.tree_tombstones.insert(prefix.clone(), change.index);
    state
        .key_journal
        .push(change.index, ChangedKeys::Tree(prefix));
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
