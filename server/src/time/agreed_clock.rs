//! A server's clock, checked against the clocks of the other voters (ADR 59).
//!
//! The median of the voters' clocks is considered correct. The other clocks are stored relative to the monotonic clock,
//! so a jump of the local wall clock is detected on the very next reading. The system clock is never adjusted.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;

/// Maximum difference at which two clocks are considered to agree. This is a fifth of the time by which certificates
/// are backdated.
const TOLERANCE_MILLIS: u64 = 60_000;

/// A clock that reports the system time while it agrees with the majority, and the majority's time when it does not.
pub(crate) struct AgreedClock {
    own: Arc<dyn Clock>,
    /// Readings of the other voters' clocks, or `None` if too few voters responded.
    others: Mutex<Option<MiddleClocks>>,
}

/// The two middle readings of the other voters' clocks. Clamping the local clock to this range yields the overall
/// median.
#[derive(Clone, Copy)]
struct MiddleClocks {
    earlier: u64,
    later: u64,
    /// Time of the readings, on the monotonic clock.
    read_at: Duration,
    /// Number of voters at the time of the readings.
    voters: usize,
}

pub(crate) fn clocks_agree(one: UnixMillis, other: UnixMillis) -> bool {
    one.get().abs_diff(other.get()) <= TOLERANCE_MILLIS
}

impl AgreedClock {
    pub(crate) fn new(own: Arc<dyn Clock>) -> Self {
        Self {
            own,
            others: Mutex::default(),
        }
    }

    /// Returns the uncorrected system wall-clock time.
    pub(crate) fn own_wall(&self) -> UnixMillis {
        self.own.wall()
    }

    /// Records the current readings of the other voters' clocks. Cluster time breaks a tie.
    pub(crate) fn record(
        &self,
        voters: usize,
        mut others: Vec<UnixMillis>,
        cluster_time: Option<UnixMillis>,
    ) {
        let has_quorum = voters > 0 && others.len() >= voters / 2;
        if !others.len().is_multiple_of(2) {
            others.push(cluster_time.unwrap_or_else(|| self.own.wall()));
        }
        others.sort_unstable();
        let (earlier, later) = others.split_at(others.len() / 2);
        *self.others.lock() = has_quorum.then(|| MiddleClocks {
            earlier: earlier.last().map_or(0, |time| time.get()),
            later: later.first().map_or(u64::MAX, |time| time.get()),
            read_at: self.own.monotonic(),
            voters,
        });
    }

    /// Returns `true` if the clocks of a quorum were read within `age` and the number of voters is unchanged.
    pub(crate) fn is_compared(&self, voters: usize, age: Duration) -> bool {
        let others = *self.others.lock();
        others.is_some_and(|others| {
            others.voters == voters && self.own.monotonic().saturating_sub(others.read_at) < age
        })
    }

    /// Returns `true` if the system clock is known to disagree with the majority.
    pub(crate) fn is_wrong(&self) -> bool {
        self.correction(self.own.wall()).is_some()
    }

    fn correction(&self, own: UnixMillis) -> Option<UnixMillis> {
        let others = (*self.others.lock()).filter(|others| others.later != u64::MAX)?;
        let passed = self
            .own
            .monotonic()
            .saturating_sub(others.read_at)
            .as_millis();
        let now = |then: u64| then.saturating_add(u64::try_from(passed).unwrap_or(u64::MAX));
        let median = UnixMillis(own.get().clamp(now(others.earlier), now(others.later)));
        (!clocks_agree(own, median)).then_some(median)
    }
}

impl Clock for AgreedClock {
    fn monotonic(&self) -> Duration {
        self.own.monotonic()
    }

    fn wall(&self) -> UnixMillis {
        let own = self.own.wall();
        self.correction(own).unwrap_or(own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    /// Test clock that holds the monotonic time and the wall-clock time, in hours.
    struct ManualHourClock(Mutex<(u64, u64)>);

    impl Clock for ManualHourClock {
        fn monotonic(&self) -> Duration {
            Duration::from_hours(self.0.lock().0)
        }

        fn wall(&self) -> UnixMillis {
            UnixMillis(self.0.lock().1 * HOUR)
        }
    }

    #[test]
    fn agreed_clock_follows_median_of_voters() {
        for (voters, own, others, expected) in [
            (3, 12, &[10, 10][..], 10),
            (3, 8, &[10, 10], 10),
            (3, 10, &[10, 99], 10),
            (3, 11, &[10, 12], 11),
            (5, 99, &[10, 10, 10, 99], 10),
            (3, 12, &[10], 10),
            (3, 10, &[12], 10),
            (3, 12, &[12], 12),
            (1, 12, &[], 12),
            (5, 12, &[10], 12),
        ] {
            let clock = AgreedClock::new(Arc::new(ManualHourClock(Mutex::new((0, own)))));
            let times = others.iter().map(|hour| UnixMillis(hour * HOUR));
            clock.record(voters, times.collect(), Some(UnixMillis(10 * HOUR)));
            assert_eq!(clock.wall().get() / HOUR, expected, "{own} and {others:?}");
            assert_eq!(clock.is_wrong(), own != expected);
        }
    }

    #[test]
    fn wall_clock_jump_is_detected_without_new_comparison() {
        let own = Arc::new(ManualHourClock(Mutex::new((0, 10))));
        let clock = AgreedClock::new(own.clone());
        clock.record(3, vec![UnixMillis(10 * HOUR); 2], None);
        *own.0.lock() = (1, 11);
        assert!(!clock.is_wrong());
        *own.0.lock() = (1, 80_000);
        assert_eq!(clock.wall(), UnixMillis(11 * HOUR));
    }
}
