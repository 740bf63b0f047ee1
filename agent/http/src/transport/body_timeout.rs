//! Minimum speed at which a client must send a request body.
//!
//! Owns: [`PacedBody`], a request body that fails when the client sends it too slowly.
//! Never: limits the size, or counts the time in which the body is not being read: a slow handler is not the client's
//! fault.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use weft_proto::clock::Clock;

use crate::request::error::ApiError;

/// Minimum speed on average, once the stall timeout is used up. Without it, a client could hold a connection forever by
/// sending a byte now and then.
const BYTES_PER_SECOND_MIN: u64 = 1_024;

/// Maximum number of bytes that are discarded of a refused body. Many clients read the response only after they have
/// sent everything, and would lose it if the connection were closed before.
const DISCARD_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Maximum time for discarding a refused body.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(5);

/// A request body that the client must send without stalling.
pub(crate) struct PacedBody {
    body: Incoming,
    clock: Arc<dyn Clock>,
    budget: ReceiveBudget,
}

impl PacedBody {
    /// `stall`: the longest wait for the next piece (`http_config.stall_timeout`).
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

    /// Discards the rest of the body, within limits of bytes and time, so that the client can read the refusal.
    pub(crate) async fn discard(&mut self) {
        let from = self.budget.bytes;
        let rest = async {
            while let Some(Ok(_)) = self.next().await {
                if self.budget.bytes - from > DISCARD_BYTES_MAX {
                    break;
                }
            }
        };
        // The refusal follows in any case.
        let _ = tokio::time::timeout(DISCARD_TIME_MAX, rest).await;
    }

    /// The next piece; `None` at the end.
    ///
    /// Errors: 400 if the body ends early, 408 if the client sends too slowly.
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
    /// Time left for the next piece: the stall timeout, plus the time earned by the bytes received, minus the time
    /// already waited; at most the stall timeout.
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
    fn steady_senders_have_all_the_time_and_tricklers_little() {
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
