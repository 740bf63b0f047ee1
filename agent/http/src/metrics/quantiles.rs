//! Estimates quantiles for the Consul-compatible summaries from recent changes in histogram buckets.
//!
//! A summary without buckets has no quantile values. Consul's summaries cover ten seconds. See the Prometheus docs,
//! "Histograms and summaries".

use std::collections::HashMap;
use std::time::Duration;

use super::consul_metrics::{ConsulMetric, HistogramBucket, HistogramBuckets};

/// Minimum length of the window that quantiles cover. The window starts at an earlier scrape, or at agent startup.
const WINDOW_MIN: Duration = Duration::from_secs(10);
/// The quantiles that Consul reports, with their labels.
const QUANTILES: [(&str, f64); 3] = [("0.5", 0.5), ("0.9", 0.9), ("0.99", 0.99)];

/// Name and labels of a summary.
type SummarySeries = (String, Vec<(&'static str, String)>);

/// Snapshots of the histogram buckets, taken at earlier scrapes.
#[derive(Debug, Default)]
pub(crate) struct RecentHistograms {
    /// Baseline that is subtracted from the current buckets to obtain the recent counts.
    earlier: HashMap<SummarySeries, HistogramBuckets>,
    latest: HashMap<SummarySeries, HistogramBuckets>,
    latest_at: Duration,
}

impl RecentHistograms {
    /// Sets the quantiles of every summary among `points`.
    pub(crate) fn fill(&mut self, now: Duration, points: &mut [ConsulMetric]) {
        if now >= self.latest_at + WINDOW_MIN {
            let summaries = points.iter().filter(|point| point.is_summary());
            let taken = summaries.map(|point| (series(point), point.buckets().clone()));
            self.earlier = std::mem::replace(&mut self.latest, taken.collect());
            self.latest_at = now;
        }
        for point in points.iter_mut().filter(|point| point.is_summary()) {
            let recent = recent_buckets(point.buckets(), self.earlier.get(&series(point)));
            // Omit the quantiles of a labeled series without recent samples. Users sum the series of a metric, and a
            // single NaN would make the sum NaN.
            if total(&recent) > 0.0 || point.labels().is_empty() {
                let quantiles = QUANTILES.map(|(label, share)| (label, quantile(&recent, share)));
                point.set_quantiles(quantiles.to_vec());
            }
        }
    }
}

fn series(point: &ConsulMetric) -> SummarySeries {
    (point.name().to_owned(), point.labels().to_vec())
}

fn recent_buckets(now: &[HistogramBucket], earlier: Option<&HistogramBuckets>) -> HistogramBuckets {
    let before = |at: usize| earlier.and_then(|earlier| earlier.get(at));
    let buckets = now.iter().enumerate();
    buckets
        .map(|(at, (bound, count))| (*bound, count - before(at).map_or(0.0, |(_, count)| *count)))
        .collect()
}

fn total(buckets: &[HistogramBucket]) -> f64 {
    buckets.last().map_or(0.0, |(_, count)| *count)
}

/// Estimates the `share` quantile by linear interpolation within a bucket. Returns NaN if there are no samples, and the
/// highest finite bound if the quantile lies in the `+Inf` bucket.
fn quantile(buckets: &[HistogramBucket], share: f64) -> f64 {
    let rank = total(buckets) * share;
    if rank <= 0.0 {
        return f64::NAN;
    }
    let mut lower = 0.0;
    let mut below = 0.0;
    for (bound, count) in buckets {
        if *count >= rank {
            let within = (rank - below) / (count - below);
            return if bound.is_finite() {
                lower + (bound - lower) * within
            } else {
                lower
            };
        }
        lower = *bound;
        below = *count;
    }
    lower
}

#[cfg(test)]
mod tests {
    use super::super::consul_metrics::{MetricValue, TextForm};
    use super::*;

    const TIMER: MetricValue = MetricValue::Timer {
        count: 0.0,
        sum: 0.0,
    };

    #[test]
    fn quantiles_are_interpolated_within_bucket() {
        let buckets = vec![(1.0, 0.0), (2.0, 8.0), (4.0, 10.0), (f64::INFINITY, 20.0)];
        for (share, expected) in [(0.2, 1.5), (0.4, 2.0), (0.45, 3.0), (0.99, 4.0)] {
            assert!(
                (quantile(&buckets, share) - expected).abs() < 1e-9,
                "{share}"
            );
        }
        assert!(quantile(&[], 0.5).is_nan());
    }

    fn printed(
        recent: &mut RecentHistograms,
        seconds: u64,
        labels: &[(&'static str, String)],
        counts: [f64; 2],
    ) -> String {
        let [fast, all] = counts;
        let buckets = vec![(1.0, fast), (3.0, all)];
        let point = ConsulMetric::new("consul.x", labels.to_vec(), TIMER);
        let mut points = [point.with_buckets(buckets)];
        recent.fill(Duration::from_secs(seconds), &mut points);
        let mut out = String::new();
        points[0].print(&mut out, None, TextForm::Prometheus);
        let median = out.lines().find(|line| line.contains("quantile=\"0.5\""));
        median.unwrap_or_default().to_owned()
    }

    #[test]
    fn quantiles_cover_samples_since_earlier_scrape() {
        let mut recent = RecentHistograms::default();
        let mut at = |seconds, counts| printed(&mut recent, seconds, &[], counts);
        assert_eq!(at(100, [4.0, 4.0]), "consul_x{quantile=\"0.5\"} 0.5");
        // A second scrape shortly afterwards covers the same window.
        assert_eq!(at(101, [4.0, 4.0]), "consul_x{quantile=\"0.5\"} 0.5");
        assert_eq!(at(160, [4.0, 6.0]), "consul_x{quantile=\"0.5\"} 2");
        assert_eq!(at(220, [4.0, 6.0]), "consul_x{quantile=\"0.5\"} NaN");
    }

    #[test]
    fn labeled_series_without_recent_samples_omits_quantiles() {
        let mut recent = RecentHistograms::default();
        let labels = [("method", "GET".to_owned())];
        let mut at = |seconds, counts| printed(&mut recent, seconds, &labels, counts);
        assert_eq!(
            at(100, [4.0, 4.0]),
            "consul_x{method=\"GET\",quantile=\"0.5\"} 0.5"
        );
        assert_eq!(at(200, [4.0, 4.0]), "");
    }
}
