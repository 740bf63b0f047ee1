//! Values, names and text formats of the Consul-compatible metrics.
//!
//! Defines [`ConsulMetric`] and [`ConsulMetricNaming`], the operator-configured prefix and filter. The values are
//! collected by [`super::metric_mapping`].
//!
//! See the Consul docs, "Telemetry", and the Prometheus docs, "Exposition formats".

use std::borrow::Cow;

use weft_proto::json::JsonWriter;

/// Upper bound and cumulative count of a bucket.
pub(crate) type HistogramBucket = (f64, f64);
/// Buckets in ascending order.
pub(crate) type HistogramBuckets = Vec<HistogramBucket>;

/// Value of a metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum MetricValue {
    Gauge(f64),
    /// Cumulative total since the process started.
    Counter(f64),
    /// Number of measurements, and their sum in milliseconds.
    Timer {
        count: f64,
        sum: f64,
    },
}

/// Text formats that Prometheus can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextForm {
    /// `text/plain; version=0.0.4`.
    Prometheus,
    /// `application/openmetrics-text`.
    OpenMetrics,
}

/// A metric with Consul's dotted name.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ConsulMetric {
    name: Cow<'static, str>,
    labels: Vec<(&'static str, String)>,
    value: MetricValue,
    /// Histogram buckets of a timer, in milliseconds.
    buckets: HistogramBuckets,
    quantiles: Vec<(&'static str, f64)>,
}

/// Name prefix and filter for the Consul-compatible metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsulMetricNaming {
    /// Prefix that replaces `consul` in metric names (`telemetry.metrics_prefix`).
    pub prefix: String,
    /// Metric name prefixes, each with a flag for whether matching metrics are published (`telemetry.prefix_filter`).
    /// The longest matching prefix wins.
    pub filter: Vec<(String, bool)>,
    /// `telemetry.filter_default`: whether metrics without a matching prefix are published.
    pub publish_unmatched: bool,
}

impl Default for ConsulMetricNaming {
    fn default() -> Self {
        Self {
            prefix: "consul".into(),
            filter: Vec::new(),
            publish_unmatched: true,
        }
    }
}

impl ConsulMetricNaming {
    pub(crate) fn renamed(&self, name: &str) -> Option<String> {
        let rest = name.strip_prefix("consul")?;
        (self.prefix != "consul").then(|| format!("{}{rest}", self.prefix))
    }

    pub(crate) fn shows(&self, name: &str) -> bool {
        let fits = self
            .filter
            .iter()
            .filter(|(start, _)| name.starts_with(start));
        let longest = fits.max_by_key(|(start, _)| start.len());
        longest.map_or(self.publish_unmatched, |(_, shown)| *shown)
    }
}

impl ConsulMetric {
    pub(crate) fn plain(name: &'static str, metric_value: MetricValue) -> Self {
        Self::new(name, Vec::new(), metric_value)
    }

    pub(crate) fn new(
        name: &'static str,
        labels: Vec<(&'static str, String)>,
        value: MetricValue,
    ) -> Self {
        Self {
            name: name.into(),
            labels,
            value,
            buckets: HistogramBuckets::new(),
            quantiles: Vec::new(),
        }
    }

    pub(crate) fn with_buckets(self, buckets: HistogramBuckets) -> Self {
        Self { buckets, ..self }
    }

    pub(crate) fn set_buckets(&mut self, buckets: HistogramBuckets) {
        self.buckets = buckets;
    }

    pub(crate) fn is_summary(&self) -> bool {
        matches!(self.value, MetricValue::Timer { .. })
    }

    pub(crate) fn buckets(&self) -> &HistogramBuckets {
        &self.buckets
    }

    pub(crate) fn set_quantiles(&mut self, quantiles: Vec<(&'static str, f64)>) {
        self.quantiles = quantiles;
    }

    /// Appends the metric in the given text format. Writes a `# TYPE` line first, unless the previous metric, `before`,
    /// has the same name.
    pub(crate) fn print(&self, out: &mut String, before: Option<&Self>, form: TextForm) {
        use std::fmt::Write as _;
        let name: String = self.name.replace(['.', '-'], "_");
        let kind = match self.value {
            MetricValue::Gauge(_) => "gauge",
            // OpenMetrics requires counter names to end in `_total`. Dashboards query the unmodified Consul names, so
            // declare the type as unknown instead.
            MetricValue::Counter(_) if form == TextForm::OpenMetrics => "unknown",
            MetricValue::Counter(_) => "counter",
            MetricValue::Timer { .. } => "summary",
        };
        if before.is_none_or(|before| before.name != self.name) {
            let _ = writeln!(out, "# TYPE {name} {kind}");
        }
        let labels: Vec<_> = self
            .labels
            .iter()
            .map(|(name, value)| format!("{name}={value:?}"))
            .collect();
        for (quantile, value) in &self.quantiles {
            let own = format!("quantile={quantile:?}");
            let all: Vec<_> = labels.iter().chain([&own]).map(String::as_str).collect();
            let _ = writeln!(out, "{name}{{{}}} {value}", all.join(","));
        }
        let labels = if labels.is_empty() {
            String::new()
        } else {
            format!("{{{}}}", labels.join(","))
        };
        let _ = match self.value {
            MetricValue::Gauge(value) | MetricValue::Counter(value) => {
                writeln!(out, "{name}{labels} {value}")
            }
            MetricValue::Timer { count, sum } => {
                writeln!(
                    out,
                    "{name}_sum{labels} {sum}\n{name}_count{labels} {count}"
                )
            }
        };
    }

    pub(crate) fn value(&self) -> MetricValue {
        self.value
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn rename(&mut self, name: String) {
        self.name = name.into();
    }

    pub(crate) fn labels(&self) -> &[(&'static str, String)] {
        &self.labels
    }

    pub(crate) fn set_value(&mut self, metric_value: MetricValue) {
        self.value = metric_value;
    }

    pub(crate) fn write_labels(&self, json: &mut JsonWriter) {
        json.object(|json| {
            for (name, value) in &self.labels {
                json.dynamic_key(name).string(value);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_filter_uses_longest_matching_prefix() {
        let naming = ConsulMetricNaming {
            prefix: "acme".into(),
            filter: vec![("acme.raft".into(), false), ("acme.raft.fsm".into(), true)],
            publish_unmatched: true,
        };
        assert_eq!(
            naming.renamed("consul.raft.apply").unwrap(),
            "acme.raft.apply"
        );
        assert_eq!(
            ConsulMetricNaming::default().renamed("consul.raft.apply"),
            None
        );
        let shown = ["acme.raft.apply", "acme.raft.fsm.apply", "acme.dns"].map(|n| naming.shows(n));
        assert_eq!(shown, [false, true, true]);
    }
}
