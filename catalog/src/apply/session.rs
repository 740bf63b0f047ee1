//! Creates, renews and expires sessions, and applies lock-delays to the keys of invalidated sessions.
//!
//! All times are in cluster time, which the leader writes into each log entry. Replicas therefore agree on whether a
//! TTL or lock-delay has elapsed, even after a leader change.
//!
//! This module runs no timers. Deadlines are part of the replicated state: the leader proposes an expiry, and this
//! module checks that it still applies.
//!
//! See the Consul docs, "Sessions and distributed locks", and ADR 3.

use bytes::Bytes;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, outcome};

use crate::apply::register::missing_node;
use crate::apply::{kv, prepared_query};
use crate::keys::{self, FoldedName, NamePair, NamePairRef, NameTriple};
use crate::refusal::{CatalogCommandResult, applied, conflict, internal, invalid, not_found, unit};
use crate::rows::StateChange;

/// Maximum lock-delay (60 s).
pub const LOCK_DELAY_MILLIS_MAX: u64 = 60_000;

pub(crate) fn create(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::SessionCreate,
) -> CatalogCommandResult {
    let Some(wanted) = &command.session else {
        return Err(invalid("session.missing", "Missing session"));
    };
    check_new(change, wanted)?;
    let node = keys::name(&wanted.node);
    let machine = change
        .state
        .nodes
        .get(&node)
        .cloned()
        .ok_or_else(missing_node)?;
    for check in wanted.node_checks.iter().chain(&wanted.service_checks) {
        check_is_alive(change, &node, check)?;
    }
    let mut session = wanted.clone();
    session.node.clone_from(&machine.name);
    if session.behavior.is_empty() {
        "release".clone_into(&mut session.behavior);
    }
    session.lock_delay_millis = session.lock_delay_millis.min(LOCK_DELAY_MILLIS_MAX);
    session.create_index = change.index;
    session.modify_index = change.index;
    session.renewed_at_millis = now.get();
    session.renewal_epoch = 1;
    change.put_session(session.clone(), true);
    Ok(outcome::Result::Session(session))
}

fn check_new(change: &StateChange<'_>, wanted: &v1::Session) -> Result<(), v1::Refusal> {
    if wanted.id.is_empty() {
        return Err(invalid("session.id.missing", "Must provide session ID"));
    }
    if !matches!(wanted.behavior.as_str(), "" | "release" | "delete") {
        return Err(invalid(
            "session.behavior",
            format!("Invalid Behavior setting '{}'", wanted.behavior),
        ));
    }
    if change
        .state
        .sessions
        .contains_key(keys::fold(&wanted.id).as_ref())
    {
        return Err(conflict(
            "session.id.exists",
            format!("Session id \"{}\" exists already", wanted.id),
        ));
    }
    Ok(())
}

fn check_is_alive(
    change: &StateChange<'_>,
    node: &FoldedName,
    check: &str,
) -> Result<(), v1::Refusal> {
    match change
        .state
        .checks
        .get(&NamePairRef(node, &keys::fold(check)))
    {
        None => Err(internal(
            "session.check.missing",
            format!("Missing check '{check}' registration"),
        )),
        Some(row) if row.status == "critical" => Err(internal(
            "session.check.critical",
            format!("Check '{check}' is in critical state"),
        )),
        Some(_) => Ok(()),
    }
}

/// Destroys a session. Succeeds even if the session does not exist.
pub(crate) fn destroy(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::SessionDestroy,
) -> CatalogCommandResult {
    invalidate(change, now, &keys::name(&command.id));
    Ok(unit())
}

/// Resets the session's TTL. A renewal neither advances any index nor wakes watchers.
pub(crate) fn renew(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::SessionRenew,
) -> CatalogCommandResult {
    let Some(before) = change.state.sessions.get(keys::fold(&command.id).as_ref()) else {
        return Err(not_found(
            "session.unknown",
            format!("Session id \"{}\" not found", command.id),
        ));
    };
    let session = renewed(before, now);
    change.put_session(session.clone(), false);
    Ok(outcome::Result::Session(session))
}

fn renewed(before: &v1::Session, now: UnixMillis) -> v1::Session {
    let mut session = before.clone();
    session.renewed_at_millis = now.get();
    session.renewal_epoch += 1;
    session
}

/// Expires a session that was not renewed. The leader proposes this after twice the TTL. The command is ignored if the
/// session has since been renewed, a newer leader exists, or the TTL has not elapsed in cluster time.
pub(crate) fn expire(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::SessionExpire,
) -> CatalogCommandResult {
    let key = keys::name(&command.id);
    let due = change.state.sessions.get(&key).is_some_and(|session| {
        session.ttl_millis > 0
            && session.renewal_epoch == command.renewal_epoch
            && now.get() >= session.renewed_at_millis.saturating_add(session.ttl_millis)
    });
    if !due || command.term < change.state.scalars.leader_term {
        return Ok(applied(false));
    }
    invalidate(change, now, &key);
    Ok(applied(true))
}

/// Resets the TTL of every session when a new leader takes over, so that an election does not expire sessions early.
pub(crate) fn restart_ttls(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    term: u64,
) -> CatalogCommandResult {
    change.state.scalars.leader_term = change.state.scalars.leader_term.max(term);
    let armed: Vec<FoldedName> = change
        .state
        .deadlines
        .iter()
        .map(|(_, id)| id.clone())
        .collect();
    for id in armed {
        if let Some(before) = change.state.sessions.get(&id) {
            let session = renewed(before, now);
            change.put_session(session, false);
        }
    }
    Ok(unit())
}

/// Extends all active lock-delays by `passed` milliseconds after an entry has advanced cluster time by that amount to
/// `now`. This preserves the remaining duration of each lock-delay, so that it does not expire early (ADR 28).
pub(crate) fn extend_lock_delays(change: &mut StateChange<'_>, now: UnixMillis, passed: u64) {
    let before = now.get().saturating_sub(passed);
    let running: Vec<(Bytes, u64)> = change
        .state
        .lock_delays
        .iter()
        .filter(|(_, until)| **until > before)
        .map(|(key, until)| (key.clone(), until.saturating_add(passed)))
        .collect();
    for (key, until) in running {
        change.state.lock_delays.insert(key, until);
    }
}

/// Invalidates a session: releases or deletes the keys that it holds, and starts their lock-delay.
pub(crate) fn invalidate(change: &mut StateChange<'_>, now: UnixMillis, id: &FoldedName) {
    let Some(session) = change.state.sessions.get(id).cloned() else {
        return;
    };
    change.drop_session(id);
    prepared_query::drop_queries_of_session(change, id);
    let held: Vec<Bytes> = change
        .state
        .keys_by_session
        .range((id.clone(), Bytes::new())..)
        .take_while(|(holder, _)| holder == id)
        .map(|(_, key)| key.clone())
        .collect();
    for key in held {
        if session.behavior == "delete" {
            kv::delete(change, &key);
        } else {
            kv::release(change, &key);
        }
        if session.lock_delay_millis > 0 {
            let until = now.get().saturating_add(session.lock_delay_millis);
            change.state.lock_delays.insert(key, until);
        }
    }
}

/// Invalidates every session of a node that is being removed.
pub(crate) fn invalidate_by_node(change: &mut StateChange<'_>, now: UnixMillis, node: &FoldedName) {
    invalidate_older(change, now, node, u64::MAX);
}

/// Invalidates the sessions of a node that were created at or before catalog index `as_of`.
pub(crate) fn invalidate_older(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    node: &FoldedName,
    as_of: u64,
) {
    let sessions = &change.state.sessions;
    let is_older = |id: &FoldedName| {
        sessions
            .get(id)
            .is_some_and(|session| session.create_index <= as_of)
    };
    let ids: Vec<FoldedName> = change
        .state
        .sessions_by_node
        .range(NamePair(node.clone(), "".into())..)
        .take_while(|key| key.0 == *node)
        .map(|key| key.1.clone())
        .filter(is_older)
        .collect();
    for id in ids {
        invalidate(change, now, &id);
    }
}

/// Invalidates every session that depends on a check, after the check became critical or was removed.
pub(crate) fn invalidate_by_check(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    node: &FoldedName,
    check: &FoldedName,
) {
    let ids: Vec<FoldedName> = change
        .state
        .sessions_by_check
        .range(NameTriple(node.clone(), check.clone(), "".into())..)
        .take_while(|key| key.0 == *node && key.1 == *check)
        .map(|key| key.2.clone())
        .collect();
    for id in ids {
        invalidate(change, now, &id);
    }
}
