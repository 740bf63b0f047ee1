//! Rate-limits log messages that a client or a persistent fault can trigger repeatedly, so that they cannot fill the
//! disk.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of subjects tracked per interval. Messages about additional subjects are suppressed.
const SUBJECTS_MAX: usize = 256;

/// Allows one log message per subject per interval, and counts the suppressed messages.
#[derive(Debug)]
pub struct LogThrottle<K> {
    interval: Duration,
    /// For each subject, the time of the last logged message and the number of messages suppressed since then.
    subjects: BTreeMap<K, (Duration, u64)>,
}

impl<K: Ord> LogThrottle<K> {
    #[must_use]
    pub const fn new(interval: Duration) -> Self {
        Self {
            interval,
            subjects: BTreeMap::new(),
        }
    }

    /// Returns `Some(n)` if the message should be logged now, where `n` is the number of messages suppressed since the
    /// last one. Returns `None` if it should be suppressed.
    pub fn admit<Q>(&mut self, subject: &Q, now: Duration) -> Option<u64>
    where
        K: Borrow<Q>,
        Q: Ord + ToOwned<Owned = K> + ?Sized,
    {
        if let Some((logged_at, suppressed)) = self.subjects.get_mut(subject) {
            if now < *logged_at + self.interval {
                *suppressed += 1;
                return None;
            }
            *logged_at = now;
            return Some(std::mem::take(suppressed));
        }
        if self.subjects.len() >= SUBJECTS_MAX {
            self.subjects
                .retain(|_, (logged_at, _)| now < *logged_at + self.interval);
        }
        (self.subjects.len() < SUBJECTS_MAX).then(|| {
            self.subjects.insert(subject.to_owned(), (now, 0));
            0
        })
    }

    /// Like [`Self::admit`], for callers that do not need the number of suppressed messages.
    pub fn should_log(&mut self, now: Duration, subject: K) -> bool
    where
        K: Clone,
    {
        self.admit(&subject, now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn suppressed_messages_are_counted_per_subject() {
        let mut throttle = LogThrottle::<String>::new(SECOND);
        let ms = Duration::from_millis;
        assert_eq!(throttle.admit("raft.disk_full", ms(0)), Some(0));
        assert!((1..1_000).all(|n| throttle.admit("raft.disk_full", ms(n)).is_none()));
        assert_eq!(throttle.admit("raft.no_leader", ms(500)), Some(0));
        assert_eq!(throttle.admit("raft.disk_full", ms(1_000)), Some(999));
        assert_eq!(throttle.admit("raft.disk_full", ms(9_000)), Some(0));
    }

    #[test]
    fn number_of_subjects_per_interval_is_limited() {
        let mut throttle = LogThrottle::new(SECOND);
        assert_eq!(
            (0..1_000)
                .filter(|n| throttle.should_log(SECOND, *n))
                .count(),
            SUBJECTS_MAX
        );
        assert!(throttle.should_log(SECOND * 2, 5_000));
    }
}
