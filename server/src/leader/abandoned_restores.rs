//! Abandoned restores: discards the staged data of a restore that makes no progress.
//!
//! Owns: noticing that a staged restore makes no progress.
//! Never: ends a restore that does; a restore continues across a change of leader.

use std::time::Duration;

use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::server_core::ServerCore;

const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Longer than any single write can take. Until then, up to 2 GiB stay in memory.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

pub(super) async fn run(server: &ServerCore) {
    let mut progress = RestoreProgress::default();
    loop {
        tokio::time::sleep(server.clock.until_tick(PROGRESS_CHECK_INTERVAL)).await;
        let now = server.clock.monotonic();
        let Some(restore_id) = progress.abandoned(now, server.state().staged_restore()) else {
            continue;
        };
        tracing::warn!(restore.id = %restore_id, reason = "restore.abandoned", "this restore made no progress; discarding it");
        let abort = Command::RestoreAbort(v1::RestoreAbort { restore_id });
        super::propose(server, "restores", abort).await;
    }
}

/// When the current restore last made progress, its id and its staged bytes.
#[derive(Default)]
struct RestoreProgress(Option<(Duration, String, u64)>);

impl RestoreProgress {
    /// Returns the id of a restore that was abandoned. `staged`: the current restore and its bytes so far.
    fn abandoned(&mut self, now: Duration, staged: Option<(&str, u64)>) -> Option<String> {
        let Some((id, bytes)) = staged else {
            self.0 = None;
            return None;
        };
        match &self.0 {
            Some((since, seen, there)) if seen == id && *there == bytes => {
                (now.saturating_sub(*since) >= ABANDONED_AFTER).then(|| id.to_owned())
            }
            _ => {
                self.0 = Some((now, id.to_owned(), bytes));
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_restore_that_stands_still_is_given_up() {
        let mut progress = RestoreProgress::default();
        let mut look = |seconds, staged| progress.abandoned(Duration::from_secs(seconds), staged);
        assert_eq!(look(0, Some(("r", 10))), None);
        assert_eq!(look(59, Some(("r", 10))), None);
        assert_eq!(look(60, Some(("r", 11))), None, "it goes on");
        assert_eq!(look(119, Some(("r", 11))), None);
        assert_eq!(look(121, Some(("r", 11))), Some("r".into()));
        assert_eq!(look(122, None), None);
        assert_eq!(look(123, Some(("r", 11))), None, "begun anew");
        assert_eq!(look(190, Some(("s", 11))), None, "another");
    }
}
