//! Advances cluster time to real time after periods that no server counted, such as an outage of the whole cluster.
//!
//! A new leader determines the wall-clock time of a quorum and proposes one entry that advances cluster time to it. It
//! never relies on a single wall clock if there are other voters, and never moves cluster time backwards.
//!
//! See docs/adr/0028-cluster-time-never-runs-fast.md.

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use prost::Message;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;
use weft_raft::ProposalPriority;

use crate::member_calls::greet_members;
use crate::server_core::ServerCore;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum lag of cluster time that is corrected. Smaller lags are noise, because servers report whole seconds and
/// clocks differ slightly.
const BEHIND_MIN_MILLIS: u64 = 2_000;

/// Retries until cluster time has caught up, once per leadership term. After that, the leader advances cluster time
/// independently of its wall clock.
pub(super) async fn run(server: &ServerCore) {
    while !caught_up(server).await {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Advances cluster time to the quorum's wall-clock time if it is behind. Returns `true` if it has caught up.
async fn caught_up(server: &ServerCore) -> bool {
    let start = Command::LeaderStart(v1::LeaderStart::default());
    if server.state().cluster_version() < weft_catalog::required_cluster_version(&start) {
        return false;
    }
    let Some(real) = quorum_time(server).await else {
        return false;
    };
    let cluster = server.time.now(server.clock.monotonic(), real);
    let behind = real.get().saturating_sub(cluster.get());
    if behind < BEHIND_MIN_MILLIS {
        return true;
    }
    // Set the timestamp here instead of in `ServerCore::propose`, because the entry exists only to carry this time.
    // This server's cluster time advances when the entry is applied.
    let stamped = v1::Stamped {
        at_millis: real.get(),
        term: server.raft.status().term,
        command: Some(start),
        ..v1::Stamped::default()
    };
    let body = Bytes::from(stamped.encode_to_vec());
    let proposed = server.raft.propose_with(body, ProposalPriority::Essential);
    match proposed.await {
        Ok(_) => {
            tracing::info!(behind = ?Duration::from_millis(behind), "cluster time has caught up with real time; session timers start over");
            true
        }
        Err(cause) => {
            tracing::debug!(error = %cause, "cluster time could not be moved ahead yet");
            false
        }
    }
}

/// Returns the latest time that the clocks of a quorum of voters have reached, or `None` if too few voters respond.
async fn quorum_time(server: &ServerCore) -> Option<UnixMillis> {
    let status = server.raft.status();
    let others: Vec<_> = status.other_members().filter(|it| it.voter).collect();
    let hellos = greet_members(server, &others);
    let other_times = hellos
        .map(|(_, hello)| UnixMillis(hello.wall_millis))
        .collect()
        .await;
    let voters = others.len() + 1;
    reached_by_quorum(voters, server.clock.wall(), other_times)
}

fn reached_by_quorum(
    voters: usize,
    own: UnixMillis,
    mut times: Vec<UnixMillis>,
) -> Option<UnixMillis> {
    times.push(own);
    times.sort_unstable_by_key(|time| Reverse(*time));
    times.get(voters / 2).copied()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_proto::clock::{Clock, SystemClock};

    use super::*;
    use crate::config::{RaftLogBackend, ServerConfig, for_tests};
    use crate::error::ServerError;
    use crate::server::Server;

    #[test]
    fn quorum_time_ignores_single_wrong_clock() {
        let reached = |voters, own, others: &[u64]| {
            let others = others.iter().copied().map(UnixMillis).collect();
            reached_by_quorum(voters, UnixMillis(own), others).map(UnixMillis::get)
        };
        assert_eq!(reached(1, 10, &[]), Some(10));
        assert_eq!(reached(3, 900, &[10, 11]), Some(11), "the leader is ahead");
        assert_eq!(reached(3, 10, &[900, 11]), Some(11), "another is ahead");
        assert_eq!(reached(3, 10, &[0, 11]), Some(10), "another is behind");
        assert_eq!(reached(3, 900, &[]), None, "nobody else answers");
        assert_eq!(reached(3, 900, &[10]), Some(10));
        assert_eq!(reached(2, 900, &[10]), Some(10));
        assert_eq!(reached(5, 900, &[901, 10, 11, 12]), Some(12));
    }

    /// System clock with the wall time shifted ahead by the given number of milliseconds.
    struct SkewedWallClock(SystemClock, u64);

    impl Clock for SkewedWallClock {
        fn monotonic(&self) -> Duration {
            self.0.monotonic()
        }
        fn wall(&self) -> UnixMillis {
            UnixMillis(self.0.wall().get() + self.1)
        }
    }

    async fn started(dir: &std::path::Path, ahead: u64) -> Server {
        let clock = Arc::new(SkewedWallClock(SystemClock::new(), ahead));
        for _ in 0..3_000 {
            let config = ServerConfig {
                data_dir: Some(dir.to_owned()),
                backend: RaftLogBackend::Wal,
                ..for_tests()
            };
            match Server::start(config, None, Bytes::new(), clock.clone()).await {
                Ok(server) => return server,
                // The previous server's threads release the log shortly, so retry.
                Err(ServerError::Store(why)) if why.contains("in use") => {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                Err(why) => panic!("{why}"),
            }
        }
        panic!("the log of the server before is never released");
    }

    /// Writes repeatedly until `enough` returns `true` for the cluster version and cluster time. Returns the cluster
    /// time.
    async fn write_until(server: &Server, enough: impl Fn(u32, u64) -> bool) -> u64 {
        for _ in 0..3_000 {
            let put = v1::KvCommand {
                verb: v1::KvVerb::Set.into(),
                entry: Some(v1::KvEntry::default()),
                ..v1::KvCommand::default()
            };
            server.write(Command::Kv(put)).await.unwrap();
            let state = server.state();
            let time = state.cluster_time().get();
            if enough(state.cluster_version(), time) {
                return time;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("never: cluster time is {}", server.state().cluster_time());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn cluster_time_catches_up_after_full_cluster_outage() {
        const HOUR: u64 = 3_600_000;
        let dir = tempfile::tempdir().unwrap();
        let server = started(dir.path(), 0).await;
        let before = write_until(&server, |version, _| version >= 2).await;
        server.shutdown().await;
        drop(server);
        let server = started(dir.path(), HOUR).await;
        write_until(&server, |_, time| time >= before + HOUR).await;
        server.shutdown().await;
    }
}
