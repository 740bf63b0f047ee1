//! Handlers for `/v1/snapshot`, which stream snapshot archives to and from the client.
//!
//! Archives are not parsed here. The server verifies an archive before restoring it.
//!
//! See the Consul HTTP API docs, "Snapshots".

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::StatusCode;
use http::header::{HeaderName, HeaderValue};
use rand::RngExt as _;
use tokio::sync::mpsc;
use weft_base::saturating_millis;
use weft_cluster::{ReadConsistency, SnapshotSource, SnapshotStream};
use weft_local::events::{encode, restore_notice};

use crate::request::blocking::{KNOWN_LEADER, LAST_CONTACT};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;
use crate::request::reply::ApiReply;
use crate::transport::body_timeout::PacedBody;

/// Maximum number of upload chunks to buffer until the server consumes them.
const BUFFERED_CHUNKS_MAX: usize = 8;

pub(crate) async fn save(call: ApiCall) -> Result<ApiReply, ApiError> {
    let stale = call.query.has("stale");
    let deps = &call.api.deps;
    let (index, stream) = deps.operator.snapshot_save(stale).await?;
    // The archive comes from the leader, or from this server if `stale` is set.
    let meta = deps.backend.barrier(ReadConsistency::Stale).await?;
    let last_contact = if stale {
        meta.last_contact
    } else {
        Duration::ZERO
    };
    let stall = call.api.limits().stall_timeout;
    let reply = call.stream("application/x-gzip", relay(stream, stall));
    let known = HeaderValue::from_static(if meta.known_leader { "true" } else { "false" });
    Ok(reply
        .with(
            HeaderName::from_static("x-consul-index"),
            HeaderValue::from(index.max(1)),
        )
        .with(KNOWN_LEADER, known)
        .with(
            LAST_CONTACT,
            HeaderValue::from(saturating_millis(last_contact)),
        ))
}

/// Forwards snapshot chunks to the client, and aborts if the client stalls for longer than `stall`.
///
/// A snapshot pins an entire state in memory, which must be released if the client stops reading. HTTP/2 pings cannot
/// detect a stalled reader, because they are acknowledged even when the stream's flow control window is full.
fn relay(mut source: SnapshotStream, stall: Duration) -> SnapshotStream {
    let (sender, stream) = mpsc::channel(1);
    tokio::spawn(async move {
        while let Some(piece) = source.recv().await {
            // An error aborts the response without the final chunk, so the client can detect that the archive is
            // incomplete.
            let sent = tokio::time::timeout(stall, sender.send(piece)).await;
            match sent {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return,
                Err(_) => {
                    let text =
                        "the client did not read the archive in time (http_config.stall_timeout)";
                    drop(source);
                    tracing::warn!(reason = "http.answer.stalled", "{text}");
                    // The error only reaches the client if it resumes reading.
                    let _ = sender.send(Err(std::io::Error::other(text))).await;
                    return;
                }
            }
        }
    });
    stream
}

pub(crate) async fn restore(mut call: ApiCall) -> Result<ApiReply, ApiError> {
    let Some(body) = call.take_body() else {
        return Err(ApiError::bad_request(
            "snapshot.missing",
            "The request has no body",
        ));
    };
    let (sender, source): (_, SnapshotSource) = mpsc::channel(BUFFERED_CHUNKS_MAX);
    let stalled = Arc::new(OnceLock::new());
    let feeding = tokio::spawn(feed(body, sender, Arc::clone(&stalled)));
    let without_keys = call.query.has("without-keys");
    let restored = call
        .api
        .deps
        .operator
        .snapshot_restore(source, without_keys)
        .await;
    feeding.abort();
    match (restored, stalled.get()) {
        (Ok(warnings), _) => {
            announce_restore(&call).await;
            // Only send a body if there are warnings, because Consul's response is always empty.
            Ok(if warnings.is_empty() {
                ApiReply::empty()
            } else {
                ApiReply::json_from(|json| {
                    json.object(|json| json.key("Warnings").strings(&warnings))
                })
            })
        }
        // Report the stalled upload as the root cause, rather than the server's "incomplete archive" error.
        (Err(_), Some(failure)) => Err(failure.clone()),
        (Err(error), None) => Err(error.into()),
    }
}

/// Notifies all agents to re-register anything that is missing from the restored snapshot. Agents that miss the event
/// catch up at their next full anti-entropy sync.
async fn announce_restore(call: &ApiCall) {
    let id: [u8; 16] = call.api.rng.lock().random();
    let pool = &call.api.deps.membership;
    if let Err(error) = pool.send_user_event(id, encode(&restore_notice())).await {
        tracing::warn!(%error, "cannot notify the agents of the restore; they correct their registrations within minutes");
    }
}

/// Forwards the request body to `sender` with backpressure, until the receiver is dropped. Sets `stalled` if reading
/// from the client times out.
async fn feed(
    mut body: PacedBody,
    sender: mpsc::Sender<Result<bytes::Bytes, std::io::Error>>,
    stalled: Arc<OnceLock<ApiError>>,
) {
    while let Some(piece) = body.next().await {
        let piece = piece.map_err(|failure| {
            let error = std::io::Error::other(failure.text.clone());
            if failure.status == StatusCode::REQUEST_TIMEOUT {
                // `set` cannot fail, because the loop exits after the first error.
                let _ = stalled.set(failure);
            }
            error
        });
        let failed = piece.is_err();
        if sender.send(piece).await.is_err() || failed {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn snapshot_is_released_when_client_stops_reading() {
        let stall = Duration::from_secs(30);
        let (sender, source) = mpsc::channel(2);
        let mut stream = relay(source, stall);
        let making = tokio::spawn(async move {
            while sender.send(Ok(Bytes::from_static(b"piece"))).await.is_ok() {}
        });
        for _ in 0..5 {
            tokio::time::sleep(stall * 2 / 3).await;
            assert_eq!(
                stream.recv().await.unwrap().unwrap(),
                "piece",
                "slow, but it is taken"
            );
        }
        tokio::time::timeout(stall * 2, making)
            .await
            .expect("the archive is still being made")
            .unwrap();
        let mut pieces = Vec::new();
        while let Some(piece) = stream.recv().await {
            pieces.push(piece);
        }
        assert!(
            pieces.last().unwrap().is_err(),
            "it would be taken for a whole archive"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn complete_snapshot_stream_ends_without_error() {
        let (sender, source) = mpsc::channel(2);
        let mut stream = relay(source, Duration::from_secs(30));
        sender.send(Ok(Bytes::from_static(b"all"))).await.unwrap();
        drop(sender);
        assert_eq!(stream.recv().await.unwrap().unwrap(), "all");
        assert!(stream.recv().await.is_none());
    }
}
