//! Clients that compete for locks, each time with a new session.
//!
//! Owns: when a client knew that its session held a lock, and the check that no other session held it meanwhile.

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
/// Attempts to end a session: far more than a cluster under faults needs. A session that does not end keeps its lock.
const ATTEMPTS_MAX: usize = 1_000;

/// A time during which a session held a lock.
pub(super) struct LockHold {
    lock: u64,
    session: String,
    /// After the reply to the client that locked it.
    from: Instant,
    /// Before the client unlocks it, or ends the session.
    until: Instant,
}

/// A command that creates a session without a TTL.
pub(super) fn create_session(id: String) -> Command {
    Command::SessionCreate(SessionCreate {
        session: Some(Session {
            id,
            node: SESSION_NODE.to_owned(),
            ..Session::default()
        }),
    })
}

/// Locks and unlocks until `end`.
///
/// Errors: a read that did not show this client's lock, or a session that could not be ended.
pub(super) async fn use_locks(
    mut client: ClusterClient,
    end: Instant,
) -> Result<Vec<LockHold>, String> {
    let mut holds = Vec::new();
    for number in 0.. {
        if Instant::now() >= end {
            break;
        }
        let session = format!("locker-{}-{number}", client.machine);
        if client.write(create_session(session.clone())).await.is_ok() {
            let lock = client.rng.random_range(0..LOCKS);
            holds.extend(hold(&mut client, lock, &session).await?);
        }
        // Whatever is not known ends here: a session that does not exist cannot get a lock.
        let destroy = Command::SessionDestroy(SessionDestroy { id: session });
        client.write_until_done(&destroy, ATTEMPTS_MAX).await?;
        sleep(Duration::from_millis(client.rng.random_range(1..100))).await;
    }
    Ok(holds)
}

/// Tries to lock, and keeps the lock for a while.
async fn hold(
    client: &mut ClusterClient,
    lock: u64,
    session: &str,
) -> Result<Option<LockHold>, String> {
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
        // Without a result, the end of the session unlocks it.
        client.write_key(KvVerb::Unlock, entry).await.ok();
    }
    Ok(Some(LockHold {
        lock,
        session: session.to_owned(),
        from,
        until,
    }))
}

/// Checks that each lock had at most one holder at any time.
///
/// Errors: two holders at the same time.
pub(super) fn check_holds(mut holds: Vec<LockHold>) -> Result<(), String> {
    holds.sort_by_key(|hold| (hold.lock, hold.from));
    for pair in holds.windows(2) {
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
    fn two_holders_at_the_same_time_are_found() {
        let begun = Instant::now();
        let hold = |lock, from, until| LockHold {
            lock,
            session: format!("from {from}"),
            from: begun + Duration::from_secs(from),
            until: begun + Duration::from_secs(until),
        };
        assert_eq!(
            check_holds(vec![hold(1, 3, 5), hold(1, 1, 3), hold(2, 2, 4)]),
            Ok(())
        );
        assert!(check_holds(vec![hold(1, 3, 5), hold(2, 1, 2), hold(1, 1, 4)]).is_err());
    }
}
