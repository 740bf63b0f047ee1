//! Cluster time: the timestamp that a leader writes into an entry before it proposes it. Lock-delays, session TTLs and
//! other deadlines of the replicated state are points in cluster time.
//!
//! Owns: the rule that cluster time never runs faster than real time, across all leaders. A server continues from the
//! newest entry it has applied, by its own monotonic clock.
//! Never: reads the wall clock after a cluster's first entry. `leader::real_time` adds time that no server has counted,
//! because all were down.
//! Source: docs/adr/0028-cluster-time-never-runs-fast.md.

use std::time::Duration;

use parking_lot::Mutex;
use weft_proto::ids::UnixMillis;

/// Cluster time as this server continues it.
#[derive(Debug, Default)]
pub(crate) struct ClusterTime {
    anchor: Mutex<Option<ClusterTimeAnchor>>,
}

/// A cluster time, and the corresponding time on this server's monotonic clock.
#[derive(Clone, Copy, Debug)]
struct ClusterTimeAnchor {
    /// Raft term of the entry that the time came from.
    term: u64,
    cluster: UnixMillis,
    monotonic: Duration,
}

impl ClusterTime {
    /// Records that cluster time was `cluster` after an entry of `term`, which was applied at `monotonic`.
    pub(crate) fn record_applied(&self, term: u64, cluster: UnixMillis, monotonic: Duration) {
        let mut anchor = self.anchor.lock();
        // All entries of one leader carry one clock; the entry with the shortest delay shows it best. A new leader's
        // clock may be behind the previous one's, by what it could not count while it was down. It still takes effect:
        // deadlines are written by it, and time must not jump ahead when this server becomes leader.
        let keeps = anchor.is_some_and(|old| old.term == term && old.now(monotonic) >= cluster);
        if !keeps {
            *anchor = Some(ClusterTimeAnchor {
                term,
                cluster,
                monotonic,
            });
        }
    }

    /// Cluster time at `monotonic`; `None` before the cluster's first entry.
    pub(crate) fn known(&self, monotonic: Duration) -> Option<UnixMillis> {
        self.anchor.lock().map(|anchor| anchor.now(monotonic))
    }

    /// Cluster time at `monotonic`. Starts at `first` if no entry was ever applied.
    pub(crate) fn now(&self, monotonic: Duration, first: UnixMillis) -> UnixMillis {
        let mut anchor = self.anchor.lock();
        anchor
            .get_or_insert(ClusterTimeAnchor {
                term: 0,
                cluster: first,
                monotonic,
            })
            .now(monotonic)
    }
}

impl ClusterTimeAnchor {
    fn now(&self, monotonic: Duration) -> UnixMillis {
        let elapsed = monotonic.saturating_sub(self.monotonic).as_millis();
        UnixMillis(
            self.cluster
                .get()
                .saturating_add(u64::try_from(elapsed).unwrap_or(u64::MAX)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn advances_by_monotonic_time_from_what_was_applied() {
        let time = ClusterTime::default();
        time.record_applied(1, UnixMillis(5_000), s(10));
        assert_eq!(time.now(s(12), UnixMillis(99_000)), UnixMillis(7_000));
    }

    #[test]
    fn an_older_entry_of_the_same_leader_never_runs_time_back() {
        let time = ClusterTime::default();
        time.record_applied(1, UnixMillis(5_000), s(10));
        time.record_applied(1, UnixMillis(1_000), s(11));
        assert_eq!(time.now(s(11), UnixMillis(0)), UnixMillis(6_000));
    }

    #[test]
    fn the_clock_of_another_leader_counts_even_if_it_is_behind() {
        let time = ClusterTime::default();
        time.record_applied(1, UnixMillis(5_000), s(10));
        time.record_applied(2, UnixMillis(5_001), s(70));
        assert_eq!(time.now(s(71), UnixMillis(0)), UnixMillis(6_001));
    }

    #[test]
    fn the_wall_clock_is_read_once() {
        let time = ClusterTime::default();
        assert_eq!(time.now(s(1), UnixMillis(40_000)), UnixMillis(40_000));
        assert_eq!(time.now(s(2), UnixMillis(1)), UnixMillis(41_000));
    }

    /// Servers that share a log, each with its own monotonic clock.
    struct Cluster {
        /// Milliseconds since the start of the test.
        real: u64,
        /// Start time of each server's process, and its cluster time.
        servers: Vec<(u64, ClusterTime)>,
        leader: usize,
        term: u64,
        /// Term, cluster time and real time of each entry.
        log: Vec<(u64, u64, u64)>,
    }

    impl Cluster {
        fn new() -> Self {
            Self {
                real: 0,
                servers: (0..3).map(|_| (0, ClusterTime::default())).collect(),
                leader: 0,
                term: 1,
                log: Vec::new(),
            }
        }

        fn monotonic(&self, server: usize) -> Duration {
            Duration::from_millis(self.real - self.servers[server].0)
        }

        fn write(&mut self) {
            let now = self.monotonic(self.leader);
            let stamp = self.servers[self.leader].1.now(now, UnixMillis(1_000));
            let before = self.log.last().map_or(0, |(_, cluster, _)| *cluster);
            let entry = (self.term, stamp.get().max(before), self.real);
            self.log.push(entry);
            for server in 0..self.servers.len() {
                self.apply(server, entry);
            }
        }

        fn apply(&self, server: usize, (term, cluster, _): (u64, u64, u64)) {
            let time = &self.servers[server].1;
            time.record_applied(term, UnixMillis(cluster), self.monotonic(server));
        }

        fn restart(&mut self, server: usize) {
            self.servers[server] = (self.real, ClusterTime::default());
            for entry in &self.log {
                self.apply(server, *entry);
            }
            if server == self.leader {
                self.lead(server);
            }
        }

        fn lead(&mut self, server: usize) {
            self.leader = server;
            self.term += 1;
            self.write();
        }
    }

    /// Random numbers that only depend on the seed.
    struct Random(u64);

    impl Random {
        fn below(&mut self, end: u64) -> u64 {
            self.0 ^= self.0 << 13;
            self.0 ^= self.0 >> 7;
            self.0 ^= self.0 << 17;
            self.0 % end
        }

        fn server(&mut self) -> usize {
            usize::try_from(self.below(3)).unwrap()
        }
    }

    #[test]
    fn no_deadline_comes_early_across_restarts_and_elections() {
        for seed in 1..=200 {
            let mut cluster = Cluster::new();
            let mut random = Random(seed);
            for _ in 0..200 {
                let quiet = [10, 1_000, 100_000][random.server()];
                cluster.real += random.below(quiet);
                match random.below(4) {
                    0 => cluster.restart(random.server()),
                    1 => cluster.lead(random.server()),
                    _ => cluster.write(),
                }
            }
            for pair in cluster.log.windows(2) {
                let passed = pair[1].2 - pair[0].2;
                let counted = pair[1].1 - pair[0].1;
                assert!(counted <= passed, "seed {seed}: {pair:?}");
            }
        }
    }

    #[test]
    fn servers_that_stay_up_lose_no_time_over_leader_changes() {
        let mut cluster = Cluster::new();
        let mut random = Random(7);
        cluster.write();
        for _ in 0..200 {
            cluster.real += random.below(100_000);
            cluster.lead(random.server());
        }
        let first = cluster.log[0];
        let last = cluster.log[cluster.log.len() - 1];
        assert_eq!(last.1 - first.1, last.2 - first.2);
    }
}
