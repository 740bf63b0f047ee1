//! Clients that compete for locks, using a new session for each attempt.
//!
//! Records the intervals during which each client is certain to hold a lock, and checks that these intervals do not
//! overlap.

use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tokio::time::{Instant, sleep};
use weft_proto::v1::stamped::Command;
use weft_proto::v1::{KvEntry, KvVerb, Session, SessionCreate, SessionDestroy};

use super::client::ClusterClient;

/// The node to which all sessions belong.
pub(super) const SESSION_NODE: &str = "clients";
const LOCKS: u64 = 2;
/// Maximum number of attempts to destroy a session. Far more than needed even under faults, because a leftover session
/// would keep its lock.
const ATTEMPTS_MAX: usize = 1_000;

/// An interval during which a session held a lock.
pub(super) struct LockInterval {
    lock: u64,
    session: String,
    /// Start of the interval, taken after the client received the reply to its lock request.
    from: Instant,
    /// End of the interval, taken before the client releases the lock or destroys the session.
    until: Instant,
}

/// Builds a command that creates a session without a TTL.
pub(super) fn create_session(id: String) -> Command {
    Command::SessionCreate(SessionCreate {
        session: Some(Session {
            id,
            node: SESSION_NODE.to_owned(),
            ..Session::default()
        }),
    })
}

/// Repeatedly acquires and releases locks until `end`.
///
/// Fails if a read does not show this client's lock, or if a session cannot be destroyed.
pub(super) async fn use_locks(
    mut client: ClusterClient,
    end: Instant,
) -> Result<Vec<LockInterval>, String> {
    let mut intervals = Vec::new();
    for number in 0.. {
        if Instant::now() >= end {
            break;
        }
        let session = format!("locker-{}-{number}", client.machine);
        if client.write(create_session(session.clone())).await.is_ok() {
            let lock = client.rng.random_range(0..LOCKS);
            intervals.extend(acquire_and_release(&mut client, lock, &session).await?);
        }
        // Always destroy the session. This resolves requests with an unknown outcome, because a destroyed session
        // cannot acquire a lock.
        let destroy = Command::SessionDestroy(SessionDestroy { id: session });
        client.write_until_done(&destroy, ATTEMPTS_MAX).await?;
        sleep(Duration::from_millis(client.rng.random_range(1..100))).await;
    }
    Ok(intervals)
}

/// Tries to acquire a lock and holds it for a random time.
async fn acquire_and_release(
    client: &mut ClusterClient,
    lock: u64,
    session: &str,
) -> Result<Option<LockInterval>, String> {
    let entry = KvEntry {
        key: Bytes::from(format!("lock-{lock}")),
        value: Bytes::copy_from_slice(session.as_bytes()),
        session: session.to_owned(),
        ..KvEntry::default()
    };
    if client.write_key(KvVerb::Lock, entry.clone()).await != Ok(true) {
        return Ok(None);
    }
    let from = Instant::now();
    sleep(Duration::from_millis(client.rng.random_range(1..200))).await;
    if let Some(found) = client.read_key(entry.key.clone()).await {
        let holder = found.map(|found| found.session.clone());
        if holder.as_deref() != Some(session) {
            return Err(format!(
                "{session} has locked {lock}, but a read shows {holder:?}"
            ));
        }
    }
    let until = Instant::now();
    if client.rng.random_bool(0.5) {
        // Ignore errors, because destroying the session also releases the lock.
        client.write_key(KvVerb::Unlock, entry).await.ok();
    }
    Ok(Some(LockInterval {
        lock,
        session: session.to_owned(),
        from,
        until,
    }))
}

/// Checks that each lock had at most one holder at any time. Fails if two intervals overlap.
pub(super) fn check_mutual_exclusion(mut intervals: Vec<LockInterval>) -> Result<(), String> {
    intervals.sort_by_key(|interval| (interval.lock, interval.from));
    for pair in intervals.windows(2) {
        let first = &pair[0];
        let second = &pair[1];
        if first.lock == second.lock && second.from < first.until {
            return Err(format!(
                "sessions {} and {} held lock {} at the same time",
                first.session, second.session, first.lock
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_lock_intervals_are_detected() {
        let begun = Instant::now();
        let interval = |lock, from, until| LockInterval {
            lock,
            session: format!("from {from}"),
            from: begun + Duration::from_secs(from),
            until: begun + Duration::from_secs(until),
        };
        assert_eq!(
            check_mutual_exclusion(vec![
                interval(1, 3, 5),
                interval(1, 1, 3),
                interval(2, 2, 4)
            ]),
            Ok(())
        );
        assert!(
            check_mutual_exclusion(vec![
                interval(1, 3, 5),
                interval(2, 1, 2),
                interval(1, 1, 4)
            ])
            .is_err()
        );
    }
}
