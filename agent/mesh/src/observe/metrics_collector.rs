//! Exports the `weft_proxy_*` traffic metrics by source and destination.
//!
//! Each scrape reads the latest telemetry, which is counted by the proxy's worker threads.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use weft_cluster::{CapacityLimit, LimitUsage};
use weft_proxy::config::PassthroughGateway;
use weft_proxy::observe::resource_usage::ResourceUsage;
use weft_proxy::observe::telemetry::{
    MirrorMetrics, PairMetrics, ProxyMetrics, REQUEST_BOUNDS_MICROS, RequestMetrics, ServicePair,
    TrafficDirection,
};

use crate::state::NodeMeshState;

/// Registers the metrics that are computed at each scrape.
pub(crate) fn register(registry: &mut Registry, state: Arc<NodeMeshState>) {
    registry.register_collector(Box::new(MeshCollector(state)));
}

/// Returns the proxies' current usage of their capacity limits.
pub(crate) fn limit_usage(state: &NodeMeshState) -> Vec<LimitUsage> {
    let status = state.observed.status.load();
    let gateways = status.iter().filter(|proxy| proxy.is_passthrough);
    let connections = gateways.map(|gateway| {
        let telemetry = state.observed.telemetry.lock();
        let own = telemetry
            .pairs()
            .iter()
            .filter(|(pair, _)| *pair.instance == *gateway.id);
        let open: u64 = own
            .map(|(_, counts)| counts.opened.saturating_sub(counts.closed))
            .sum();
        CapacityLimit::GatewayConnections
            .usage(open as usize, PassthroughGateway::CONNECTIONS_MAX as usize)
            .of(&gateway.id)
    });
    connections
        .chain(state.requests.server_names.limit_usage())
        .chain(state.requests.virtual_addresses.limit_usage())
        .collect()
}

struct MeshCollector(Arc<NodeMeshState>);

impl fmt::Debug for MeshCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("mesh")
    }
}

type CounterColumn = (&'static str, &'static str, fn(&PairMetrics) -> u64);

const COLUMNS: [CounterColumn; 7] = [
    (
        "weft_proxy_failovers",
        "Requests and connections that went to a failover target or a more distant zone, by direction, source and destination",
        |counts| counts.failovers,
    ),
    (
        "weft_proxy_connections_opened",
        "Connections opened, by direction, source and destination",
        |counts| counts.opened,
    ),
    (
        "weft_proxy_connections_closed",
        "Connections closed, by direction, source and destination",
        |counts| counts.closed,
    ),
    (
        "weft_proxy_request_bytes",
        "Bytes received from callers, by direction, source and destination",
        |counts| counts.request_bytes,
    ),
    (
        "weft_proxy_response_bytes",
        "Bytes sent to callers, by direction, source and destination",
        |counts| counts.response_bytes,
    ),
    (
        "weft_proxy_retries",
        "Requests that were retried according to a service-router, by direction, source and destination",
        |counts| counts.retries.0,
    ),
    (
        "weft_proxy_retries_refused",
        "Requests that were not retried because a fifth of the open requests were retries already, by direction, source and destination",
        |counts| counts.retries.1,
    ),
];

impl Collector for MeshCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let traffic = ScrapedTraffic::of(&self.0.observed.telemetry.lock());
        let status = self.0.observed.status.load_full();
        let count = ConstGauge::new(i64::try_from(status.len()).unwrap_or(i64::MAX));
        let proxies = encoder.encode_descriptor(
            "weft_proxy_services",
            "Proxies that run on this node",
            None,
            MetricType::Gauge,
        )?;
        count.encode(proxies)?;
        if status.is_empty() {
            return Ok(());
        }
        let help =
            "When a certificate or CA of a gateway expires, in Unix time, by gateway and source";
        let mut family = encoder.encode_descriptor(
            "weft_gateway_certificate_expires_seconds",
            help,
            None,
            MetricType::Gauge,
        )?;
        for proxy in status.iter() {
            for certificate in &proxy.certificates {
                let labels = [("gateway", &proxy.id), ("source", &certificate.source)]
                    .map(|(name, value)| (name, value.replace(['"', '\\', '\n'], "_")));
                family
                    .encode_family(&labels)?
                    .encode_gauge(&certificate.not_after)?;
            }
        }
        let usage = if self.0.observed.process.load().is_some() {
            *self.0.process_metrics.usage.lock()
        } else {
            Some(ResourceUsage::of_this_process())
        };
        if let Some(usage) = usage {
            resources(usage, &mut encoder)?;
        }
        traffic.encode(&mut encoder)
    }
}

/// Collects the metrics of a proxy that runs outside an agent.
#[derive(Debug)]
pub struct TrafficCollector(pub Arc<Mutex<ProxyMetrics>>);

impl Collector for TrafficCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let traffic = ScrapedTraffic::of(&self.0.lock());
        resources(ResourceUsage::of_this_process(), &mut encoder)?;
        traffic.encode(&mut encoder)
    }
}

/// A snapshot of the proxies' counters for one scrape.
struct ScrapedTraffic {
    /// Counters by source and destination. Instances on the same node are summed, because the metrics have no instance
    /// label.
    pairs: BTreeMap<ServicePair, PairMetrics>,
    /// Failed handshakes by destination service and reason ID.
    handshakes: BTreeMap<(Arc<str>, &'static str), u64>,
    /// Outlier ejections by destination service.
    ejections: BTreeMap<Arc<str>, u64>,
}

impl ScrapedTraffic {
    fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, of) in COLUMNS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (pair, counts) in &self.pairs {
                let labels = labels(pair);
                ConstCounter::new(of(counts)).encode(family.encode_family(&labels)?)?;
            }
        }
        durations(self, encoder)?;
        requests(self, encoder)?;
        grpc_calls(self, encoder)?;
        ejections(self, encoder)?;
        mirrors(self, encoder)?;
        refusals(self, encoder)
    }

    fn of(telemetry: &ProxyMetrics) -> Self {
        let mut pairs: BTreeMap<ServicePair, PairMetrics> = BTreeMap::new();
        for (pair, counts) in telemetry.pairs() {
            let pair = ServicePair {
                instance: Arc::default(),
                ..pair.clone()
            };
            pairs.entry(pair).or_default().add(counts);
        }
        // Export a zero before the first ejection, so that rate queries can detect the first increase.
        let called = pairs
            .keys()
            .filter(|pair| pair.direction == TrafficDirection::Outbound);
        let ejections = called
            .map(|pair| (pair.destination.clone(), 0))
            .chain(telemetry.ejections.clone())
            .collect();
        Self {
            pairs,
            ejections,
            handshakes: telemetry.handshakes.clone(),
        }
    }
}

fn labels(pair: &ServicePair) -> [(&'static str, &str); 3] {
    [
        ("direction", pair.direction.name()),
        ("source", &pair.source),
        ("destination", &pair.destination),
    ]
}

fn durations(traffic: &ScrapedTraffic, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut family = encoder.encode_descriptor(
        "weft_proxy_connection_seconds",
        "Total duration of closed connections; divide by weft_proxy_connections_closed for the \
         mean",
        None,
        MetricType::Counter,
    )?;
    for (pair, counts) in &traffic.pairs {
        let seconds = counts.duration_sum as f64 / 1_000.0;
        ConstCounter::new(seconds).encode(family.encode_family(&labels(pair))?)?;
    }
    Ok(())
}

/// Status class labels, indexed by the first digit of the status code. Index 0 is for requests without a response.
const CLASSES: [&str; 6] = ["none", "1xx", "2xx", "3xx", "4xx", "5xx"];

fn requests(traffic: &ScrapedTraffic, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let with_requests = || {
        let pairs = traffic.pairs.iter();
        pairs.filter(|(_, counts)| counts.requests != RequestMetrics::default())
    };
    let mut family = encoder.encode_descriptor(
        "weft_proxy_requests",
        "HTTP and gRPC requests, by direction, source, destination and status class",
        None,
        MetricType::Counter,
    )?;
    for (pair, counts) in &traffic.pairs {
        let [direction, source, destination] = labels(pair);
        for (class, count) in CLASSES
            .into_iter()
            .zip(counts.requests.classes)
            .chain([("unknown", counts.plaintext_requests)])
        {
            if count > 0 {
                let labels = [direction, source, destination, ("status", class)];
                ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
            }
        }
    }
    let mut family = encoder.encode_descriptor(
        "weft_proxy_request_seconds",
        "Duration of requests until the end of their response",
        None,
        MetricType::Histogram,
    )?;
    for (pair, counts) in with_requests() {
        let requests = &counts.requests;
        let bounds = REQUEST_BOUNDS_MICROS
            .iter()
            .map(|micros| *micros as f64 / 1e6);
        let buckets: Vec<(f64, u64)> = bounds
            .chain([f64::INFINITY])
            .zip(requests.durations)
            .collect();
        let count = requests.durations.iter().sum();
        let seconds = requests.duration_sum as f64 / 1e6;
        family
            .encode_family(&labels(pair))?
            .encode_histogram::<NoLabelSet>(seconds, count, &buckets, None)?;
    }
    Ok(())
}

fn grpc_calls(traffic: &ScrapedTraffic, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let help = "gRPC calls that ended with a status, by direction, source, destination and status";
    let mut family =
        encoder.encode_descriptor("weft_proxy_grpc_calls", help, None, MetricType::Counter)?;
    for (pair, counts) in &traffic.pairs {
        let [direction, source, destination] = labels(pair);
        for (status, count) in &counts.grpc_calls {
            let labels = [
                direction,
                source,
                destination,
                ("grpc_status", status.name()),
            ];
            ConstCounter::new(*count).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

fn ejections(traffic: &ScrapedTraffic, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let help = "Times that outlier detection ejected an instance, by destination";
    let mut family =
        encoder.encode_descriptor("weft_proxy_ejections", help, None, MetricType::Counter)?;
    for (service, count) in &traffic.ejections {
        ConstCounter::new(*count).encode(family.encode_family(&[("destination", &**service)])?)?;
    }
    Ok(())
}

fn resources(usage: ResourceUsage, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let help = "CPU time of the process that runs the proxies";
    ConstCounter::new(usage.cpu_seconds).encode(encoder.encode_descriptor(
        "weft_proxy_cpu_seconds",
        help,
        None,
        MetricType::Counter,
    )?)?;
    let Some(bytes) = usage.resident_bytes else {
        return Ok(());
    };
    let help = "Resident memory of the process that runs the proxies";
    ConstGauge::new(bytes).encode(encoder.encode_descriptor(
        "weft_proxy_resident_memory_bytes",
        help,
        None,
        MetricType::Gauge,
    )?)
}

fn mirrors(traffic: &ScrapedTraffic, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut family = encoder.encode_descriptor(
        "weft_proxy_mirrored_requests",
        "Requests that a route mirrors, by direction, source, destination and result: equal or \
         different status class of the copy, or skipped",
        None,
        MetricType::Counter,
    )?;
    for (pair, counts) in &traffic.pairs {
        let [direction, source, destination] = labels(pair);
        let MirrorMetrics {
            equal,
            different,
            skipped,
        } = counts.mirrors;
        let results = [
            ("equal", equal),
            ("different", different),
            ("skipped", skipped),
        ];
        for (result, count) in results.into_iter().filter(|(_, count)| *count > 0) {
            let labels = [direction, source, destination, ("result", result)];
            ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
        }
    }
    Ok(())
}

fn refusals(traffic: &ScrapedTraffic, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut family = encoder.encode_descriptor(
        "weft_proxy_refusals",
        "Connections that were refused or ended early, and requests that a proxy answered itself, \
         by direction, source, destination and reason",
        None,
        MetricType::Counter,
    )?;
    for (pair, counts) in &traffic.pairs {
        let [direction, source, destination] = labels(pair);
        for (reason, count) in &counts.reasons {
            let labels = [direction, source, destination, ("reason", *reason)];
            ConstCounter::new(*count).encode(family.encode_family(&labels)?)?;
        }
    }
    let mut family = encoder.encode_descriptor(
        "weft_proxy_handshakes_refused",
        "Inbound connections that failed the TLS handshake, by the called service and the reason",
        None,
        MetricType::Counter,
    )?;
    for ((service, reason), count) in &traffic.handshakes {
        let labels = [("destination", &**service), ("reason", *reason)];
        ConstCounter::new(*count).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use weft_proxy::observe::telemetry::TrafficDirection;

    use super::*;

    #[test]
    fn instances_on_same_node_share_metric_series() {
        let mut telemetry = ProxyMetrics::default();
        let pair = |instance: &str| ServicePair {
            direction: TrafficDirection::Inbound,
            source: "web".into(),
            destination: "db".into(),
            instance: instance.into(),
        };
        for instance in ["db-1", "db-2", "db-2"] {
            telemetry.opened(&pair(instance));
        }
        let traffic = ScrapedTraffic::of(&telemetry);
        let opened = traffic.pairs.values().map(|counts| counts.opened);
        assert_eq!(opened.collect::<Vec<_>>(), [3]);
    }
}
