//! The time in which an idle connection may carry another request.

use std::time::Duration;

use tokio::time::Instant;

use super::{PoolKey, PooledConnection};
use crate::http::exchange::ExchangeOutcome;
use crate::http::keep_alive::{self, DEFAULT_IDLE_TIME, LONG_IDLE_TIME};
use crate::shard::http::HttpTransport;

/// Idle time of the converter for requests to an HTTP/2 application. The HTTP/2 connection itself stays open.
const HTTP2_IDLE_TIME: Duration = Duration::from_secs(4);
/// A connection that is reused within this time cannot have reached an idle timeout, so a busy proxy saves a system call.
const BUSY_IDLE_TIME: Duration = Duration::from_millis(10);

/// Since when a connection is idle, and for how long it may be.
#[derive(Clone, Copy, Debug)]
pub(in crate::shard) struct IdlePeriod {
    since: Instant,
    max: Duration,
}

impl IdlePeriod {
    /// For a connection that has carried no request yet.
    pub(super) const fn of_unused(now: Instant) -> Self {
        Self {
            since: now,
            max: DEFAULT_IDLE_TIME,
        }
    }

    /// For a connection whose response has ended at `now`. `configured`: the service's `local_keep_alive_timeout_ms`.
    pub(super) fn after_response(
        key: PoolKey<'_>,
        used: &PooledConnection,
        done: &ExchangeOutcome,
        configured: Option<Duration>,
        now: Instant,
    ) -> Self {
        if used.pin.is_some() {
            // Closing the connection ends the client's login, so only the server's own timeout is a reason for it.
            return Self {
                since: now,
                max: done.advertised_idle_time.unwrap_or(Duration::MAX),
            };
        }
        let with_default =
            |default| keep_alive::idle_time(configured, done.advertised_idle_time, default);
        let max = match (&used.connection.io, key) {
            (HttpTransport::Local(_), _) => with_default(DEFAULT_IDLE_TIME),
            (HttpTransport::Direct(_), _) => with_default(LONG_IDLE_TIME),
            (HttpTransport::Pipe(_) | HttpTransport::Http2(_), PoolKey::Upstream(_)) => {
                LONG_IDLE_TIME
            }
            (HttpTransport::Pipe(_) | HttpTransport::Http2(_), _) => HTTP2_IDLE_TIME,
        };
        Self {
            // The server's idle time begins when it has written the response, which may be long before a slow client
            // has read the response.
            since: done.response_began,
            max,
        }
    }

    pub(super) fn is_over(self, now: Instant) -> bool {
        now.saturating_duration_since(self.since) >= self.max
    }

    /// Whether the period is over, or the server has closed the connection already.
    ///
    /// The runtime learns of a close only in its next turn. A request that is written before that fails, and cannot be sent
    /// again unless it is idempotent, so this queries the kernel.
    pub(super) fn has_ended(self, transport: &HttpTransport, now: Instant) -> bool {
        self.is_over(now)
            || now.saturating_duration_since(self.since) >= BUSY_IDLE_TIME
                && transport.has_unread_input()
    }
}
