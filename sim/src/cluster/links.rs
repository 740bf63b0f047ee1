//! The links between simulated machines: delay, lost packets, and links that are cut in one direction.
//!
//! Owns: when something arrives that is sent now. As TCP does, a link sends lost data again, after longer and longer
//! pauses.
//! Never: loses data for good.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

/// Minimum and maximum one-way delay in microseconds.
const DELAY_MICROS: (u64, u64) = (100, 3_000);
/// Delay of the end of a connection.
const END_DELAY: Duration = Duration::from_millis(2);
/// Fraction of segments that are lost.
const LOSS: f64 = 0.005;
/// First and longest time after which a lost segment is sent again.
const RETRANSMIT: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(4));

pub(super) struct MachineLinks {
    rng: StdRng,
    /// Links that lose everything until some time, by sender and receiver.
    cuts: BTreeMap<(u64, u64), Instant>,
}

impl MachineLinks {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            cuts: BTreeMap::new(),
        }
    }

    /// Loses everything from one machine to another until `until`. The other direction is not affected.
    pub(super) fn cut(&mut self, from: u64, to: u64, until: Instant) {
        let cut = self.cuts.entry((from, to)).or_insert(until);
        *cut = until.max(*cut);
    }

    pub(super) fn is_cut(&self, from: u64, to: u64, at: Instant) -> bool {
        self.cuts.get(&(from, to)).is_some_and(|until| at < *until)
    }

    /// When data arrives that is sent now.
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

    /// When the end of a connection arrives that is closed now. It does not depend on random numbers, because the order
    /// in which the connections of a killed process end must not matter.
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
    async fn data_arrives_after_a_cut_and_meanwhile_in_the_other_direction() {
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
