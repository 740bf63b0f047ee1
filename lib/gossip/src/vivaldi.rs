//! Vivaldi network coordinates, which estimate the round-trip time between any two members without measuring it.
//!
//! Implements the spring model with eight dimensions, a height, an adjustment term and a latency filter. The core
//! measures round-trip times and exchanges coordinates.
//!
//! See Dabek et al., "Vivaldi" (2004), and Ledlie et al., "Network coordinates in the wild" (2007). The constants are
//! from the Serf docs, "Network coordinates".

use std::collections::BTreeMap;

use rand::{Rng, RngExt};
use weft_proto::coordinate::{Coordinate, DIMENSIONS, ERROR_MAX, HEIGHT_MIN};

use crate::swim_identity::NodeId;

/// Weight of one measurement in the error estimate (Vivaldi's c_e).
const ERROR_SHARE: f64 = 0.25;
/// Weight of one measurement in the coordinate (Vivaldi's c_c).
const FORCE_SHARE: f64 = 0.25;
/// Number of recent measurements used to compute the adjustment term, which is half of their mean residual.
const ADJUSTMENT_WINDOW: usize = 20;
/// Number of measurements per peer from which the median is taken.
const FILTER_SAMPLES: usize = 3;
/// Distance from the origin, in seconds, at which gravity becomes noticeable.
const GRAVITY_RHO: f64 = 150.0;
/// Times and distances below this many seconds count as zero.
const ZERO: f64 = 1.0e-6;
/// Maximum plausible round-trip time in seconds. Longer measurements are rejected.
const RTT_MAX: f64 = 10.0;
/// Maximum number of peers with stored measurements. All measurements are cleared when this limit is exceeded.
const PEERS_MAX: usize = 4_096;

/// Moves `place` away from `other` by `force` seconds, or towards it if negative.
fn apply_force(
    mut place: Coordinate,
    force: f64,
    other: &Coordinate,
    rng: &mut impl Rng,
) -> Coordinate {
    let (direction, apart) = direction(&place, other, rng);
    for (x, part) in place.vector.iter_mut().zip(direction) {
        *x += part * force;
    }
    if apart > ZERO {
        let height = (place.height + other.height) * force / apart + place.height;
        place.height = height.max(HEIGHT_MIN);
    }
    place
}

/// Returns the unit vector from `b` to `a` and the distance between them. If the coordinates coincide, as they do when
/// all nodes start at the origin, the direction is random.
fn direction(a: &Coordinate, b: &Coordinate, rng: &mut impl Rng) -> ([f64; DIMENSIONS], f64) {
    let between: [f64; DIMENSIONS] = std::array::from_fn(|n| a.vector[n] - b.vector[n]);
    let any: [f64; DIMENSIONS] = std::array::from_fn(|_| rng.random_range(-0.5..0.5));
    for (vector, apart) in [(between, a.vector_distance(b)), (any, 0.0)] {
        let size = vector.iter().map(|x| x * x).sum::<f64>().sqrt();
        if size > ZERO {
            return (vector.map(|x| x / size), apart);
        }
    }
    let mut first = [0.0; DIMENSIONS];
    first[0] = 1.0;
    (first, 0.0)
}

/// Result of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CoordinateUpdate {
    /// The coordinate moved.
    Moved,
    /// The measurement was rejected because of an invalid round-trip time or coordinate.
    Refused,
    /// The result was not a valid coordinate, so it was reset to the origin.
    Reset,
}

/// This node's coordinate and the recent measurements used to update it.
#[derive(Debug, Default)]
pub(crate) struct Vivaldi {
    own: Coordinate,
    residuals: [f64; ADJUSTMENT_WINDOW],
    next_residual: usize,
    /// The latest measurements of each peer, oldest first.
    samples: BTreeMap<NodeId, Vec<f64>>,
}

impl Vivaldi {
    pub(crate) fn own(&self) -> Coordinate {
        self.own
    }

    /// Updates the local coordinate from a round-trip time of `rtt` seconds to `peer`, which is at the coordinate
    /// `theirs`.
    pub(crate) fn learn(
        &mut self,
        peer: NodeId,
        theirs: &Coordinate,
        rtt: f64,
        rng: &mut impl Rng,
    ) -> CoordinateUpdate {
        if !theirs.is_valid() || !(0.0..=RTT_MAX).contains(&rtt) {
            return CoordinateUpdate::Refused;
        }
        let rtt = self.filtered(peer, rtt);
        self.pull(theirs, rtt, rng);
        self.adjust(theirs, rtt);
        self.gravitate(rng);
        if self.own.is_valid() {
            return CoordinateUpdate::Moved;
        }
        *self = Self::default();
        CoordinateUpdate::Reset
    }

    /// Records `rtt` and returns the median of the latest measurements for `peer`, which filters out a single delayed
    /// packet.
    fn filtered(&mut self, peer: NodeId, rtt: f64) -> f64 {
        if self.samples.len() >= PEERS_MAX && !self.samples.contains_key(&peer) {
            self.samples.clear();
        }
        let samples = self.samples.entry(peer).or_default();
        samples.push(rtt);
        if samples.len() > FILTER_SAMPLES {
            samples.remove(0);
        }
        let mut sorted = samples.clone();
        sorted.sort_by(f64::total_cmp);
        sorted[sorted.len() / 2]
    }

    /// Applies Vivaldi's spring force. The node with the larger error estimate moves further.
    fn pull(&mut self, theirs: &Coordinate, rtt: f64, rng: &mut impl Rng) {
        let distance = self.own.distance(theirs);
        let rtt = rtt.max(ZERO);
        let relative_error = (distance - rtt).abs() / rtt;
        let weight = self.own.error / (self.own.error + theirs.error).max(ZERO);
        let share = ERROR_SHARE * weight;
        self.own.error = (share * relative_error + self.own.error * (1.0 - share)).min(ERROR_MAX);
        let force = FORCE_SHARE * weight * (rtt - distance);
        self.own = apply_force(self.own, force, theirs, rng);
    }

    /// Sets the adjustment term to half of the mean residual. The peer's adjustment term covers the other half.
    fn adjust(&mut self, theirs: &Coordinate, rtt: f64) {
        self.residuals[self.next_residual] = rtt - self.own.raw_distance(theirs);
        self.next_residual = (self.next_residual + 1) % ADJUSTMENT_WINDOW;
        let sum: f64 = self.residuals.iter().sum();
        self.own.adjustment = sum / (2.0 * ADJUSTMENT_WINDOW as f64);
    }

    /// Prevents the whole pool from drifting away from the origin.
    fn gravitate(&mut self, rng: &mut impl Rng) {
        let origin = Coordinate::default();
        let pull = (origin.distance(&self.own) / GRAVITY_RHO).powi(2);
        self.own = apply_force(self.own, -pull, &origin, rng);
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use weft_proto::coordinate::SECONDS_MAX;

    use super::*;

    /// Simulates `count` nodes that measure each other for `rounds` rounds. Returns the largest relative error of an
    /// estimated distance.
    fn converge(rtt: impl Fn(usize, usize) -> f64, count: usize, rounds: usize) -> f64 {
        let mut rng = StdRng::seed_from_u64(5);
        let mut nodes: Vec<Vivaldi> = (0..count).map(|_| Vivaldi::default()).collect();
        for _ in 0..rounds {
            for n in 0..count {
                let peer = rng.random_range(0..count);
                if peer != n {
                    let theirs = nodes[peer].own();
                    let id = [peer as u8; 16];
                    let learned = nodes[n].learn(id, &theirs, rtt(n, peer), &mut rng);
                    assert_eq!(learned, CoordinateUpdate::Moved);
                }
            }
        }
        let pairs = (0..count).flat_map(|a| (0..a).map(move |b| (a, b)));
        pairs
            .map(|(a, b)| (nodes[a].own().distance(&nodes[b].own()) / rtt(a, b) - 1.0).abs())
            .fold(0.0, f64::max)
    }

    #[test]
    fn estimated_distances_converge_to_measured_rtt() {
        // Test three topologies: a line, two sites, and a single rack.
        let line = |a: usize, b: usize| 0.010 * a.abs_diff(b) as f64;
        assert!(converge(line, 10, 2_000) < 0.15);
        let sites = |a: usize, b: usize| if a % 2 == b % 2 { 0.001 } else { 0.040 };
        assert!(converge(sites, 12, 2_000) < 0.4);
        assert!(converge(|_, _| 0.0005, 5, 2_000) < 0.2);
    }

    #[test]
    fn single_delayed_packet_does_not_move_coordinate() {
        let mut rng = StdRng::seed_from_u64(6);
        let mut node = Vivaldi::default();
        let peer = Coordinate::default();
        for _ in 0..100 {
            node.learn([1; 16], &peer, 0.010, &mut rng);
        }
        let before = node.own();
        node.learn([1; 16], &peer, 5.0, &mut rng);
        assert!((node.own().distance(&peer) - before.distance(&peer)).abs() < 0.001);
    }

    #[test]
    fn invalid_measurement_is_rejected_and_coordinate_is_unchanged() {
        let mut rng = StdRng::seed_from_u64(7);
        let mut node = Vivaldi::default();
        let good = Coordinate::default();
        let bad = Coordinate {
            error: f64::NAN,
            ..good
        };
        for (theirs, rtt) in [
            (bad, 0.1),
            (good, -1.0),
            (good, f64::INFINITY),
            (good, f64::NAN),
            (good, 11.0),
        ] {
            let learned = node.learn([1; 16], &theirs, rtt, &mut rng);
            assert_eq!(learned, CoordinateUpdate::Refused, "{theirs:?} {rtt}");
        }
        assert_eq!(node.own(), good);
    }

    #[test]
    fn invalid_coordinate_is_reset_to_origin() {
        let mut rng = StdRng::seed_from_u64(8);
        let far = Coordinate {
            vector: [SECONDS_MAX; DIMENSIONS],
            ..Coordinate::default()
        };
        let mut node = Vivaldi {
            own: far,
            ..Vivaldi::default()
        };
        assert_eq!(
            node.learn([1; 16], &far, 1.0, &mut rng),
            CoordinateUpdate::Reset
        );
        assert_eq!(node.own(), Coordinate::default());
    }

    #[test]
    fn zero_rtt_keeps_coordinate_valid() {
        let mut rng = StdRng::seed_from_u64(9);
        let mut node = Vivaldi::default();
        for _ in 0..50 {
            let learned = node.learn([1; 16], &Coordinate::default(), 0.0, &mut rng);
            assert_eq!(learned, CoordinateUpdate::Moved);
        }
        assert!(node.own().is_valid());
    }

    #[test]
    fn number_of_tracked_peers_is_bounded() {
        let mut rng = StdRng::seed_from_u64(10);
        let mut node = Vivaldi::default();
        for n in 0..=PEERS_MAX as u32 {
            let mut id = [0; 16];
            id[..4].copy_from_slice(&n.to_be_bytes());
            node.learn(id, &Coordinate::default(), 0.001, &mut rng);
        }
        assert!(node.samples.len() <= PEERS_MAX);
    }
}
