//! Converts metrics to and from the messages of the control protocol.

use std::collections::BTreeMap;

use prost::Message as _;
use weft_proto::duration_histogram::bucket_counts;
use weft_proto::v1;

use super::{
    MirrorMetrics, PairMetrics, ProxyMetrics, RequestMetrics, ServicePair, TrafficDirection,
    static_reason,
};
use crate::control;
use crate::egress::{outside_call_messages, outside_calls};
use crate::http::grpc::GrpcStatus;
use crate::observe::called_paths::CalledPaths;
use crate::observe::exchanges::ExchangeMetrics;

/// Encodes the metrics of service pairs, which takes much less memory than the metrics themselves.
#[must_use]
pub fn encode_pairs(pairs: BTreeMap<ServicePair, PairMetrics>) -> Vec<u8> {
    control::MetricsMessage::from(&ProxyMetrics::of_rows(pairs, BTreeMap::new())).encode_to_vec()
}

/// Decodes the result of [`encode_pairs`].
#[must_use]
pub fn decode_pairs(bytes: &[u8]) -> Option<BTreeMap<ServicePair, PairMetrics>> {
    let message = control::MetricsMessage::decode(bytes).ok()?;
    Some(ProxyMetrics::from(message).pairs)
}

impl From<&ProxyMetrics> for control::MetricsMessage {
    fn from(telemetry: &ProxyMetrics) -> Self {
        let pairs = telemetry
            .pairs()
            .iter()
            .map(|(pair, counts)| control::PairMessage {
                outbound: pair.direction == TrafficDirection::Outbound,
                source: pair.source.to_string(),
                destination: pair.destination.to_string(),
                instance: pair.instance.to_string(),
                opened: counts.opened,
                closed: counts.closed,
                request_bytes: counts.request_bytes,
                response_bytes: counts.response_bytes,
                durations: counts.durations.to_vec(),
                duration_sum: counts.duration_sum,
                reasons: counts
                    .reasons
                    .iter()
                    .map(|(reason, count)| ((*reason).to_owned(), *count))
                    .collect(),
                requests: counts.requests.classes.to_vec(),
                statuses: counts.statuses.clone(),
                request_durations: counts.requests.durations.to_vec(),
                request_duration_sum: counts.requests.duration_sum,
                grpc_calls: counts
                    .grpc_calls
                    .iter()
                    .map(|(status, count)| (status.code().into(), *count))
                    .collect(),
                plaintext_requests: counts.plaintext_requests,
                failovers: counts.failovers,
                retries: counts.retries.0,
                retries_refused: counts.retries.1,
                mirrors_equal: counts.mirrors.equal,
                mirrors_different: counts.mirrors.different,
                mirrors_skipped: counts.mirrors.skipped,
                paths: counts
                    .paths
                    .rows()
                    .map(|(method, prefix, counts)| control::CalledPathMessage {
                        method: method.to_owned(),
                        prefix: prefix.to_owned(),
                        requests: counts.requests,
                        counts: Some(counts.into()),
                    })
                    .collect(),
                exchanges: (counts.exchanges != ExchangeMetrics::default())
                    .then(|| (&counts.exchanges).into()),
                has_more_paths: counts.paths.is_overflown,
                last_success_millis: counts.last_success_millis,
            });
        let handshakes = telemetry.handshakes.iter();
        let handshakes = handshakes.map(|((service, reason), count)| control::HandshakeFailures {
            destination: service.to_string(),
            reason: (*reason).to_owned(),
            count: *count,
        });
        Self {
            pairs: pairs.collect(),
            handshakes: handshakes.collect(),
            retiring: 0,
            usage: None,
            open_inbound: telemetry.open_inbound.clone().into_iter().collect(),
            ejections: telemetry
                .ejections
                .iter()
                .map(|(service, count)| (service.to_string(), *count))
                .collect(),
            outside: outside_call_messages(&telemetry.outside),
        }
    }
}

impl From<control::MetricsMessage> for ProxyMetrics {
    fn from(message: control::MetricsMessage) -> Self {
        let pairs = message.pairs.into_iter().map(|row| {
            let requests = RequestMetrics {
                classes: bucket_counts(&row.requests),
                durations: bucket_counts(&row.request_durations),
                duration_sum: row.request_duration_sum,
            };
            let pair = ServicePair {
                direction: if row.outbound {
                    TrafficDirection::Outbound
                } else {
                    TrafficDirection::Inbound
                },
                source: row.source.into(),
                destination: row.destination.into(),
                instance: row.instance.into(),
            };
            let mut paths = CalledPaths::default();
            for path in row.paths {
                let counts = v1::RouteCounts {
                    requests: path.requests,
                    ..path.counts.unwrap_or_default()
                };
                paths.add_row(&path.method, &path.prefix, &(&counts).into());
            }
            paths.is_overflown |= row.has_more_paths;
            let reasons = row.reasons.iter();
            let counts = PairMetrics {
                opened: row.opened,
                closed: row.closed,
                request_bytes: row.request_bytes,
                response_bytes: row.response_bytes,
                durations: bucket_counts(&row.durations),
                duration_sum: row.duration_sum,
                exchanges: row.exchanges.unwrap_or_default().into(),
                requests,
                statuses: row.statuses,
                grpc_calls: row
                    .grpc_calls
                    .iter()
                    .map(|(code, count)| (GrpcStatus::new(*code), *count))
                    .collect(),
                plaintext_requests: row.plaintext_requests,
                failovers: row.failovers,
                retries: (row.retries, row.retries_refused),
                last_success_millis: row.last_success_millis,
                mirrors: MirrorMetrics {
                    equal: row.mirrors_equal,
                    different: row.mirrors_different,
                    skipped: row.mirrors_skipped,
                },
                paths,
                reasons: reasons
                    .map(|(reason, count)| (static_reason(reason), *count))
                    .collect(),
            };
            (pair, counts)
        });
        let handshakes = message.handshakes.into_iter();
        let handshakes = handshakes.map(|row| {
            (
                (row.destination.into(), static_reason(&row.reason)),
                row.count,
            )
        });
        let mut metrics = Self::of_rows(pairs.collect(), handshakes.collect());
        metrics.ejections = message
            .ejections
            .into_iter()
            .map(|(service, count)| (service.into(), count))
            .collect();
        metrics.open_inbound = message.open_inbound.into_iter().collect();
        metrics.outside = outside_calls(message.outside);
        metrics
    }
}
