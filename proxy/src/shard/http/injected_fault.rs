//! Fault injection: applies the delays and errors configured on a route.
//!
//! [`crate::filter::fault`] decides which requests are affected.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use super::ErrorResponse;
use super::request_retries::RequestOutcome;
use super::request_routing::RoutedRequest;
use crate::filter::fault::{FAULT_ABORT, FAULT_DELAY};
use crate::http::exchange::HttpConnection;
use crate::relay::RelayStream;
use crate::shard::context::ShardContext;
use crate::shard::recorder::ShardRecorder;

/// Sleeps for `time`. Returns `false` if the client closes the connection in the meantime.
async fn wait<A: RelayStream>(downstream: &mut HttpConnection<A>, time: Duration) -> bool {
    let closed = poll_fn(|cx| {
        // Stop reading once there is input, because a client that is sending data is still connected.
        if !downstream.input.is_empty() {
            return Poll::Pending;
        }
        match downstream.poll_more(cx) {
            Poll::Ready(Ok(0) | Err(_)) => Poll::Ready(()),
            Poll::Ready(Ok(_)) | Poll::Pending => Poll::Pending,
        }
    });
    tokio::select! {
        biased;
        () = closed => false,
        () = tokio::time::sleep(time) => true,
    }
}

/// Applies the injected faults to a request, and returns an outcome if they end the request. An injected delay counts
/// towards the request timeout, just like a slow application.
pub(super) async fn inject_fault<A: RelayStream>(
    context: &ShardContext,
    recorder: &ShardRecorder,
    call: &RoutedRequest<'_>,
    downstream: &mut HttpConnection<A>,
) -> Option<RequestOutcome> {
    let delay = call.fault.delay;
    let service = &call.outbound.destination;
    if !delay.is_zero() {
        let took = context.clock.monotonic().saturating_sub(call.began);
        let most = if call.limit.is_zero() {
            delay
        } else {
            delay.min(call.limit.saturating_sub(took))
        };
        if !wait(downstream, most).await {
            return Some(RequestOutcome::ClientClosed);
        }
        if call.is_late(context.clock.monotonic()) {
            let detail = format!(
                "the Fault of this route in service-router {service} delays requests by {delay:?}, which is longer than their timeout"
            );
            let refused = ErrorResponse::new(504, FAULT_DELAY, detail);
            return Some(RequestOutcome::Refused(refused));
        }
        let mut telemetry = recorder.metrics();
        telemetry.refused(call.pair, FAULT_DELAY);
        call.notes.note(|| format!("fault: delayed by {delay:?}"));
    }
    let abort = call.fault.abort?;
    let detail = format!(
        "the Fault of this route in service-router {service} answers this request with an error"
    );
    let mut refused = ErrorResponse::new(abort.status, FAULT_ABORT, detail);
    refused.grpc_status = abort.grpc_status;
    Some(RequestOutcome::Refused(refused))
}
