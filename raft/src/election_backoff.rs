//! Longer pauses between elections while disks are slow.
//!
//! An election takes four syncs in a row: the candidate and a voter each save the vote, and save it again once it has won. If
//! that takes longer than the election timeout, each election ends the one before.
//!
//! Owns: how long this server stands for no election after it has voted.
//! Never: delays a vote for another server, or the first two elections on healthy disks.

use std::time::Duration;

use openraft::AsyncRuntime;
use parking_lot::Mutex;
use tokio::time::Instant;
use weft_base::{Backoff, jittered};

use crate::runtime::RaftRuntime;

/// Syncs of an election that follow the first one.
const SYNCS_LEFT: u32 = 3;
/// Elections in a row that may fail without a longer pause: healthy servers split their votes now and then.
const PROMPT_ELECTIONS: u32 = 2;
/// For the case that the disks of others are slow. The pause is up to twice as long, at random.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(4));
/// Maximum time for the reply of a voter, which includes its sync.
pub(crate) const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct ElectionBackoff(Mutex<RecentElections>);

#[derive(Default)]
struct RecentElections {
    /// Votes since the last one that has won.
    undecided: u32,
    paused_until: Option<Instant>,
}

impl ElectionBackoff {
    /// Records that saving a vote took `sync`.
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

    pub(crate) fn may_stand(&self) -> bool {
        self.0
            .lock()
            .paused_until
            .is_none_or(|until| Instant::now() >= until)
    }
}

fn pause(elections: u32, sync: Duration) -> Duration {
    let of_failures = match elections.saturating_sub(PROMPT_ELECTIONS) {
        0 => Duration::ZERO,
        failures => BACKOFF.pause_after(failures),
    };
    of_failures.max(sync * SYNCS_LEFT).min(BACKOFF.max())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_time_of_a_sync_and_with_failed_elections() {
        let millis = |elections, sync| pause(elections, Duration::from_millis(sync)).as_millis();
        assert_eq!([millis(1, 2), millis(2, 2), millis(1, 300)], [6, 6, 900]);
        assert!(millis(3, 2) >= 200 && millis(4, 2) == 2 * millis(3, 2));
        assert_eq!([millis(100, 2), millis(1, 60_000)], [4_000, 4_000]);
    }
}
