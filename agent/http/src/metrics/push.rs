//! Pushes the Consul-compatible metrics to statsd, statsite or dogstatsd.
//!
//! Each push sends the changes since the previous push and is bounded by a timeout. Metrics that could not be sent are
//! dropped.
//!
//! See the Consul docs, "telemetry", and the statsd and DogStatsD line protocols.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, UdpSocket};
use weft_base::platform::async_unix::UnixDatagram;

use super::consul_metrics::{ConsulMetric, MetricValue};
use crate::api::HttpApi;
use crate::config::PushConfig;
use crate::endpoints::agent::telemetry;

/// Interval between pushes, as in Consul.
const PUSH_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum packet size, chosen to avoid fragmentation on most networks.
const PACKET_MAX_BYTES: usize = 1_400;
/// Timeout for a push, including DNS resolution and connecting.
const PUSH_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PushProtocol {
    Statsd,
    Statsite,
    Dogstatsd,
}

impl PushProtocol {
    const fn name(self) -> &'static str {
        match self {
            Self::Statsd => "statsd",
            Self::Statsite => "statsite",
            Self::Dogstatsd => "dogstatsd",
        }
    }
}

struct MetricsReceiver {
    form: PushProtocol,
    address: String,
    /// Open TCP connection. Used only for statsite.
    stream: Option<TcpStream>,
}

/// Pushes to all configured receivers until the server stops.
pub(crate) async fn run(api: Arc<HttpApi>) {
    let config = &api.config.push;
    let named = [
        (PushProtocol::Statsd, &config.statsd),
        (PushProtocol::Statsite, &config.statsite),
        (PushProtocol::Dogstatsd, &config.dogstatsd),
    ];
    let sink = |(form, address): (PushProtocol, &Option<String>)| {
        let address = address.clone()?;
        Some(MetricsReceiver {
            form,
            address,
            stream: None,
        })
    };
    let mut sinks: Vec<_> = named.into_iter().filter_map(sink).collect();
    let mut since = PushedValues::default();
    while !sinks.is_empty() {
        tokio::select! {
            () = api.stopping.cancelled() => return,
            () = tokio::time::sleep(PUSH_INTERVAL) => {}
        }
        let increments = since.increments(telemetry::points(&api).await);
        let sending = sinks.iter_mut().map(|sink| push(&api, sink, &increments));
        futures::future::join_all(sending).await;
    }
}

async fn push(api: &HttpApi, sink: &mut MetricsReceiver, increments: &[ConsulMetric]) {
    let config = &api.config.push;
    let lines: Vec<_> = (increments
        .iter()
        .map(|point| line(sink.form, point, config)))
    .collect();
    let sent = tokio::time::timeout(PUSH_TIMEOUT, send(sink, &lines)).await;
    let failed = match sent {
        Ok(Ok(())) => None,
        Ok(Err(cause)) => Some(cause.to_string()),
        Err(_) => Some(format!("timed out after {PUSH_TIMEOUT:?}")),
    };
    let form = sink.form.name();
    let outcome = if failed.is_some() { "failed" } else { "sent" };
    api.metrics.count_push(form, outcome);
    if let Some(why) = failed {
        sink.stream = None;
        tracing::warn!(reason = "telemetry.not_sent", form, peer.addr = %sink.address, error = %why, "metrics not sent");
    }
}

async fn send(sink: &mut MetricsReceiver, lines: &[String]) -> io::Result<()> {
    if sink.form == PushProtocol::Statsite {
        let stream = match &mut sink.stream {
            Some(stream) => stream,
            none => none.insert(TcpStream::connect(&sink.address).await?),
        };
        let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
        return stream.write_all(text.as_bytes()).await;
    }
    if let Some(path) = sink.address.strip_prefix("unix://") {
        let socket = UnixDatagram::unbound()?;
        for packet in packets(lines) {
            socket.send_to(packet.as_bytes(), path).await?;
        }
        return Ok(());
    }
    // Resolve the host name on every push, because the receiver's address may have changed.
    let to = tokio::net::lookup_host(&sink.address).await?.next();
    let to = to.ok_or_else(|| io::Error::other("the name has no address"))?;
    let socket = UdpSocket::bind(if to.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" }).await?;
    for packet in packets(lines) {
        socket.send_to(packet.as_bytes(), to).await?;
    }
    Ok(())
}

/// Combines lines into packets of at most [`PACKET_MAX_BYTES`].
fn packets(lines: &[String]) -> Vec<String> {
    let mut packets: Vec<String> = Vec::new();
    for line in lines {
        match packets.last_mut() {
            Some(packet) if packet.len() + line.len() < PACKET_MAX_BYTES => {
                packet.push('\n');
                packet.push_str(line);
            }
            _ => packets.push(line.clone()),
        }
    }
    packets
}

/// Values of counters and timers at the last push.
#[derive(Default)]
struct PushedValues {
    sent: HashMap<PushedSeries, (f64, f64)>,
}

/// Name and labels of a metric.
type PushedSeries = (String, Vec<(&'static str, String)>);

impl PushedValues {
    /// Returns all gauges unchanged, and the increase since the last push for counters and timers. Counters and timers
    /// that did not increase are omitted.
    fn increments(&mut self, points: Vec<ConsulMetric>) -> Vec<ConsulMetric> {
        let added = |mut point: ConsulMetric| {
            let (count, sum) = match point.value() {
                MetricValue::Gauge(_) => return Some(point),
                MetricValue::Counter(total) => (total, 0.0),
                MetricValue::Timer { count, sum } => (count, sum),
            };
            let key = (point.name().to_owned(), point.labels().to_vec());
            let before = self.sent.insert(key, (count, sum)).unwrap_or_default();
            let count = count - before.0;
            let sum = sum - before.1;
            point.set_value(match point.value() {
                MetricValue::Timer { .. } => MetricValue::Timer { count, sum },
                _ => MetricValue::Counter(count),
            });
            (count > 0.0).then_some(point)
        };
        points.into_iter().filter_map(added).collect()
    }
}

/// Formats a metric as a protocol line. A timer is sent as its mean, with a sample rate from which the receiver derives
/// the count.
fn line(form: PushProtocol, point: &ConsulMetric, config: &PushConfig) -> String {
    let mut name = String::new();
    let (prefix, rest) = point.name().split_once('.').unwrap_or(("", point.name()));
    let host = config.host.as_deref().filter(|_| {
        form != PushProtocol::Dogstatsd && matches!(point.value(), MetricValue::Gauge(_))
    });
    let parts = [
        Some(prefix).filter(|prefix| !prefix.is_empty()),
        host,
        Some(rest),
    ];
    for part in parts.into_iter().flatten() {
        if !name.is_empty() {
            name.push('.');
        }
        name.push_str(&clean(part));
    }
    if form != PushProtocol::Dogstatsd {
        for (_, value) in point.labels() {
            name.push('.');
            name.push_str(&clean(value));
        }
    }
    let mut line = match point.value() {
        MetricValue::Gauge(value) => format!("{name}:{value}|g"),
        MetricValue::Counter(value) => format!("{name}:{value}|c"),
        MetricValue::Timer { count, sum } if form == PushProtocol::Statsite => {
            format!("{name}:{:.6}|ms", sum / count)
        }
        MetricValue::Timer { count, sum } => {
            format!("{name}:{:.6}|ms|@{}", sum / count, 1.0 / count)
        }
    };
    if form == PushProtocol::Dogstatsd {
        let own = point.labels().iter();
        let tags = own.map(|(name, value)| format!("{name}:{}", clean(value)));
        let tags: Vec<_> = tags.chain(config.dogstatsd_tags.iter().cloned()).collect();
        if !tags.is_empty() {
            line.push_str("|#");
            line.push_str(&tags.join(","));
        }
    }
    line
}

/// Replaces characters that are delimiters in the statsd protocols with underscores.
fn clean(text: &str) -> String {
    text.replace([':', '|', '@', '#', ',', ' ', '\n'], "_")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> PushConfig {
        PushConfig {
            host: Some("db 1".into()),
            dogstatsd_tags: vec!["team:blue".into()],
            ..PushConfig::default()
        }
    }

    #[test]
    fn formats_lines_for_statsd_statsite_and_dogstatsd() {
        let labels = vec![("method", "GET".to_owned())];
        let timer = MetricValue::Timer {
            count: 4.0,
            sum: 10.0,
        };
        for (form, metric_value, labels, expected) in [
            (
                PushProtocol::Statsd,
                MetricValue::Gauge(7.0),
                vec![],
                "consul.db_1.x.y:7|g",
            ),
            (
                PushProtocol::Statsd,
                MetricValue::Counter(3.0),
                labels.clone(),
                "consul.x.y.GET:3|c",
            ),
            (
                PushProtocol::Statsd,
                timer,
                vec![],
                "consul.x.y:2.500000|ms|@0.25",
            ),
            (
                PushProtocol::Statsite,
                timer,
                vec![],
                "consul.x.y:2.500000|ms",
            ),
            (
                PushProtocol::Dogstatsd,
                MetricValue::Gauge(7.0),
                labels,
                "consul.x.y:7|g|#method:GET,team:blue",
            ),
        ] {
            let point = ConsulMetric::new("consul.x.y", labels, metric_value);
            assert_eq!(line(form, &point, &config()), expected);
        }
    }

    #[test]
    fn counters_are_sent_as_increase_since_last_push() {
        let mut since = PushedValues::default();
        let points = |count: f64| {
            vec![
                ConsulMetric::new("consul.c", vec![], MetricValue::Counter(count)),
                ConsulMetric::new("consul.g", vec![], MetricValue::Gauge(1.0)),
            ]
        };
        let values = |points: Vec<ConsulMetric>| {
            let values = points.iter().map(ConsulMetric::value);
            values.collect::<Vec<_>>()
        };
        let gauge = MetricValue::Gauge(1.0);
        assert_eq!(
            values(since.increments(points(5.0))),
            [MetricValue::Counter(5.0), gauge]
        );
        assert_eq!(values(since.increments(points(5.0))), [gauge]);
        assert_eq!(
            values(since.increments(points(7.0))),
            [MetricValue::Counter(2.0), gauge]
        );
    }

    #[test]
    fn packets_contain_whole_lines_and_respect_size_limit() {
        let lines: Vec<_> = (0..500)
            .map(|n| format!("consul.some.name.{n}:1|c"))
            .collect();
        let packets = packets(&lines);
        assert!(packets.len() > 5 && packets.iter().all(|one| one.len() <= PACKET_MAX_BYTES));
        let back: Vec<_> = packets.iter().flat_map(|one| one.lines()).collect();
        assert_eq!(back, lines);
    }
}
