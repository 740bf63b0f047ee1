//! Writes the parts of a call's traffic that depend on its protocol, and its traffic by instance.

use std::collections::BTreeMap;

use weft_catalog::acl::{AclAccess, AclResource};
use weft_proto::json::JsonWriter;
use weft_proto::traffic::quantile_micros;
use weft_proto::v1;

use super::traffic_counts::{CallMetrics, TrafficWindow};
use super::{may_read_service, write_decimal};
use crate::request::call::ApiCall;

/// The traffic of the instances that take part in each call, keyed by source and destination.
pub(super) type InstancesByCall<'a> =
    BTreeMap<(&'a str, &'a str), Vec<(&'a v1::CallSeries, CallMetrics)>>;

/// Groups the traffic of the instances that the caller may read.
pub(super) fn instances_by_call<'a>(
    call: &ApiCall,
    window: &TrafficWindow,
    all: &'a [v1::CallSeries],
) -> InstancesByCall<'a> {
    let mut calls = InstancesByCall::new();
    for series in all {
        let service = if series.outbound {
            &series.source
        } else {
            &series.destination
        };
        if may_read_service(call, service)
            && call
                .guard
                .allows(AclResource::Node, series.node.as_bytes(), AclAccess::Read)
        {
            let mut metrics = CallMetrics::empty(window);
            metrics.add_steps(window, &series.steps);
            calls
                .entry((&series.source, &series.destination))
                .or_default()
                .push((series, metrics));
        }
    }
    calls
}

/// Writes the timeouts, the gRPC statuses, the bytes in each direction, and the signals of TCP connections.
pub(super) fn write_signals(json: &mut JsonWriter, metrics: &CallMetrics, seconds: f64) {
    json.key("Timeouts").number(metrics.timeouts);
    json.key("GRPCStatuses").object(|json| {
        for (code, count) in &metrics.grpc_statuses {
            json.dynamic_key(weft_mesh::grpc_status_name(*code))
                .number(*count);
        }
    });
    json.key("RequestBytes")
        .number(metrics.bytes.saturating_sub(metrics.response_bytes));
    json.key("ResponseBytes").number(metrics.response_bytes);
    let Some(all) = &metrics.connections else {
        return json.key("Connections").null();
    };
    json.key("Connections").object(|json| {
        json.key("Closed").number(all.closed);
        json.key("ClosedBySource").number(all.closed_by_source);
        json.key("ClosedByDestination")
            .number(all.closed_by_destination);
        write_decimal(
            json.key("MeanLifetimeMillis"),
            all.lifetime_sum_millis as f64 / all.closed.max(1) as f64,
        );
        json.key("Responses").number(all.responses());
        for (name, share) in [("FirstByteP50Millis", 0.5), ("FirstByteP95Millis", 0.95)] {
            let micros = quantile_micros(&all.first_bytes, all.first_byte_sum_micros, share);
            write_decimal(json.key(name), micros.unwrap_or_default() as f64 / 1_000.0);
        }
        write_decimal(
            json.key("Stalled"),
            all.stalled_millis as f64 / 1_000.0 / seconds,
        );
    });
}
