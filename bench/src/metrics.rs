//! Benchmark metrics and their statistics: percentiles within a round, and medians across rounds.

use std::collections::BTreeMap;

/// System name under which an earlier build of weft appears in the results.
pub(crate) const EARLIER: &str = "weft, earlier";

/// Metrics of one benchmark row for one system and round, keyed by name. Each name includes its unit.
pub(crate) type RowMetrics = BTreeMap<&'static str, f64>;

/// The metrics of one benchmark row for one system and round.
#[derive(Debug, Clone)]
pub(crate) struct RowSample {
    pub(crate) row: String,
    pub(crate) system: &'static str,
    /// Round number, starting at 1.
    pub(crate) round: usize,
    pub(crate) metrics: RowMetrics,
}

/// Returns the quantile `part` (0 to 1) of `values`, or 0 if the slice is empty. Sorts the slice.
pub(crate) fn percentile(values: &mut [u32], part: f64) -> f64 {
    if values.is_empty() {
        return 0.0;
    }
    values.sort_unstable();
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a rank within the slice"
    )]
    let rank = ((values.len() - 1) as f64 * part).round() as usize;
    f64::from(values[rank])
}

/// Returns the median of `values`, or 0 if the slice is empty.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    match (sorted.len(), sorted.len() / 2) {
        (0, _) => 0.0,
        (length, middle) if length % 2 == 1 => sorted[middle],
        (_, middle) => f64::midpoint(sorted[middle - 1], sorted[middle]),
    }
}

/// Returns the value of one metric in each round.
pub(crate) fn over_rounds(
    samples: &[RowSample],
    row: &str,
    system: &str,
    metric: &str,
) -> Vec<f64> {
    let these = samples
        .iter()
        .filter(|s| s.row == row && s.system == system);
    these
        .filter_map(|s| s.metrics.get(metric).copied())
        .collect()
}

/// Returns the ratio of a metric of `system` to the same metric of `other`, for each round that measured both.
/// Comparing within a round cancels out the drifting speed of a shared machine.
pub(crate) fn ratios_by_round(
    samples: &[RowSample],
    row: &str,
    system: &str,
    other: &str,
    metric: &str,
) -> Vec<f64> {
    let these = || samples.iter().filter(|s| s.row == row);
    let ratio = |ours: &RowSample| {
        let theirs = these().find(|s| s.system == other && s.round == ours.round)?;
        let theirs = theirs.metrics.get(metric).filter(|value| **value > 0.0)?;
        Some(ours.metrics.get(metric)? / theirs)
    };
    let ours = these().filter(|s| s.system == system);
    ours.filter_map(ratio).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_and_median_handle_unsorted_and_empty_input() {
        assert_eq!(percentile(&mut [5, 1, 3, 2, 4], 0.5), 3.0);
        assert_eq!(percentile(&mut [5, 1, 3, 2, 4], 1.0), 5.0);
        assert_eq!(percentile(&mut [], 0.5), 0.0);
        assert_eq!(median(&[3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median(&[]), 0.0);
    }
}
