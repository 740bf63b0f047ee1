//! Election backoff for slow disks.
//!
//! An election takes four sequential syncs: the candidate and a voter each persist the vote, and persist it again once
//! the candidate has won. If that takes longer than the election timeout, every election is interrupted by the next.
//!
//! This module decides how long a server waits after voting before it starts an election. It never delays granting a
//! vote to another server, and does not delay the first two elections on healthy disks.

use std::time::Duration;

use openraft::AsyncRuntime;
use parking_lot::Mutex;
use tokio::time::Instant;
use weft_base::{Backoff, jittered};

use crate::runtime::RaftRuntime;

/// Number of syncs that an election still needs after its first sync.
const SYNCS_LEFT: u32 = 3;
/// Number of consecutive failed elections allowed before backing off. Occasional split votes are normal in a healthy
/// cluster.
const ELECTIONS_BEFORE_BACKOFF: u32 = 2;
/// Backoff after repeated failed elections, which can be caused by slow disks on other servers. Jitter makes the delay
/// up to twice as long.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(4));
/// Timeout for a vote reply, including the time the voter needs to sync its vote.
pub(crate) const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct ElectionBackoff(Mutex<RecentElections>);

#[derive(Default)]
struct RecentElections {
    /// Number of votes cast since the last successful election.
    undecided: u32,
    paused_until: Option<Instant>,
}

impl ElectionBackoff {
    /// Records that a vote was persisted in `sync` time, and sets the delay before the next election.
    pub(crate) fn record_vote(&self, has_won: bool, sync: Duration) {
        let mut recent = self.0.lock();
        let elections = recent.undecided.saturating_add(u32::from(!has_won));
        recent.undecided = if has_won { 0 } else { elections };
        let pause = jittered(
            pause(elections, sync),
            1.0..=2.0,
            &mut RaftRuntime::thread_rng(),
        );
        recent.paused_until = Some(Instant::now() + pause);
    }

    pub(crate) fn may_start_election(&self) -> bool {
        self.0
            .lock()
            .paused_until
            .is_none_or(|until| Instant::now() >= until)
    }
}

fn pause(elections: u32, sync: Duration) -> Duration {
    let failure_backoff = match elections.saturating_sub(ELECTIONS_BEFORE_BACKOFF) {
        0 => Duration::ZERO,
        failures => BACKOFF.pause_after(failures),
    };
    failure_backoff.max(sync * SYNCS_LEFT).min(BACKOFF.max())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_with_sync_time_and_failed_elections() {
        let millis = |elections, sync| pause(elections, Duration::from_millis(sync)).as_millis();
        assert_eq!([millis(1, 2), millis(2, 2), millis(1, 300)], [6, 6, 900]);
        assert!(millis(3, 2) >= 200 && millis(4, 2) == 2 * millis(3, 2));
        assert_eq!([millis(100, 2), millis(1, 60_000)], [4_000, 4_000]);
    }
}
