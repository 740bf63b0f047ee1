//! Models the links between simulated machines, with latency, packet loss and one-way partitions.
//!
//! Computes the arrival time of sent data. Like TCP, a link retransmits lost data with exponential backoff, so data is
//! never lost permanently.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

/// Minimum and maximum one-way delay in microseconds.
const DELAY_MICROS: (u64, u64) = (100, 3_000);
/// Time it takes for a connection close to reach the peer.
const END_DELAY: Duration = Duration::from_millis(2);
/// Fraction of segments that are lost.
const LOSS: f64 = 0.005;
/// Initial and maximum retransmission timeout.
const RETRANSMIT: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(4));

pub(super) struct MachineLinks {
    rng: StdRng,
    /// End times of active partitions, keyed by sender and receiver.
    cuts: BTreeMap<(u64, u64), Instant>,
}

impl MachineLinks {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            cuts: BTreeMap::new(),
        }
    }

    /// Drops all traffic from one machine to another until `until`. The opposite direction is not affected.
    pub(super) fn cut(&mut self, from: u64, to: u64, until: Instant) {
        let cut = self.cuts.entry((from, to)).or_insert(until);
        *cut = until.max(*cut);
    }

    pub(super) fn is_cut(&self, from: u64, to: u64, at: Instant) -> bool {
        self.cuts.get(&(from, to)).is_some_and(|until| at < *until)
    }

    /// Returns the arrival time of data that is sent now.
    pub(super) fn arrival(&mut self, from: u64, to: u64) -> Instant {
        let mut sent = Instant::now();
        let mut pause = RETRANSMIT.0;
        while self.is_cut(from, to, sent) || self.rng.random_bool(LOSS) {
            sent += pause;
            pause = (pause * 2).min(RETRANSMIT.1);
        }
        let delay = self.rng.random_range(DELAY_MICROS.0..DELAY_MICROS.1);
        sent + Duration::from_micros(delay)
    }

    /// Returns the time at which the peer observes a connection close that happens now. Uses no randomness, so that the
    /// order in which a killed process's connections close does not affect the simulation.
    pub(super) fn end_arrival(&self, from: u64, to: u64) -> Instant {
        let mut sent = Instant::now();
        let mut pause = RETRANSMIT.0;
        while self.is_cut(from, to, sent) {
            sent += pause;
            pause = (pause * 2).min(RETRANSMIT.1);
        }
        sent + END_DELAY
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_way_partition_delays_only_that_direction_until_healed() {
        let mut links = MachineLinks::new(1);
        let healed = Instant::now() + Duration::from_secs(3);
        links.cut(1, 2, healed);
        links.cut(1, 2, healed - Duration::from_secs(1));
        assert!(links.arrival(1, 2) > healed && links.end_arrival(1, 2) > healed);
        assert!(links.end_arrival(2, 1) < healed && links.end_arrival(1, 3) < healed);
        advance(Duration::from_secs(3)).await;
        assert_eq!(links.end_arrival(1, 2), Instant::now() + END_DELAY);
    }
}
