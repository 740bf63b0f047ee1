//! Discards the staged data of a restore that has stopped making progress.
//!
//! A restore that is still progressing is never aborted, and continues across a leader change.

use std::time::Duration;

use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::server_core::ServerCore;

const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time without progress after which a restore is aborted. Longer than any single write can take. Until the abort, up
/// to 2 GiB of staged data remains in memory.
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

/// The time of the current restore's last progress, its id, and the number of staged bytes.
#[derive(Default)]
struct RestoreProgress(Option<(Duration, String, u64)>);

impl RestoreProgress {
    /// Returns the id of the restore if it was abandoned. `staged` contains the current restore's id and staged byte
    /// count.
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
    fn restore_is_abandoned_only_when_it_makes_no_progress() {
        let mut progress = RestoreProgress::default();
        let mut check_at =
            |seconds, staged| progress.abandoned(Duration::from_secs(seconds), staged);
        assert_eq!(check_at(0, Some(("r", 10))), None);
        assert_eq!(check_at(59, Some(("r", 10))), None);
        assert_eq!(check_at(60, Some(("r", 11))), None, "it goes on");
        assert_eq!(check_at(119, Some(("r", 11))), None);
        assert_eq!(check_at(121, Some(("r", 11))), Some("r".into()));
        assert_eq!(check_at(122, None), None);
        assert_eq!(check_at(123, Some(("r", 11))), None, "begun anew");
        assert_eq!(check_at(190, Some(("s", 11))), None, "another");
    }
}
