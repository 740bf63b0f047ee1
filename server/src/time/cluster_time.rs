//! Cluster time is the timestamp that the leader writes into each entry before proposing it. Lock delays, session TTLs
//! and other deadlines in the replicated state use cluster time.
//!
//! Cluster time never runs faster than real time, even across leader changes. Each server extrapolates it from the
//! newest applied entry using its monotonic clock, and the wall clock is read only for a cluster's first entry.
//! `leader::real_time` accounts for periods in which all servers were down.
//!
//! See docs/adr/0028-cluster-time-never-runs-fast.md.

use std::time::Duration;

use parking_lot::Mutex;
use weft_proto::ids::UnixMillis;

/// This server's estimate of cluster time, extrapolated from the applied entries.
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
        // Within a term, all entries use the same leader's clock, so keep the anchor with the least replication delay.
        // Always adopt a new leader's clock, even if it is behind because that leader was down. Deadlines are written
        // with that clock, and time must not jump ahead when this server becomes leader.
        let keeps = anchor.is_some_and(|old| old.term == term && old.now(monotonic) >= cluster);
        if !keeps {
            *anchor = Some(ClusterTimeAnchor {
                term,
                cluster,
                monotonic,
            });
        }
    }

    /// Returns the cluster time at `monotonic`, or `None` before the cluster's first entry.
    pub(crate) fn known(&self, monotonic: Duration) -> Option<UnixMillis> {
        self.anchor.lock().map(|anchor| anchor.now(monotonic))
    }

    /// Returns the cluster time at `monotonic`. Starts at `first` if no entry was ever applied.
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
    fn time_advances_with_monotonic_clock_from_last_applied_entry() {
        let time = ClusterTime::default();
        time.record_applied(1, UnixMillis(5_000), s(10));
        assert_eq!(time.now(s(12), UnixMillis(99_000)), UnixMillis(7_000));
    }

    #[test]
    fn older_entry_in_same_term_does_not_move_time_backwards() {
        let time = ClusterTime::default();
        time.record_applied(1, UnixMillis(5_000), s(10));
        time.record_applied(1, UnixMillis(1_000), s(11));
        assert_eq!(time.now(s(11), UnixMillis(0)), UnixMillis(6_000));
    }

    #[test]
    fn new_leader_clock_is_adopted_even_if_behind() {
        let time = ClusterTime::default();
        time.record_applied(1, UnixMillis(5_000), s(10));
        time.record_applied(2, UnixMillis(5_001), s(70));
        assert_eq!(time.now(s(71), UnixMillis(0)), UnixMillis(6_001));
    }

    #[test]
    fn wall_clock_is_used_only_for_first_reading() {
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
        log: Vec<TimedEntry>,
    }

    /// A log entry, with the cluster time and the real time at which it was written.
    #[derive(Clone, Copy, Debug)]
    struct TimedEntry {
        term: u64,
        cluster: u64,
        real: u64,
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
            let before = self.log.last().map_or(0, |entry| entry.cluster);
            let entry = TimedEntry {
                term: self.term,
                cluster: stamp.get().max(before),
                real: self.real,
            };
            self.log.push(entry);
            for server in 0..self.servers.len() {
                self.apply(server, entry);
            }
        }

        fn apply(&self, server: usize, entry: TimedEntry) {
            let time = &self.servers[server].1;
            time.record_applied(
                entry.term,
                UnixMillis(entry.cluster),
                self.monotonic(server),
            );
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

    /// Deterministic pseudo-random number generator.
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
    fn cluster_time_never_outruns_real_time_across_restarts_and_elections() {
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
                let passed = pair[1].real - pair[0].real;
                let counted = pair[1].cluster - pair[0].cluster;
                assert!(counted <= passed, "seed {seed}: {pair:?}");
            }
        }
    }

    #[test]
    fn leader_changes_lose_no_time_when_servers_stay_up() {
        let mut cluster = Cluster::new();
        let mut random = Random(7);
        cluster.write();
        for _ in 0..200 {
            cluster.real += random.below(100_000);
            cluster.lead(random.server());
        }
        let first = cluster.log[0];
        let last = cluster.log[cluster.log.len() - 1];
        assert_eq!(last.cluster - first.cluster, last.real - first.real);
    }
}
