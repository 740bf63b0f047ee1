//! Decides whether a share of bad events differs from a reference, taking the sample sizes into account (ADR 67).
//!
//! This is the only place that defines what counts as a difference. It knows nothing about what is counted: the same
//! functions compare now with before, an instance with its siblings, and a version, node or route with the others.

use std::collections::BTreeMap;
use std::iter::Sum;

/// Width of the confidence intervals, in standard deviations. Two such intervals are disjoint by chance in fewer than
/// one of 1,000 comparisons.
const DEVIATIONS: f64 = 2.6;
/// Minimum number of bad events for a difference.
pub(super) const EVENTS_MIN: u64 = 5;
/// Minimum increase of a share that matters, even if a large sample makes a smaller increase certain.
const INCREASE_MIN: f64 = 0.05;
/// Largest increase that a sample must rule out to count as similar.
const UNNOTICED_INCREASE_MAX: f64 = 0.3;
/// Number of steps before a shift that form its baseline.
pub(super) const BASELINE_STEPS: usize = 12;
/// Number of trailing steps in which bad events must occur for a shift to be ongoing.
const RECENT_STEPS: usize = 3;
/// Share at which all events count as bad.
const NEARLY_ALL: f64 = 0.95;

/// A number of events, and how many of them were bad.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sample {
    pub(super) bad: u64,
    pub(super) total: u64,
}

/// The result of comparing a sample with a reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    Worse,
    Similar,
    NotEnoughData,
}

impl Sample {
    pub(super) fn new(bad: u64, total: u64) -> Self {
        Self {
            bad,
            total: total.max(bad),
        }
    }

    pub(super) const fn good(self) -> u64 {
        self.total - self.bad
    }

    pub(super) fn share(self) -> f64 {
        self.bad as f64 / self.total.max(1) as f64
    }

    pub(super) fn percent(self) -> u64 {
        (self.share() * 100.0).round() as u64
    }

    pub(super) fn is_nearly_all_bad(self) -> bool {
        self.share() >= NEARLY_ALL
    }

    pub(super) fn compared_with(self, reference: Self) -> Comparison {
        if self.total == 0 || reference.total == 0 {
            return Comparison::NotEnoughData;
        }
        let expected = reference.share();
        // A share that is already high cannot double.
        let is_large =
            self.share() >= (expected + INCREASE_MIN).max((2.0 * expected).min(expected + 0.4));
        let (low, high) = self.interval();
        if is_large && self.bad >= EVENTS_MIN && low > reference.interval().1 {
            Comparison::Worse
        } else if !is_large && high <= expected + UNNOTICED_INCREASE_MAX {
            Comparison::Similar
        } else {
            Comparison::NotEnoughData
        }
    }

    pub(super) fn is_worse_than(self, reference: Self) -> bool {
        self.compared_with(reference) == Comparison::Worse
    }

    /// Returns the Wilson score interval of the share, which also holds for small samples and for shares of 0 or 1.
    fn interval(self) -> (f64, f64) {
        let total = self.total as f64;
        let share = self.share();
        let weight = DEVIATIONS * DEVIATIONS / total;
        let center = (share + weight / 2.0) / (1.0 + weight);
        let radius =
            DEVIATIONS * ((share * (1.0 - share) + weight / 4.0) / total).sqrt() / (1.0 + weight);
        (center - radius, center + radius)
    }

    /// Returns the log-likelihood of the events if their probability of being bad is their own share.
    fn likelihood(self) -> f64 {
        let term = |count: u64| match count {
            0 => 0.0,
            count => count as f64 * (count as f64 / self.total as f64).ln(),
        };
        term(self.bad) + term(self.good())
    }
}

impl Sum for Sample {
    fn sum<I: Iterator<Item = Self>>(samples: I) -> Self {
        samples.fold(Self::default(), |sum, one| {
            Self::new(
                sum.bad.saturating_add(one.bad),
                sum.total.saturating_add(one.total),
            )
        })
    }
}

pub(super) fn sum(samples: &[Sample]) -> Sample {
    samples.iter().copied().sum()
}

/// Returns the steps that form the baseline for a shift at `onset`. The step before the onset is left out if the other
/// steps have traffic, because the shift may have begun in that step.
pub(super) fn baseline(series: &[Sample], onset: usize) -> std::ops::Range<usize> {
    let begin = onset.saturating_sub(BASELINE_STEPS + 1);
    let end = onset.saturating_sub(1);
    if sum(&series[begin..end]).total > 0 {
        begin..end
    } else {
        begin..onset
    }
}

/// An increase of the share of bad events that lasts until the end of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shift {
    /// Index of the first affected step.
    pub(super) onset: usize,
    pub(super) before: Sample,
    pub(super) since: Sample,
}

impl Shift {
    /// Splits a series at `onset`, whether or not the two parts differ.
    pub(super) fn at(series: &[Sample], onset: usize) -> Self {
        Self {
            onset,
            before: sum(&series[baseline(series, onset)]),
            since: sum(&series[onset..]),
        }
    }

    pub(super) fn comparison(self) -> Comparison {
        self.since.compared_with(self.before)
    }

    /// Finds the split of `series` that is most likely a real increase.
    pub(super) fn find(series: &[Sample]) -> Option<Self> {
        if sum(last(series, RECENT_STEPS)).bad == 0 {
            return None;
        }
        let gain = |onset: usize| {
            let before = sum(&series[onset.saturating_sub(BASELINE_STEPS)..onset]);
            let since = sum(&series[onset..]);
            before.likelihood() + since.likelihood() - sum(&[before, since]).likelihood()
        };
        let onsets = (1..series.len()).filter(|onset| series[*onset].bad > 0);
        let shifts = onsets.map(|onset| Self::at(series, onset));
        let best = shifts
            .filter(|shift| shift.comparison() == Comparison::Worse)
            .max_by(|one, other| gain(one.onset).total_cmp(&gain(other.onset)))?;
        // The shift may have begun late in the previous step.
        let has_begun_earlier = best.onset > 1 && series[best.onset - 1].is_worse_than(best.before);
        Some(if has_begun_earlier {
            Self {
                onset: best.onset - 1,
                since: sum(&series[best.onset - 1..]),
                ..best
            }
        } else {
            best
        })
    }

    /// Returns the events after the onset's step, in which the shift is in full effect. Falls back to all events since
    /// the onset.
    pub(super) fn in_effect(self, series: &[Sample]) -> Sample {
        let later = sum(&series[self.onset + 1..]);
        if later.bad >= EVENTS_MIN {
            later
        } else {
            self.since
        }
    }

    /// Returns `true` if the latest events are still bad, in at least `steps_min` steps since the onset.
    pub(super) fn is_ongoing(self, series: &[Sample], steps_min: usize) -> bool {
        let since = &series[self.onset..];
        let mut active = since.iter().rev().filter(|step| step.total > 0);
        // After a total outage, the first successes prove the recovery.
        let has_recovered = active
            .next()
            .zip(active.next())
            .is_some_and(|(newest, previous)| {
                previous.good() == 0 && newest.good() > 1 && newest.share() < 0.8
            });
        let expected = |sample: &Sample| sample.total as f64 * self.since.share();
        let mut windows = (2..since.len()).map(|steps| sum(last(since, steps)));
        let latest = windows
            .find(|window| expected(window) >= EVENTS_MIN as f64)
            .unwrap_or(self.since);
        !has_recovered
            && latest.share()
                >= self.before.share() + (self.since.share() - self.before.share()) / 3.0
            && since
                .iter()
                .filter(|step| step.share() > self.before.share())
                .count()
                >= steps_min
    }

    /// Returns `true` if the bad events have replaced good events. Bad events on top of the usual traffic come from a new
    /// client, such as a scanner or a batch job. Only the first `settled` steps are complete.
    pub(super) fn displaces_good_events(self, series: &[Sample], settled: usize) -> bool {
        let before = &series[baseline(series, self.onset)];
        let before = &before[before
            .iter()
            .position(|step| step.good() > 0)
            .unwrap_or_default()..];
        let good_before = median(before, Sample::good);
        let bad_before = median(before, |step| step.bad);
        let later = &series[self.onset + 1..];
        let complete = &series[(self.onset + 1).min(settled)..settled];
        let is_gone = sum(later).is_nearly_all_bad() && sum(later).bad >= EVENTS_MIN;
        if complete.is_empty() {
            return is_gone && bad_before == 0.0 && good_before > 0.0;
        }
        let lost = good_before - median(complete, Sample::good);
        let bad_since = sum(complete).bad as f64 / complete.len() as f64;
        // Clients that retry send several bad requests for each good request that is lost.
        let is_matched = lost >= 0.9 * good_before
            || lost >= (0.1 * good_before).max((bad_since - bad_before) / 3.0);
        good_before > 0.0 && is_matched && bad_since > 2.0 * bad_before
    }
}

/// A group of events that is worse than all other groups together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Outlier<K> {
    pub(super) key: K,
    pub(super) own: Sample,
    pub(super) others: Sample,
}

/// Groups samples by key, and returns the one group that accounts for the increase over the share `usual`.
pub(super) fn outlier<K: Ord>(
    samples: impl Iterator<Item = (K, Sample)>,
    usual: f64,
) -> Option<Outlier<K>> {
    let mut groups: BTreeMap<K, Sample> = BTreeMap::new();
    for (key, sample) in samples {
        let group = groups.entry(key).or_default();
        *group = sum(&[*group, sample]);
    }
    let all: Sample = groups.values().copied().sum();
    let excess = |sample: &Sample| sample.bad as f64 - usual * sample.total as f64;
    let (key, own) = groups
        .into_iter()
        .max_by(|one, other| excess(&one.1).total_cmp(&excess(&other.1)))?;
    let others = Sample::new(all.bad - own.bad, all.total - own.total);
    let is_alone = excess(&others) <= excess(&own) / 4.0
        && others.share() - usual <= (own.share() - usual) / 5.0;
    (is_alone && own.is_worse_than(others)).then_some(Outlier { key, own, others })
}

pub(super) fn last<T>(series: &[T], steps: usize) -> &[T] {
    &series[series.len().saturating_sub(steps)..]
}

/// Returns the median of a count over the steps, which ignores the partial steps at the ends of a period.
pub(super) fn median(steps: &[Sample], count: impl Fn(Sample) -> u64) -> f64 {
    let mut counts = Vec::from_iter(steps.iter().copied().map(count));
    counts.sort_unstable();
    counts
        .get(counts.len() / 2)
        .map_or(0.0, |count| *count as f64)
}

#[cfg(test)]
mod tests {
    use super::Comparison::{NotEnoughData, Similar, Worse};
    use super::*;

    #[test]
    fn verdict_depends_on_sample_size_and_on_size_of_difference() {
        for (observed, reference, expected) in [
            ((10, 50), (0, 200), Worse),
            ((2, 10), (0, 40), NotEnoughData),
            ((3, 3), (0, 500), NotEnoughData),
            ((10, 50), (0, 5), NotEnoughData),
            ((0, 4), (0, 500), NotEnoughData),
            ((0, 30), (0, 500), Similar),
            ((3_000, 100_000), (1_000, 100_000), Similar),
            ((100, 100), (55, 100), Worse),
            ((9, 9), (0, 0), NotEnoughData),
        ] {
            let [observed, reference] =
                [observed, reference].map(|(bad, total)| Sample::new(bad, total));
            assert_eq!(
                observed.compared_with(reference),
                expected,
                "{observed:?} {reference:?}"
            );
        }
    }

    #[test]
    fn shift_is_reported_only_while_bad_events_replace_good_events() {
        #[rustfmt::skip]
        let cases = [
            ("all",              [30, 30, 30, 9, 0, 0, 0],     [0, 0, 0, 21, 30, 30, 4],     Some(3)),
            ("all, with noise",  [30, 30, 30, 9, 0, 0, 0],     [7, 8, 7, 28, 37, 38, 4],     Some(3)),
            ("half",             [30, 30, 30, 15, 15, 15, 1],  [0, 0, 0, 15, 15, 15, 0],     Some(3)),
            ("with retries",     [30, 30, 30, 9, 0, 0, 0],     [0, 0, 0, 200, 300, 300, 9],  Some(3)),
            ("a visit in noise", [0, 0, 0, 5, 0, 0, 0],        [30; 7],                      None),
            ("repaired",         [30, 30, 30, 9, 0, 0, 5],     [0, 0, 0, 21, 30, 30, 9],     None),
            ("a scanner",        [30, 30, 30, 29, 31, 30, 4],  [0, 0, 0, 90, 90, 90, 9],     None),
            ("a flood",          [30, 30, 30, 22, 21, 23, 4],  [0, 0, 0, 900, 900, 900, 99], None),
            ("only noise stays", [30, 30, 30, 9, 0, 0, 0],     [7, 8, 7, 8, 7, 8, 1],        None),
            ("never good",       [0; 7],                       [30; 7],                      None),
            ("over",             [30, 9, 0, 0, 30, 30, 9],     [0, 21, 30, 30, 0, 0, 0],     None),
            ("too few",          [1, 1, 1, 0, 0, 0, 0],        [0, 0, 0, 1, 1, 1, 1],        None),
        ];
        for (name, good, bad, expected) in cases {
            let series = Vec::from_iter(
                good.iter()
                    .zip(bad)
                    .map(|(good, bad)| Sample::new(bad, good + bad)),
            );
            let shift = Shift::find(&series).filter(|shift| {
                shift.is_ongoing(&series, 2) && shift.displaces_good_events(&series, 6)
            });
            assert_eq!(shift.map(|shift| shift.onset), expected, "{name}");
        }
    }

    #[test]
    fn outlier_must_account_for_nearly_all_bad_events() {
        let worst = |groups: &[(u64, u64)]| {
            let samples = groups.iter().map(|(bad, total)| Sample::new(*bad, *total));
            outlier(samples.enumerate(), 0.0).map(|outlier| outlier.key)
        };
        assert_eq!(worst(&[(0, 50), (40, 40), (1, 50)]), Some(1));
        assert_eq!(worst(&[(20, 50), (40, 40)]), None, "the sibling fails too");
        assert_eq!(
            worst(&[(0, 5_000), (40, 40), (40, 40)]),
            None,
            "two instances fail"
        );
        assert_eq!(
            worst(&[(0, 1), (8, 8)]),
            None,
            "the sibling has too little traffic"
        );
        assert_eq!(worst(&[(40, 40)]), None);
    }
}
