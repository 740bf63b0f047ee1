//! Compares the recent steps of a traffic time series with its earlier steps.
//!
//! Defines the detection thresholds, independently of what is being counted. Every series has one count per 15-second
//! step, oldest first. The last step is still in progress.

/// Number of steps before a change that form the baseline for comparison.
const BASELINE_STEPS: usize = 8;
/// Number of trailing steps (the last 30 to 45 seconds) in which activity must occur to count as ongoing.
const RECENT_STEPS: usize = 3;
/// Minimum number of bad requests required to report a shift.
const BAD_MIN: u64 = 10;
/// Minimum number of requests, over at least [`RECENT_STEPS`] consecutive steps, for traffic to count as steady.
const STEADY_MIN: u64 = 20;
/// Minimum number of requests in the current step for its error ratio to be meaningful.
const SHARE_MIN: u64 = 5;

/// A change in which bad requests have replaced good requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SeriesShift {
    /// Index of the first affected step. The shift may have begun during the preceding step.
    pub(super) onset: usize,
    /// Percentage of bad requests since the onset. Rounded up to 100 if nearly all requests are bad.
    pub(super) percent: u64,
    /// Number of good requests in the baseline before the onset.
    pub(super) good_before: u64,
    pub(super) was_steady: bool,
}

fn sum(counts: &[u64]) -> u64 {
    counts
        .iter()
        .fold(0, |sum, count| sum.saturating_add(*count))
}

fn mean(counts: &[u64]) -> f64 {
    sum(counts) as f64 / counts.len().max(1) as f64
}

fn percent(bad: u64, good: u64) -> u64 {
    bad.saturating_mul(100) / bad.saturating_add(good).max(1)
}

fn last(counts: &[u64], steps: usize) -> &[u64] {
    &counts[counts.len().saturating_sub(steps)..]
}

/// Returns `true` if the series ends with steady traffic.
fn is_steady(counts: &[u64]) -> bool {
    let run = counts.iter().rev().take_while(|count| **count > 0).count();
    run >= RECENT_STEPS && sum(last(counts, run)) >= STEADY_MIN
}

/// Returns `true` if traffic is currently steady.
pub(super) fn is_sustained(counts: &[u64]) -> bool {
    let counts = last(counts, 2 * RECENT_STEPS);
    // Reports arrive a few seconds late, so the current step may still be empty.
    is_steady(counts)
        || counts
            .split_last()
            .is_some_and(|(_, closed)| is_steady(closed))
}

/// Returns `true` if the counts more than tripled around step `onset` and are still sustained.
pub(super) fn has_begun_at(counts: &[u64], onset: usize) -> bool {
    let before = last(&counts[..onset.saturating_sub(1)], BASELINE_STEPS);
    let since = &counts[onset..];
    since.first().is_some_and(|count| *count > 0)
        && is_sustained(since)
        && mean(since) > 3.0 * mean(before)
}

/// Returns `true` if nothing was counted in the last 15 to 30 seconds.
pub(super) fn is_idle(counts: &[u64]) -> bool {
    sum(last(counts, 2)) == 0
}

/// Detects an ongoing shift from `good` requests to `bad` requests. Bad requests that merely add to the good traffic,
/// such as requests from a scanner, do not count as a shift.
pub(super) fn shift(good: &[u64], bad: &[u64]) -> Option<SeriesShift> {
    let newest = (0..good.len()).rfind(|at| good[*at] > 0 || bad[*at] > 0)?;
    let previous = newest.checked_sub(1)?;
    let has_recovered =
        good[newest] > 0 && good[previous] == 0 && percent(bad[newest], good[newest]) < 95;
    if newest + RECENT_STEPS < good.len() || has_recovered {
        return None;
    }
    let total = shift_above(95, &good[..=newest], &bad[..=newest]).map(|shift| SeriesShift {
        percent: 100,
        ..shift
    });
    let end = if good[newest].saturating_add(bad[newest]) < SHARE_MIN {
        previous
    } else {
        newest
    };
    total.or_else(|| {
        shift_above(20, &good[..=end], &bad[..=end])
            .filter(|shift| shift.was_steady && shift.onset + 1 < end)
    })
}

fn shift_above(percent_min: u64, good: &[u64], bad: &[u64]) -> Option<SeriesShift> {
    let is_normal = |at: &usize| good[*at] > 0 && percent(bad[*at], good[*at]) < percent_min;
    // If good traffic had only just begun, it may be a small fraction of the requests in its step.
    let only_good = || {
        good.iter()
            .position(|count| *count > 0 && *count == sum(good))
    };
    let onset = (0..good.len()).rfind(is_normal).or_else(only_good)? + 1;
    let good_since = &good[onset..];
    let bad_since = &bad[onset..];
    let follows_at_once = bad_since.iter().take(2).any(|count| *count > 0);
    if !follows_at_once || sum(bad_since) < BAD_MIN {
        return None;
    }
    let first = (onset.saturating_sub(BASELINE_STEPS)..onset).find(|at| good[*at] > 0)?;
    // Compute rates from complete steps where possible. The step before the onset mixes good and bad requests, and the
    // newest step is still in progress.
    let whole = |counts: &[u64]| mean(&counts[..counts.len().saturating_sub(1).max(1)]);
    let good_rate = whole(&good[first..onset]);
    let bad_rate = mean(&bad[first.min(onset.saturating_sub(2))..onset - 1]);
    let lost = good_rate - whole(good_since);
    let gained = whole(bad_since) - bad_rate;
    let is_replacement = lost >= 0.2 * good_rate && gained >= 0.3 * lost && gained >= bad_rate;
    // Traffic always varies slightly. Unless nearly all good traffic was lost, the increase in bad requests must
    // roughly match the decrease in good requests.
    let is_chance = lost < 0.9 * good_rate && gained > 3.0 * lost;
    (is_replacement && !is_chance).then(|| SeriesShift {
        onset,
        percent: percent(sum(bad_since), sum(good_since)),
        good_before: sum(&good[first..onset]),
        was_steady: is_steady(&good[..onset]),
    })
}

/// Detects that steady `fast` traffic has become mostly `slow`. Request rates are not compared, because waiting clients
/// send fewer requests.
pub(super) fn slowdown(fast: &[u64], slow: &[u64]) -> Option<SeriesShift> {
    let onset = (0..fast.len()).rfind(|at| fast[*at] > slow[*at])? + 1;
    let good_before = sum(&fast[..onset]);
    let slow_since = sum(&slow[onset..]);
    let was_fast = is_steady(&fast[..onset]) && percent(sum(&slow[..onset - 1]), good_before) < 10;
    (was_fast && slow_since >= BAD_MIN && !is_idle(slow)).then(|| SeriesShift {
        onset,
        percent: percent(slow_since, sum(&fast[onset..])),
        good_before,
        was_steady: true,
    })
}

/// The point at which steady traffic stopped.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct SeriesStop {
    /// Index of the first time step without traffic.
    pub(super) onset: usize,
    /// Average number of requests per step before the traffic stopped.
    pub(super) rate: f64,
}

/// Returns the index of the first trailing empty step, or `None` if the series has no traffic at all.
pub(super) fn silence_onset(counts: &[u64]) -> Option<usize> {
    Some(counts.iter().rposition(|count| *count > 0)? + 1)
}

/// Detects that steady traffic has stopped. Traffic that previously paused for a similar time is treated as bursty and
/// is not reported.
pub(super) fn stop(counts: &[u64]) -> Option<SeriesStop> {
    let onset = silence_onset(counts)?;
    let before = &counts[counts.iter().position(|count| *count > 0)?..onset];
    let longest_pause = before.split(|count| *count > 0).map(<[u64]>::len).max()?;
    let silent = counts.len() - onset;
    let rate = mean(last(before, BASELINE_STEPS));
    let is_unusual =
        silent >= RECENT_STEPS.max(2 * longest_pause) && rate * silent as f64 >= STEADY_MIN as f64;
    (is_unusual && is_steady(before)).then_some(SeriesStop { onset, rate })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shift_is_detected_only_when_bad_requests_replace_good_requests() {
        #[rustfmt::skip]
        let cases = [
            ("all",              [30, 30, 30, 9, 0, 0, 0],     [0, 0, 0, 21, 30, 30, 4],      Some(100)),
            ("all, with noise",  [30, 30, 30, 9, 0, 0, 0],     [7, 8, 7, 28, 37, 38, 4],      Some(100)),
            ("right after a start", [0, 0, 0, 1, 0, 0, 0],     [0, 0, 0, 29, 30, 30, 4],      Some(100)),
            ("a visit in noise", [0, 0, 0, 5, 0, 0, 0],        [30; 7],                       None),
            ("half",             [30, 30, 30, 15, 15, 15, 1],  [0, 0, 0, 15, 15, 15, 0],      Some(50)),
            ("repaired",         [30, 30, 30, 9, 0, 0, 2],     [0, 0, 0, 21, 30, 30, 9],      None),
            ("a scanner",        [30, 30, 30, 29, 31, 30, 4],  [0, 0, 0, 90, 90, 90, 9],      None),
            ("a flood",          [30, 30, 30, 22, 21, 23, 4],  [0, 0, 0, 900, 900, 900, 99],  None),
            ("only noise stays", [30, 30, 30, 9, 0, 0, 0],     [7, 8, 7, 8, 7, 8, 1],         None),
            ("later noise",      [30, 9, 0, 0, 0, 0, 0],       [0, 0, 0, 0, 30, 30, 4],       None),
            ("never good",       [0; 7],                       [30; 7],                       None),
            ("over",             [30, 9, 0, 0, 0, 0, 0],       [0, 21, 30, 30, 0, 0, 0],      None),
        ];
        for (name, good, bad, expected) in cases {
            assert_eq!(
                shift(&good, &bad).map(|shift| shift.percent),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn stop_is_detected_only_after_steady_traffic() {
        for (counts, expected) in [
            (&[0, 30, 30, 9, 0, 0, 0][..], Some(4)),
            (&[30, 30, 9, 0, 0], None),
            (&[900, 0, 0, 0, 0], None),
            (&[1, 2, 1, 0, 0, 0], None),
            (&[30, 0, 0, 0, 30, 30, 9, 0, 0, 0], None),
            (&[], None),
        ] {
            assert_eq!(stop(counts).map(|stop| stop.onset), expected, "{counts:?}");
        }
    }
}
