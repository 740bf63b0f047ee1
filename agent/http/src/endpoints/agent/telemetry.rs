//! Handler for `/v1/agent/metrics`.
//!
//! Converts the metrics registry to the Prometheus text format or to Consul's JSON format. Both include the
//! Consul-compatible metric names in addition to weft's native names.
//!
//! See the Consul HTTP API docs, "View Metrics", and the Prometheus docs, "Exposition formats".

use std::fmt::Write as _;
use std::time::Duration;

use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use weft_proto::json::JsonWriter;

use crate::api::HttpApi;
use crate::endpoints::operator::autopilot;
use crate::metrics::consul_metrics::{ConsulMetric, MetricValue, TextForm};
use crate::metrics::metric_mapping;
use crate::metrics::metric_sample::MetricSample;
use crate::metrics::process_metrics::ProcessUsage;
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;

/// Content type of the classic Prometheus text format, which every scraper supports.
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// The last line of OpenMetrics' text format.
const END: &str = "# EOF\n";

pub(crate) async fn metrics(call: ApiCall) -> Result<ApiReply, ApiError> {
    let accept = call
        .head
        .headers
        .get(ACCEPT)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let open_metrics = accept.contains("openmetrics");
    let prometheus = call.query.get("format") == Some("prometheus")
        || open_metrics
        || accept.contains("text/plain");
    if prometheus {
        let kind = if open_metrics {
            OPEN_METRICS
        } else {
            PROMETHEUS
        };
        let body = text_for_prometheus(&call.api, open_metrics).await?;
        return Ok(ApiReply::bytes(kind, body.into()));
    }
    let snapshot = fresh_snapshot(&call.api).await?;
    let points = snapshot.points(&call.api);
    let clock = &call.api.deps.clock;
    let uptime = clock.monotonic().saturating_sub(call.api.started_at);
    Ok(ApiReply::json_from(|json| {
        write_json(
            json,
            &snapshot.samples(),
            &points,
            clock.wall().get(),
            uptime,
        )
    }))
}

/// Builds the response for a scrape of the dedicated metrics port (`ports.metrics`).
pub(crate) async fn scrape(api: &HttpApi) -> Response<String> {
    let mut response = Response::new(String::new());
    match text_for_prometheus(api, false).await {
        Ok(text) => *response.body_mut() = text,
        Err(error) => {
            *response.status_mut() = error.status;
            *response.body_mut() = error.text.into_owned();
        }
    }
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(PROMETHEUS));
    response
}

async fn text_for_prometheus(api: &HttpApi, open_metrics: bool) -> Result<String, ApiError> {
    if !api.config.prometheus {
        let text = "Prometheus is not enabled: telemetry.prometheus_retention_time is 0s";
        let status = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        return Err(ApiError::new(status, "metrics.prometheus_off", text));
    }
    // Refresh the findings metric only for Prometheus scrapes. The diagnostics read the JSON format, so refreshing
    // there would recurse.
    if let Some(diagnostics) = api.diagnostics() {
        diagnostics.passive_findings().await;
    }
    let snapshot = fresh_snapshot(api).await?;
    let (mut body, form) = if open_metrics {
        let body = snapshot.text.trim_end_matches(END).to_owned();
        (body, TextForm::OpenMetrics)
    } else {
        (to_prometheus_text(&snapshot.text), TextForm::Prometheus)
    };
    // Include the Consul-compatible metrics in both text formats, because Prometheus prefers OpenMetrics.
    let points = snapshot.points(api);
    let mut before = None;
    for point in &points {
        point.print(&mut body, before, form);
        before = Some(point);
    }
    if open_metrics {
        body.push_str(END);
    }
    Ok(body)
}

/// Refreshes the proxy metrics and then takes a snapshot of all metrics.
async fn fresh_snapshot(api: &HttpApi) -> Result<MetricsSnapshot, ApiError> {
    api.deps.mesh.refresh_telemetry().await;
    MetricsSnapshot::read(api).await.map_err(|error| {
        ApiError::internal(
            "metrics.encode",
            format!("cannot print the metrics: {error}"),
        )
    })
}

/// Returns the current values of all Consul-compatible metrics.
pub(crate) async fn points(api: &HttpApi) -> Vec<ConsulMetric> {
    match MetricsSnapshot::read(api).await {
        Ok(snapshot) => snapshot.points(api),
        // Writing to a String cannot fail.
        Err(_) => Vec::new(),
    }
}

/// A point-in-time snapshot of this agent's metrics.
struct MetricsSnapshot {
    /// weft's metrics in OpenMetrics' text format.
    text: String,
    process: ProcessUsage,
    /// Whether all servers are healthy. `None` unless this agent is the leader.
    healthy: Option<bool>,
}

impl MetricsSnapshot {
    async fn read(api: &HttpApi) -> Result<Self, std::fmt::Error> {
        let mut text = String::with_capacity(16 * 1024);
        prometheus_client::encoding::text::encode(&mut text, &api.deps.registry.lock())?;
        text.truncate(text.trim_end_matches(END).len());
        let process = ProcessUsage::read();
        let tasks = tokio::runtime::Handle::current().metrics();
        process.print(&mut text, tasks.num_alive_tasks());
        text.push_str(END);
        let healthy = autopilot::healthy(api).await;
        Ok(Self {
            text,
            process,
            healthy,
        })
    }

    fn samples(&self) -> Vec<MetricSample<'_>> {
        self.text.lines().filter_map(MetricSample::parse).collect()
    }

    fn points(&self, api: &HttpApi) -> Vec<ConsulMetric> {
        let resident_bytes = self.process.resident_bytes;
        metric_mapping::gather(api, &self.samples(), resident_bytes, self.healthy)
    }
}

/// Converts OpenMetrics text to the classic Prometheus format. In that format, counter names in `HELP` and `TYPE` lines
/// include `_total`, and there is no `# EOF` line.
fn to_prometheus_text(open_metrics: &str) -> String {
    let mut out = String::with_capacity(open_metrics.len());
    let mut help: Option<(&str, &str)> = None;
    for line in open_metrics.lines() {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some("EOF"), ..) => {}
            (Some("#"), Some("HELP"), Some(name), text) => {
                help = Some((name, text.unwrap_or_default()))
            }
            (Some("#"), Some("TYPE"), Some(name), Some(kind)) => {
                let suffix = if kind == "counter" { "_total" } else { "" };
                if let Some((_, text)) = help.take().filter(|(of, _)| *of == name) {
                    let _ = writeln!(out, "# HELP {name}{suffix} {text}");
                }
                let _ = writeln!(out, "# TYPE {name}{suffix} {kind}");
            }
            _ => {
                out.push_str(line);
                out.push('\n');
            }
        }
    }
    out
}

/// Writes the metrics in Consul's JSON format.
///
/// Counters and their rates cover the time since the agent started, and are reported as if every increment were 1.
/// Fractional counters, such as total seconds, are written as gauges because Consul clients expect integer counters.
fn write_json(
    json: &mut JsonWriter,
    samples: &[MetricSample<'_>],
    points: &[ConsulMetric],
    now_millis: u64,
    uptime: Duration,
) {
    let is_counter = |sample: &&MetricSample<'_>| {
        sample.name.ends_with("_total") && sample.value.parse::<u64>().is_ok()
    };
    let is_part = |sample: &&MetricSample<'_>| {
        ["_bucket", "_sum", "_count"]
            .iter()
            .any(|part| sample.name.ends_with(part))
    };
    json.object(|json| {
        json.key("Timestamp").string(&timestamp(now_millis / 1_000));
        json.key("Gauges").array(|json| {
            for point in points {
                if let MetricValue::Gauge(value) = point.value() {
                    json.object(|json| {
                        json.key("Name").string(point.name());
                        json.key("Value").raw(&value.to_string());
                        point.write_labels(json.key("Labels"));
                    });
                }
            }
            for sample in samples
                .iter()
                .filter(|sample| !is_counter(sample) && !is_part(sample))
            {
                write_gauge(json, sample.name, sample.value, &sample.labels);
            }
        });
        json.key("Points").array(|_| {});
        json.key("Counters").array(|json| {
            for point in points {
                if let MetricValue::Counter(total) = point.value() {
                    json.object(|json| {
                        write_total(json, point.name(), total, uptime);
                        point.write_labels(json.key("Labels"));
                    });
                }
            }
            for sample in samples.iter().filter(is_counter) {
                let total: f64 = sample.value.parse().unwrap_or_default();
                json.object(|json| {
                    write_total(json, sample.name, total, uptime);
                    write_labels(json.key("Labels"), &sample.labels);
                });
            }
        });
        json.key("Samples").array(|json| {
            for point in points {
                if let MetricValue::Timer { count, sum } = point.value() {
                    json.object(|json| {
                        write_times(json, point.name(), count, sum, uptime);
                        point.write_labels(json.key("Labels"));
                    });
                }
            }
            let sums = samples
                .iter()
                .filter_map(|sample| Some((sample, sample.name.strip_suffix("_sum")?)));
            for (sample, name) in sums {
                let is_count = |other: &&MetricSample<'_>| {
                    other.name.strip_suffix("_count") == Some(name) && other.labels == sample.labels
                };
                let number =
                    |sample: &MetricSample<'_>| sample.value.parse::<f64>().unwrap_or_default();
                let count = samples.iter().find(is_count).map_or(0.0, number);
                json.object(|json| {
                    write_times(json, name, count, number(sample), uptime);
                    write_labels(json.key("Labels"), &sample.labels);
                });
            }
        });
    });
}

fn rate(total: f64, uptime: Duration) -> String {
    format!("{:.4}", total / uptime.as_secs_f64().max(1.0))
}

/// Writes the count, sum and mean of a timer since the agent started. The minimum, maximum and standard deviation are
/// not recorded.
fn write_times(json: &mut JsonWriter, name: &str, count: f64, sum: f64, uptime: Duration) {
    let mean = if count > 0.0 { sum / count } else { 0.0 };
    json.key("Name").string(name);
    json.key("Count").raw(&count.to_string());
    json.key("Rate").raw(&rate(sum, uptime));
    json.key("Sum").raw(&sum.to_string());
    json.key("Mean").raw(&mean.to_string());
}

fn write_gauge(json: &mut JsonWriter, name: &str, value: &str, labels: &[(&str, String)]) {
    json.object(|json| {
        json.key("Name").string(name);
        json.key("Value").raw(value);
        write_labels(json.key("Labels"), labels);
    });
}

fn write_total(json: &mut JsonWriter, name: &str, total: f64, uptime: Duration) {
    let each = if total > 0.0 { 1 } else { 0 };
    json.key("Name").string(name);
    json.key("Count").raw(&total.to_string());
    json.key("Rate").raw(&rate(total, uptime));
    json.key("Sum").raw(&total.to_string());
    json.key("Min").number(each);
    json.key("Max").number(each);
    json.key("Mean").number(each);
    json.key("Stddev").number(0);
}

fn write_labels(json: &mut JsonWriter, labels: &[(&str, String)]) {
    json.object(|json| {
        for (name, value) in labels {
            json.dynamic_key(name).string(value);
        }
    });
}

/// Formats a Unix timestamp in seconds using Go's default time format, e.g. `2026-11-23 06:30:10 +0000 UTC`.
fn timestamp(seconds: u64) -> String {
    let text = weft_proto::clock::rfc3339(weft_proto::ids::UnixMillis(seconds * 1_000));
    format!("{} {} +0000 UTC", &text[..10], &text[11..19])
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# HELP a_requests Requests.\n# TYPE a_requests counter\na_requests_total{route=\"/v1/\\\"x\",code=\"2xx\"} 4\n# HELP b Open.\n# TYPE b gauge\nb 7\nc NaN\n# EOF\n";

    #[test]
    fn prometheus_format_adds_total_suffix_to_counter_metadata() {
        assert_eq!(
            to_prometheus_text(TEXT),
            "# HELP a_requests_total Requests.\n# TYPE a_requests_total counter\na_requests_total{route=\"/v1/\\\"x\",code=\"2xx\"} 4\n# HELP b Open.\n# TYPE b gauge\nb 7\nc NaN\n"
        );
    }

    #[test]
    fn json_output_contains_gauges_and_counters() {
        let mut json = JsonWriter::default();
        let samples: Vec<_> = TEXT.lines().filter_map(MetricSample::parse).collect();
        write_json(&mut json, &samples, &[], 0, Duration::from_secs(2));
        let value: serde_json::Value = serde_json::from_slice(&json.into_bytes()).unwrap();
        assert_eq!(value["Timestamp"], "1970-01-01 00:00:00 +0000 UTC");
        let gauges = value["Gauges"].as_array().unwrap();
        assert_eq!(
            gauges.last().unwrap(),
            &serde_json::json!({"Name": "b", "Value": 7, "Labels": {}})
        );
        let counter = &value["Counters"][0];
        assert_eq!(
            (&counter["Count"], &counter["Rate"]),
            (&serde_json::json!(4), &serde_json::json!(2.0))
        );
        assert_eq!(counter["Labels"]["route"], "/v1/\"x");
    }

    #[test]
    fn fractional_counter_is_written_as_gauge() {
        let mut json = JsonWriter::default();
        let samples = [MetricSample::parse("waited_seconds_total 0.008").unwrap()];
        write_json(&mut json, &samples, &[], 0, Duration::from_secs(2));
        let value: serde_json::Value = serde_json::from_slice(&json.into_bytes()).unwrap();
        assert_eq!(value["Counters"], serde_json::json!([]));
        assert_eq!(value["Gauges"][0]["Value"], 0.008);
    }

    #[test]
    fn timestamp_matches_go_time_format() {
        assert_eq!(timestamp(1_795_415_410), "2026-11-23 06:30:10 +0000 UTC");
        assert_eq!(timestamp(951_782_400), "2000-02-29 00:00:00 +0000 UTC");
    }
}
