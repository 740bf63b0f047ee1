//! Leader task that garbage-collects tombstones that no blocking query can still depend on.
//!
//! It periodically records the current index, and proposes a log entry that removes the tombstones older than the TTL.

use std::collections::VecDeque;
use std::time::Duration;

use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::server_core::ServerCore;

/// Interval at which the current index is recorded. Consul also uses 30 s.
const MARK_INTERVAL: Duration = Duration::from_secs(30);

pub(super) async fn run(server: &ServerCore) {
    let mut marks: VecDeque<(Duration, u64)> = VecDeque::new();
    loop {
        tokio::time::sleep(MARK_INTERVAL).await;
        let now = server.clock.monotonic();
        marks.push_back((now, server.state().index().get()));
        let Some(up_to_index) = take_expired_marks(&mut marks, now, server.config.tombstone_ttl)
        else {
            continue;
        };
        if server.state().has_tombstones() {
            super::propose(
                server,
                "tombstones",
                Command::TombstoneReap(v1::TombstoneReap { up_to_index }),
            )
            .await;
        }
    }
}

/// Removes the marks that are older than `ttl` and returns the index of the newest removed mark.
fn take_expired_marks(
    marks: &mut VecDeque<(Duration, u64)>,
    now: Duration,
    ttl: Duration,
) -> Option<u64> {
    let mut newest = None;
    while let Some((at, index)) = marks.front().copied() {
        if now.saturating_sub(at) < ttl {
            break;
        }
        newest = Some(index);
        marks.pop_front();
    }
    newest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_marks_older_than_ttl_expire() {
        let s = Duration::from_secs;
        let mut marks = VecDeque::from([(s(0), 10), (s(30), 20), (s(60), 30)]);
        assert_eq!(take_expired_marks(&mut marks, s(29), s(30)), None);
        assert_eq!(take_expired_marks(&mut marks, s(60), s(30)), Some(20));
        assert_eq!(marks, [(s(60), 30)]);
    }
}
