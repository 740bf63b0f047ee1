//! Exposes weft's metrics under Consul's names, so that existing dashboards and alerts keep working.
//!
//! Contains the name mapping table, and computes the few values that have no corresponding weft metric. Consul metrics
//! for operations that weft never performs are reported as zero.
//!
//! See the Consul docs, "Telemetry".

use weft_catalog::CatalogState;
use weft_cluster::SerfMemberStatus;

use super::consul_metrics::{ConsulMetric, HistogramBuckets, MetricValue};
use super::metric_sample::MetricSample;
use crate::api::HttpApi;

/// Type of a metric, for the conversion from weft to Consul.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConsulMetricKind {
    Gauge,
    Counter,
    /// Converted from a histogram of seconds.
    Timer,
}

/// Selects series of a weft metric: all series, or the series where a label equals a value, is in a set of values, or
/// differs from a value.
#[derive(Clone, Copy, Debug)]
enum SeriesSelector {
    All,
    With(&'static str, &'static str),
    OneOf(&'static str, &'static [&'static str]),
    Without(&'static str, &'static str),
}

use ConsulMetricKind::{Counter, Gauge, Timer};
use SeriesSelector::{All, OneOf, With, Without};

/// Maps weft metrics to Consul metrics. The columns are the weft name, the series to sum, the metric type and the
/// Consul name.
#[rustfmt::skip]
const METRIC_MAPPING: &[(&str, SeriesSelector, ConsulMetricKind, &str)] = &[
    ("weft_raft_is_leader", All, Gauge, "consul.server.isLeader"),
    ("weft_raft_commit_duration_seconds", All, Timer, "consul.raft.commitTime"),
    ("weft_raft_apply_duration_seconds", All, Timer, "consul.raft.fsm.apply"),
    ("weft_raft_proposals", All, Counter, "consul.raft.apply"),
    ("weft_raft_elections", All, Counter, "consul.raft.state.candidate"),
    ("weft_raft_leader_changes", All, Counter, "consul.raft.state.leader"),
    ("weft_raft_read_rounds", All, Counter, "consul.raft.verify_leader"),
    ("weft_raft_connections_accepted", All, Counter, "consul.rpc.accept_conn"),
    ("weft_catalog_rows", With("table", "nodes"), Gauge, "consul.state.nodes"),
    ("weft_catalog_rows", With("table", "services"), Gauge, "consul.state.services"),
    ("weft_catalog_rows", With("table", "service_instances"), Gauge, "consul.state.service_instances"),
    ("weft_catalog_rows", With("table", "kv_entries"), Gauge, "consul.state.kv_entries"),
    ("weft_catalog_rows", With("table", "config_entries"), Gauge, "consul.state.config_entries"),
    ("weft_http_blocking_queries", All, Gauge, "consul.rpc.queries_blocking"),
    ("weft_dns_query_duration_seconds", Without("type", "PTR"), Timer, "consul.dns.domain_query"),
    ("weft_dns_query_duration_seconds", With("type", "PTR"), Timer, "consul.dns.ptr_query"),
    ("weft_raft_log_write_duration_seconds", With("role", "leader"), Timer, "consul.raft.leader.dispatchLog"),
    ("weft_raft_follower_contact_seconds", All, Timer, "consul.raft.leader.lastContact"),
    ("weft_catalog_write_duration_seconds", With("command", "register"), Timer, "consul.catalog.register"),
    ("weft_catalog_write_duration_seconds", With("command", "deregister"), Timer, "consul.catalog.deregister"),
    ("weft_catalog_write_duration_seconds", With("command", "kv"), Timer, "consul.kvs.apply"),
    ("weft_catalog_write_duration_seconds", With("command", "txn"), Timer, "consul.txn.apply"),
    ("weft_catalog_write_duration_seconds", With("command", "prepared_query"), Timer, "consul.prepared-query.apply"),
    ("weft_catalog_write_duration_seconds", OneOf("command", &["session_create", "session_destroy"]), Timer, "consul.session.apply"),
    ("weft_rpc_client_calls", All, Counter, "consul.client.rpc"),
    ("weft_rpc_client_failures", All, Counter, "consul.client.rpc.failed"),
    ("weft_gossip_health_score", All, Gauge, "consul.memberlist.health.score"),
    ("weft_gossip_slow_probes", All, Counter, "consul.memberlist.degraded"),
    ("weft_gossip_slow_probes", All, Counter, "consul.memberlist.degraded.probe"),
    ("weft_gossip_state_changes", With("state", "alive"), Counter, "consul.memberlist.msg.alive"),
    ("weft_gossip_state_changes", With("state", "suspect"), Counter, "consul.memberlist.msg.suspect"),
    ("weft_gossip_state_changes", With("state", "dead"), Counter, "consul.memberlist.msg.dead"),
    ("weft_gossip_streams_accepted", All, Counter, "consul.memberlist.tcp.accept"),
    ("weft_gossip_streams_opened", All, Counter, "consul.memberlist.tcp.connect"),
    ("weft_gossip_stream_sent_bytes", All, Counter, "consul.memberlist.tcp.sent"),
    ("weft_gossip_received_bytes", All, Counter, "consul.memberlist.udp.received"),
    ("weft_gossip_sent_bytes", All, Counter, "consul.memberlist.udp.sent"),
    ("weft_gossip_send_duration_seconds", All, Timer, "consul.memberlist.gossip"),
    ("weft_gossip_probe_duration_seconds", All, Timer, "consul.memberlist.probeNode"),
    ("weft_gossip_sync_duration_seconds", All, Timer, "consul.memberlist.pushPullNode"),
    ("weft_gossip_member_events", With("event", "joined"), Counter, "consul.serf.member.join"),
    ("weft_gossip_member_events", With("event", "updated"), Counter, "consul.serf.member.update"),
    ("weft_gossip_member_events", With("event", "failed"), Counter, "consul.serf.member.failed"),
    ("weft_gossip_member_events", With("event", "left"), Counter, "consul.serf.member.left"),
    ("weft_gossip_member_events", With("event", "flapped"), Counter, "consul.serf.member.flap"),
    ("weft_gossip_events_heard", All, Counter, "consul.serf.events"),
    ("weft_gossip_save_duration_seconds", All, Timer, "consul.serf.snapshot.appendLine"),
];

/// Summaries that are always empty, because weft has no garbage collector, resolves no tokens while ACLs are disabled,
/// and always rewrites the file of known addresses in full.
const EMPTY_SUMMARIES: [&str; 3] = [
    "consul.acl.ResolveToken",
    "consul.runtime.gc_pause_ns",
    "consul.serf.snapshot.compact",
];

impl SeriesSelector {
    fn has(self, sample: &MetricSample<'_>) -> bool {
        let is = |label: &str, value: &str| {
            let labels = &sample.labels;
            labels
                .iter()
                .any(|(name, own)| *name == label && own == value)
        };
        match self {
            All => true,
            With(label, value) => is(label, value),
            OneOf(label, values) => values.iter().any(|value| is(label, value)),
            Without(label, value) => !is(label, value),
        }
    }
}

/// Returns the sum of the selected samples of a metric, or `None` if no sample matches.
fn sum(
    samples: &[MetricSample<'_>],
    name: &str,
    suffix: &str,
    series: SeriesSelector,
) -> Option<f64> {
    let is = |sample: &&MetricSample<'_>| sample.name.strip_suffix(suffix) == Some(name);
    let values: Vec<f64> = samples
        .iter()
        .filter(is)
        .filter(|sample| series.has(sample))
        .filter_map(|sample| sample.value.parse().ok())
        .collect();
    (!values.is_empty()).then(|| values.iter().sum())
}

/// Returns the buckets of a histogram, summed over the selected series. The bounds are converted from seconds to
/// milliseconds.
fn buckets(samples: &[MetricSample<'_>], name: &str, series: SeriesSelector) -> HistogramBuckets {
    let is = |sample: &&MetricSample<'_>| sample.name.strip_suffix("_bucket") == Some(name);
    let mut buckets = HistogramBuckets::new();
    for sample in samples.iter().filter(is).filter(|one| series.has(one)) {
        let bound = sample.labels.iter().find(|(label, _)| *label == "le");
        let bound = bound.and_then(|(_, seconds)| seconds.parse::<f64>().ok());
        let (Some(bound), Ok(count)) = (bound, sample.value.parse::<f64>()) else {
            continue;
        };
        let millis = bound * 1_000.0;
        match buckets.iter_mut().find(|(known, _)| *known == millis) {
            Some((_, sum)) => *sum += count,
            None => buckets.push((millis, count)),
        }
    }
    buckets
}

fn from_table(samples: &[MetricSample<'_>]) -> Vec<ConsulMetric> {
    let point =
        |(ours, series, shape, name): &(&str, SeriesSelector, ConsulMetricKind, &'static str)| {
            let sum = |suffix| sum(samples, ours, suffix, *series);
            let metric_value = match shape {
                Gauge => MetricValue::Gauge(sum("")?),
                Counter => MetricValue::Counter(sum("_total")?),
                Timer => MetricValue::Timer {
                    count: sum("_count")?,
                    sum: sum("_sum")? * 1_000.0,
                },
            };
            let point = ConsulMetric::plain(name, metric_value);
            Some(match shape {
                Timer => point.with_buckets(buckets(samples, ours, *series)),
                Gauge | Counter => point,
            })
        };
    METRIC_MAPPING.iter().filter_map(point).collect()
}

const API_HTTP: &str = "consul.api.http";

fn request_labels(method: &str, route: &str) -> Vec<(&'static str, String)> {
    vec![("method", method.to_owned()), ("path", dotted_path(route))]
}

/// Adds the request duration buckets to the metrics returned by [`requests`].
fn add_durations(api: &HttpApi, points: &mut [ConsulMetric]) {
    for (route, durations) in api.metrics.durations() {
        let labels = request_labels(route.method.as_str(), route.path);
        let mut of_route = points.iter_mut();
        if let Some(point) = of_route.find(|point| point.labels() == labels) {
            let mut sum = 0.0;
            let cumulative = durations.buckets().into_iter().map(|(seconds, count)| {
                sum += count as f64;
                (seconds * 1_000.0, sum)
            });
            point.set_buckets(cumulative.collect());
        }
    }
}

/// Builds the `consul.api.http` metrics by method and path, summed over all status codes.
fn requests(samples: &[MetricSample<'_>]) -> Vec<ConsulMetric> {
    let mut points: Vec<ConsulMetric> = Vec::new();
    for sample in samples {
        let counts = match sample.name {
            "weft_http_requests_total" => true,
            "weft_http_request_duration_seconds_total" => false,
            _ => continue,
        };
        let label = |wanted: &str| {
            let found = sample.labels.iter().find(|(name, _)| *name == wanted);
            found.map_or("", |(_, value)| value)
        };
        let labels = request_labels(label("method"), label("route"));
        let value: f64 = sample.value.parse().unwrap_or_default();
        let at = points.iter().position(|point| point.labels() == labels);
        let at = at.unwrap_or_else(|| {
            let none = MetricValue::Timer {
                count: 0.0,
                sum: 0.0,
            };
            points.push(ConsulMetric::new(API_HTTP, labels, none));
            points.len() - 1
        });
        if let MetricValue::Timer { count, sum } = points[at].value() {
            points[at].set_value(if counts {
                MetricValue::Timer {
                    count: count + value,
                    sum,
                }
            } else {
                MetricValue::Timer {
                    count,
                    sum: sum + value * 1_000.0,
                }
            });
        }
    }
    points
}

/// Converts a route to Consul's dotted notation, for example `/v1/kv/` to `v1.kv._`. The `_` represents a trailing
/// name.
fn dotted_path(route: &str) -> String {
    let path = route.trim_start_matches('/');
    match path.strip_suffix('/') {
        Some(path) => format!("{}._", path.replace('/', ".")),
        None => path.replace('/', "."),
    }
}

/// Collects the Consul metrics that have no corresponding weft metric, such as the number of members.
fn unmapped_metrics(
    api: &HttpApi,
    resident_bytes: Option<u64>,
    healthy: Option<bool>,
) -> Vec<ConsulMetric> {
    let deps = &api.deps;
    let mut points = Vec::new();
    let mut gauge =
        |name, value: u64| points.push(ConsulMetric::plain(name, MetricValue::Gauge(value as f64)));
    if let Some(bytes) = resident_bytes {
        gauge("consul.runtime.alloc_bytes", bytes);
        gauge("consul.runtime.sys_bytes", bytes);
    }
    if let Some(healthy) = healthy {
        gauge("consul.autopilot.healthy", u64::from(healthy));
    }
    // Report the number of tokio tasks as the number of goroutines.
    let tasks = tokio::runtime::Handle::current().metrics();
    gauge(
        "consul.runtime.num_goroutines",
        tasks.num_alive_tasks() as u64,
    );
    let members = deps.membership.members();
    let alive = |servers: bool| {
        let counts = members
            .iter()
            .filter(|member| member.status == SerfMemberStatus::Alive);
        let is_server = |role: Option<&String>| role.is_some_and(|role| role == "consul");
        counts
            .filter(|member| is_server(member.tags.get("role")) == servers)
            .count() as u64
    };
    gauge("consul.members.servers", alive(true));
    gauge("consul.members.clients", alive(false));
    let stats = deps.operator.stats();
    let raft = |key: &str| -> Option<u64> { stats.get("raft")?.get(key)?.parse().ok() };
    for (name, key) in [
        ("consul.raft.applied_index", "applied_index"),
        ("consul.raft.last_index", "last_log_index"),
    ] {
        if let Some(value) = raft(key) {
            gauge(name, value);
        }
    }
    if deps.info.server {
        let state: &CatalogState = &deps.backend.state();
        gauge(
            "consul.session_ttl.active",
            state.session_deadlines().count() as u64,
        );
    }
    let version = vec![("version", deps.info.version.clone())];
    points.push(ConsulMetric::new(
        "consul.version",
        version,
        MetricValue::Gauge(1.0),
    ));
    let never = MetricValue::Timer {
        count: 0.0,
        sum: 0.0,
    };
    points.extend(EMPTY_SUMMARIES.map(|name| ConsulMetric::plain(name, never)));
    points
}

/// Collects all Consul-compatible metrics. `resident_bytes` is the resident memory of this process, and `healthy` is
/// true if all servers are healthy.
pub(crate) fn gather(
    api: &HttpApi,
    samples: &[MetricSample<'_>],
    resident_bytes: Option<u64>,
    healthy: Option<bool>,
) -> Vec<ConsulMetric> {
    let mut points = unmapped_metrics(api, resident_bytes, healthy);
    points.extend(from_table(samples));
    let mut requests = requests(samples);
    add_durations(api, &mut requests);
    points.extend(requests);
    let now = api.deps.clock.monotonic();
    api.recent_histograms.lock().fill(now, &mut points);
    let naming = api.naming();
    for point in &mut points {
        if let Some(name) = naming.renamed(point.name()) {
            point.rename(name);
        }
    }
    points.retain(|point| naming.shows(point.name()));
    points
}

#[cfg(test)]
mod tests {
    use super::super::consul_metrics::TextForm;
    use super::*;

    const TEXT: &str = "\
weft_raft_is_leader 1
weft_raft_proposals_total{outcome=\"done\"} 3
weft_raft_proposals_total{outcome=\"refused\"} 2
weft_raft_commit_duration_seconds_sum 0.5
weft_raft_commit_duration_seconds_count 4
weft_raft_commit_duration_seconds_bucket{le=\"1\"} 4
weft_catalog_rows{table=\"nodes\"} 7
weft_catalog_rows{table=\"services\"} 9
weft_dns_query_duration_seconds_sum{type=\"A\"} 0.25
weft_dns_query_duration_seconds_count{type=\"A\"} 2
weft_dns_query_duration_seconds_sum{type=\"PTR\"} 1
weft_dns_query_duration_seconds_count{type=\"PTR\"} 1
weft_http_requests_total{method=\"GET\",route=\"/v1/kv/\",class=\"2xx\"} 3
weft_http_requests_total{method=\"GET\",route=\"/v1/kv/\",class=\"4xx\"} 1
weft_http_request_duration_seconds_total{method=\"GET\",route=\"/v1/kv/\"} 0.008
";

    #[test]
    fn metrics_are_converted_to_consul_names_and_units() {
        let samples: Vec<_> = TEXT.lines().filter_map(MetricSample::parse).collect();
        let mut points = from_table(&samples);
        points.extend(requests(&samples));
        let mut out = String::new();
        let mut before = None;
        for point in &points {
            point.print(&mut out, before, TextForm::Prometheus);
            before = Some(point);
        }
        let expected = "\
# TYPE consul_server_isLeader gauge
consul_server_isLeader 1
# TYPE consul_raft_commitTime summary
consul_raft_commitTime_sum 500
consul_raft_commitTime_count 4
# TYPE consul_raft_apply counter
consul_raft_apply 5
# TYPE consul_state_nodes gauge
consul_state_nodes 7
# TYPE consul_state_services gauge
consul_state_services 9
# TYPE consul_dns_domain_query summary
consul_dns_domain_query_sum 250
consul_dns_domain_query_count 2
# TYPE consul_dns_ptr_query summary
consul_dns_ptr_query_sum 1000
consul_dns_ptr_query_count 1
# TYPE consul_api_http summary
consul_api_http_sum{method=\"GET\",path=\"v1.kv._\"} 8
consul_api_http_count{method=\"GET\",path=\"v1.kv._\"} 4
";
        assert_eq!(out, expected);
    }

    #[test]
    fn buckets_are_summed_over_selected_series() {
        const HISTOGRAM: &str = "\
weft_catalog_write_duration_seconds_bucket{le=\"0.5\",command=\"session_create\"} 1
weft_catalog_write_duration_seconds_bucket{le=\"+Inf\",command=\"session_create\"} 2
weft_catalog_write_duration_seconds_bucket{le=\"0.5\",command=\"session_destroy\"} 3
weft_catalog_write_duration_seconds_bucket{le=\"+Inf\",command=\"session_destroy\"} 3
weft_catalog_write_duration_seconds_bucket{le=\"0.5\",command=\"kv\"} 9
";
        let samples: Vec<_> = HISTOGRAM.lines().filter_map(MetricSample::parse).collect();
        let sessions = OneOf("command", &["session_create", "session_destroy"]);
        assert_eq!(
            buckets(&samples, "weft_catalog_write_duration_seconds", sessions),
            [(500.0, 4.0), (f64::INFINITY, 5.0)]
        );
    }

    #[test]
    fn metric_name_must_match_exactly_to_be_mapped() {
        let samples: Vec<_> = ["weft_raft_is_leader_more 1"]
            .into_iter()
            .filter_map(MetricSample::parse)
            .collect();
        assert_eq!(from_table(&samples), []);
    }
}
