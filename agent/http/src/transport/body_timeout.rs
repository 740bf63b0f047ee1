//! Enforces a minimum transfer rate for request bodies.
//!
//! [`PacedBody`] fails when the client sends too slowly. Only time spent waiting for the client is counted, so a slow
//! handler does not cause a timeout. Size limits are enforced by the caller.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use weft_proto::clock::Clock;

use crate::request::error::ApiError;

/// Minimum average transfer rate, enforced after a grace period of one stall timeout. Without this minimum, a client
/// could hold a connection open forever by sending an occasional byte.
const BYTES_PER_SECOND_MIN: u64 = 1_024;

/// Maximum number of bytes to drain from a rejected body. Many clients read the response only after sending the whole
/// body, and would miss the response if the connection were closed earlier.
const DISCARD_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Maximum time to spend draining a rejected body.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(5);

/// A request body that the client must send without stalling.
pub(crate) struct PacedBody {
    body: Incoming,
    clock: Arc<dyn Clock>,
    budget: ReceiveBudget,
}

impl PacedBody {
    /// Wraps a request body. `stall` is the maximum time to wait for the next chunk (`http_config.stall_timeout`).
    pub(crate) fn new(body: Incoming, clock: Arc<dyn Clock>, stall: Duration) -> Self {
        Self {
            body,
            clock,
            budget: ReceiveBudget {
                stall,
                waited: Duration::ZERO,
                bytes: 0,
            },
        }
    }

    /// Drains the rest of the body, subject to size and time limits, so that the client can read the error response.
    pub(crate) async fn discard(&mut self) {
        let from = self.budget.bytes;
        let rest = async {
            while let Some(Ok(_)) = self.next().await {
                if self.budget.bytes - from > DISCARD_BYTES_MAX {
                    break;
                }
            }
        };
        // Ignore a timeout, because the error response is sent either way.
        let _ = tokio::time::timeout(DISCARD_TIME_MAX, rest).await;
    }

    /// Returns the next chunk, or `None` at the end of the body.
    ///
    /// Fails with status 400 if the body is truncated, or 408 if the client sends too slowly.
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, ApiError>> {
        loop {
            let from = self.clock.monotonic();
            let frame = tokio::time::timeout(self.budget.left(), self.body.frame()).await;
            self.budget.waited += self.clock.monotonic().saturating_sub(from);
            let Ok(frame) = frame else {
                return Some(Err(self.budget.failure()));
            };
            let text = "The request body ended early";
            match frame?.map_err(|_| ApiError::bad_request("http.body", text)) {
                Ok(frame) => {
                    // Trailers are ignored.
                    let Ok(data) = frame.into_data() else {
                        continue;
                    };
                    self.budget.bytes += data.len() as u64;
                    return Some(Ok(data));
                }
                Err(failure) => return Some(Err(failure)),
            }
        }
    }
}

/// Time spent waiting for the client, and the bytes received.
#[derive(Clone, Copy, Debug)]
struct ReceiveBudget {
    stall: Duration,
    waited: Duration,
    bytes: u64,
}

impl ReceiveBudget {
    /// Returns the timeout for the next chunk: the stall timeout, plus a credit for the bytes received, minus the time
    /// already waited. The result never exceeds the stall timeout.
    fn left(&self) -> Duration {
        let earned = Duration::from_millis(self.bytes.saturating_mul(1_000) / BYTES_PER_SECOND_MIN);
        self.stall
            .min((self.stall + earned).saturating_sub(self.waited))
    }

    fn failure(&self) -> ApiError {
        let text = format!(
            "The request body stalled: {} bytes arrived in {:.1} s of waiting, which is slower than http_config.stall_timeout ({}) and the minimum of {BYTES_PER_SECOND_MIN} bytes per second allow",
            self.bytes,
            self.waited.as_secs_f64(),
            weft_proto::duration::format(self.stall),
        );
        ApiError::new(StatusCode::REQUEST_TIMEOUT, "http.body.stalled", text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receive_budget_runs_out_only_below_minimum_rate() {
        let left = |waited, bytes| {
            let spent = ReceiveBudget {
                stall: Duration::from_secs(30),
                waited: Duration::from_secs(waited),
                bytes,
            };
            spent.left().as_secs()
        };
        assert_eq!(left(0, 0), 30);
        assert_eq!(left(29, 0), 1);
        assert_eq!(left(29, 29), 1, "a byte a second earns nothing");
        assert_eq!(left(600, 1 << 20), 30, "a megabyte in ten minutes does");
        assert_eq!(left(1_200, 1 << 20), 0);
    }
}
