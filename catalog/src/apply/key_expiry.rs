//! Expires keys with a TTL, and versions in the history of keys.
//!
//! This module runs no timers. The leader proposes a `KvExpire` command when [`CatalogState::needs_key_expiry`] returns
//! `true`, and the command deletes whatever is due when it is applied. A renewal that precedes the command in the log
//! therefore always takes effect (ADR 85).

use std::sync::Arc;

use bytes::Bytes;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::outcome;
use weft_proto::v1::stamped::Command;

use super::kv;
use crate::rows::StateChange;
use crate::state::CatalogState;

/// Maximum number of keys, and of versions, that one command deletes.
pub const EXPIRIES_PER_COMMAND_MAX: usize = 1_024;

/// Maximum time between two log entries while keys have a TTL. The time since the last entry is lost in an election, so
/// this interval bounds how much an election delays an expiry beyond the outage itself.
const TIME_MARK_INTERVAL_MILLIS: u64 = 5_000;

impl CatalogState {
    /// Returns `true` if the leader should propose a `KvExpire` command at the cluster time `now`.
    #[must_use]
    pub fn needs_key_expiry(&self, now: UnixMillis) -> bool {
        let idle_millis = now.get().saturating_sub(self.scalars.cluster_time);
        self.key_expiries.due(now.get()).next().is_some()
            || self.history.keys.has_expired(now.get())
            || (!self.key_expiries.is_empty() && idle_millis >= TIME_MARK_INTERVAL_MILLIS)
    }

    /// Gives every key its full TTL again, because the state may lack later renewals.
    pub(super) fn restart_key_ttls(&mut self) {
        self.key_expiries = Arc::new(self.key_expiries.restarted(self.scalars.cluster_time));
    }
}

pub(super) fn expire(change: &mut StateChange<'_>, now: UnixMillis) -> outcome::Result {
    let due = change.state.key_expiries.due(now.get());
    let keys: Vec<Bytes> = due.take(EXPIRIES_PER_COMMAND_MAX).cloned().collect();
    for key in &keys {
        kv::delete(change, key);
    }
    if change.state.history.keys.has_expired(now.get()) {
        let versions = &mut Arc::make_mut(&mut change.state.history).keys;
        versions.expire(now.get(), EXPIRIES_PER_COMMAND_MAX);
    }
    outcome::Result::ExpiredKeys(keys.len() as u64)
}

/// Excludes the `passed` milliseconds since the previous entry from all TTLs, unless an established leader has measured
/// them. A leader announces itself after an election, a loss of quorum or a pause, but clients' writes may precede that
/// announcement in the log.
pub(super) fn discount_leaderless_time(
    state: &mut CatalogState,
    command: &Command,
    term: u64,
    passed: u64,
) {
    let is_leaderless =
        matches!(command, Command::LeaderStart(_)) || term > state.scalars.leader_term;
    if is_leaderless && !state.key_expiries.is_empty() {
        Arc::make_mut(&mut state.key_expiries).pause(passed);
    }
}
