//! Leader task that expires sessions that were not renewed.
//!
//! As in Consul, a session expires after twice its TTL. The deadlines are part of the replicated state and use cluster
//! time ([`weft_catalog::SessionDeadline`]).
//!
//! All timers restart after an election, a pause of the leader or a loss of quorum, because clients could not renew
//! their sessions during that time. This task only proposes expiries: the state machine checks the renewal epoch again
//! when it applies them.

use std::time::Duration;

use weft_catalog::CatalogState;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::server_core::ServerCore;
use crate::time::quorum_history::QuorumHistory;

const TICK: Duration = Duration::from_millis(250);
/// A gap between ticks longer than this means that the process was paused and could not receive renewals.
const PAUSE_DETECTED_AFTER: Duration = Duration::from_secs(2);
/// Maximum time that one tick may spend on expiries.
const EXPIRY_TIME_MAX: Duration = Duration::from_secs(1);
/// Maximum number of expiries per tick. The remaining sessions expire in the next tick.
const EXPIRIES_PER_TICK_MAX: usize = 256;

/// The action that the leader takes on sessions in one tick.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SessionStep {
    /// Do nothing, because clients cannot renew their sessions without a quorum.
    Wait,
    RestartTimers,
    ExpireDue,
}

/// Chooses the action for this tick. `started_in` is the [`QuorumHistory::period`] in which the timers were last
/// restarted.
pub(crate) fn next_step(started_in: Option<u64>, quorum: QuorumHistory) -> SessionStep {
    match quorum.period() {
        None => SessionStep::Wait,
        period if period == started_in => SessionStep::ExpireDue,
        Some(_) => SessionStep::RestartTimers,
    }
}

pub(super) async fn run(server: &ServerCore) {
    let mut started_in = server.quorum_history().period();
    loop {
        // Measure only the sleep, so that time spent on a burst of expiries is not mistaken for a pause.
        let before = server.clock.monotonic();
        tokio::time::sleep(server.clock.until_tick(TICK)).await;
        let gap = server.clock.monotonic().saturating_sub(before);
        if gap > PAUSE_DETECTED_AFTER {
            tracing::warn!(gap = ?gap, "this leader was paused; session timers start over");
            server.quorum.lock().record_outage(before + gap, gap);
        }
        let quorum = server.quorum_history();
        match next_step(started_in, quorum) {
            SessionStep::Wait => {}
            SessionStep::RestartTimers => {
                super::propose_leader_start(server).await;
                started_in = quorum.period();
            }
            SessionStep::ExpireDue => {
                expire_due(server).await;
                super::key_expiry::expire_due(server).await;
            }
        }
    }
}

/// Returns the commands that expire the sessions that are due at cluster time `now`.
pub(crate) fn due_sessions(
    state: &CatalogState,
    now: UnixMillis,
    term: u64,
) -> Vec<v1::SessionExpire> {
    let due = state
        .session_deadlines()
        .take_while(|due| due.deadline <= now);
    due.take(EXPIRIES_PER_TICK_MAX)
        .map(|due| v1::SessionExpire {
            id: due.id,
            renewal_epoch: due.renewal_epoch,
            term,
        })
        .collect()
}

async fn expire_due(server: &ServerCore) {
    let cluster_now = server
        .time
        .now(server.clock.monotonic(), server.clock.wall());
    let due = due_sessions(&server.state(), cluster_now, server.raft.status().term);
    let began = server.clock.monotonic();
    for expire in due {
        // After a stall, the remaining sessions may have been renewed, so check them again in the next tick.
        if server.clock.monotonic().saturating_sub(began) > EXPIRY_TIME_MAX {
            return;
        }
        tracing::info!(session.id = %expire.id, "session TTL expired");
        super::propose(server, "sessions", Command::SessionExpire(expire)).await;
    }
}
