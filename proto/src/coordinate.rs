//! Network coordinates and the distance between them.
//!
//! A [`Coordinate`] is stored as raw bits, so that replicas never round it. The gossip pool updates coordinates from
//! measured round-trip times.
//!
//! See "Network coordinates" in the Serf docs.

use crate::v1;

/// Number of dimensions of a coordinate's vector.
pub const DIMENSIONS: usize = 8;
/// Maximum error estimate. This is also the initial error of a coordinate without measurements.
pub const ERROR_MAX: f64 = 1.5;
/// Maximum absolute value of each component, in seconds (about 11 days). Coordinates that exceed it are invalid.
pub const SECONDS_MAX: f64 = 1.0e6;
/// Minimum height in seconds, which is the lowest assumed latency of an access link.
pub const HEIGHT_MIN: f64 = 10.0e-6;

/// A position in the Vivaldi coordinate space. Distances are round-trip times in seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Coordinate {
    pub vector: [f64; DIMENSIONS],
    /// Relative error estimate; [`ERROR_MAX`] if nothing was measured yet.
    pub error: f64,
    /// Correction in seconds that is added to every distance, to compensate for effects that the model cannot
    /// represent.
    pub adjustment: f64,
    /// Latency of the node's access link, in seconds.
    pub height: f64,
}

impl Default for Coordinate {
    fn default() -> Self {
        Self {
            vector: [0.0; DIMENSIONS],
            error: ERROR_MAX,
            adjustment: 0.0,
            height: HEIGHT_MIN,
        }
    }
}

impl Coordinate {
    /// Returns `true` if every component is finite and within [`SECONDS_MAX`], and the height is not negative.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let sized = |number: &f64| number.abs() <= SECONDS_MAX;
        self.numbers().iter().all(sized) && self.height >= 0.0
    }

    /// Returns the estimated round-trip time to `other`, in seconds.
    #[must_use]
    pub fn distance(&self, other: &Self) -> f64 {
        let raw = self.raw_distance(other);
        let adjusted = raw + self.adjustment + other.adjustment;
        if adjusted > 0.0 { adjusted } else { raw }
    }

    /// Returns the estimated distance to `other`, without the adjustments.
    #[must_use]
    pub fn raw_distance(&self, other: &Self) -> f64 {
        self.vector_distance(other) + self.height + other.height
    }

    /// Returns the Euclidean distance between the two vectors.
    #[must_use]
    pub fn vector_distance(&self, other: &Self) -> f64 {
        let squares = self
            .vector
            .iter()
            .zip(other.vector)
            .map(|(a, b)| (a - b) * (a - b));
        squares.sum::<f64>().sqrt()
    }

    /// Returns all components as an array: the vector, followed by the error, adjustment and height.
    #[must_use]
    pub fn numbers(&self) -> [f64; DIMENSIONS + 3] {
        std::array::from_fn(|n| match n {
            n if n < DIMENSIONS => self.vector[n],
            DIMENSIONS => self.error,
            n if n == DIMENSIONS + 1 => self.adjustment,
            _ => self.height,
        })
    }

    /// Builds a coordinate from an array returned by [`Self::numbers`].
    #[must_use]
    pub fn from_numbers(numbers: [f64; DIMENSIONS + 3]) -> Self {
        Self {
            vector: std::array::from_fn(|n| numbers[n]),
            error: numbers[DIMENSIONS],
            adjustment: numbers[DIMENSIONS + 1],
            height: numbers[DIMENSIONS + 2],
        }
    }

    /// Converts the coordinate to a catalog record for `node`.
    #[must_use]
    pub fn to_record(&self, node: &str) -> v1::Coordinate {
        v1::Coordinate {
            node: node.to_owned(),
            number_bits: self
                .numbers()
                .iter()
                .map(|number| number.to_bits())
                .collect(),
        }
    }

    /// Decodes a record created by [`Self::to_record`]. Returns `None` if it is not a valid coordinate.
    #[must_use]
    pub fn from_record(record: &v1::Coordinate) -> Option<Self> {
        let bits: [u64; DIMENSIONS + 3] = record.number_bits.as_slice().try_into().ok()?;
        Some(Self::from_numbers(bits.map(f64::from_bits))).filter(Self::is_valid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(x: f64, height: f64, adjustment: f64) -> Coordinate {
        let mut vector = [0.0; DIMENSIONS];
        vector[3] = x;
        Coordinate {
            vector,
            height,
            adjustment,
            ..Coordinate::default()
        }
    }

    #[test]
    fn distance_sums_vector_distance_heights_and_adjustments() {
        let near = |a: f64, b: f64| (a - b).abs() < 1e-12;
        assert!(near(at(0.3, 0.0, 0.0).distance(&at(0.1, 0.0, 0.0)), 0.2));
        assert!(near(at(0.3, 0.01, 0.0).distance(&at(0.1, 0.02, 0.0)), 0.23));
        assert!(near(
            at(0.3, 0.0, -0.05).distance(&at(0.1, 0.0, 0.02)),
            0.17
        ));
        let negative = at(0.3, 0.0, -0.5).distance(&at(0.1, 0.0, 0.0));
        assert!(near(negative, 0.2), "an adjustment below nothing is none");
    }

    #[test]
    fn coordinate_round_trips_losslessly_through_record() {
        let place = Coordinate {
            error: 0.1 + 0.2,
            ..at(-1.0 / 3.0, 1e-300, -0.0)
        };
        let record = place.to_record("n1");
        assert_eq!(record.node, "n1");
        assert_eq!(Coordinate::from_record(&record), Some(place));
        let mut short = record.clone();
        short.number_bits.pop();
        assert_eq!(Coordinate::from_record(&short), None);
        let mut wrong = record;
        for number in [f64::NAN, f64::INFINITY, 1e200, -1e7] {
            wrong.number_bits[0] = number.to_bits();
            assert_eq!(Coordinate::from_record(&wrong), None, "{number}");
        }
        let below = at(0.0, -0.1, 0.0);
        assert_eq!(Coordinate::from_record(&below.to_record("n1")), None);
    }
}
