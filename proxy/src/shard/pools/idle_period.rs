//! Idle timeouts for pooled connections.

use std::time::Duration;

use tokio::time::Instant;

use super::{PoolKey, PooledConnection};
use crate::http::exchange::ExchangeOutcome;
use crate::http::keep_alive::{self, DEFAULT_IDLE_TIME, LONG_IDLE_TIME};
use crate::shard::http::HttpTransport;

/// Idle timeout of the HTTP/1-to-HTTP/2 adapter for an application. The underlying HTTP/2 connection remains open.
const HTTP2_IDLE_TIME: Duration = Duration::from_secs(4);
/// Connections reused within this time skip the liveness check, because the server's idle timeout cannot have expired
/// yet. This saves a system call under load.
const BUSY_IDLE_TIME: Duration = Duration::from_millis(10);

/// The time at which a connection became idle, and its idle timeout.
#[derive(Clone, Copy, Debug)]
pub(in crate::shard) struct IdlePeriod {
    since: Instant,
    max: Duration,
    /// Whether `max` was configured or advertised by the server. Otherwise, the server may have a shorter timeout.
    is_known: bool,
}

impl IdlePeriod {
    /// Creates the idle period for a connection that has not carried a request yet.
    pub(super) const fn of_unused(now: Instant) -> Self {
        Self {
            since: now,
            max: DEFAULT_IDLE_TIME,
            is_known: false,
        }
    }

    /// Creates the idle period for a connection that completed a response at `now`. `configured` is the service's
    /// `local_keep_alive_timeout_ms`.
    pub(super) fn after_response(
        key: PoolKey<'_>,
        used: &PooledConnection,
        done: &ExchangeOutcome,
        configured: Option<Duration>,
        now: Instant,
    ) -> Self {
        if used.pin.is_some() {
            // Closing a pinned connection ends the client's login, so apply only the timeout advertised by the server.
            return Self {
                since: now,
                max: done.advertised_idle_time.unwrap_or(Duration::MAX),
                is_known: true,
            };
        }
        let with_default =
            |default| keep_alive::idle_time(configured, done.advertised_idle_time, default);
        let max = match (&used.connection.io, key) {
            (HttpTransport::Local(_) | HttpTransport::Backend(_), _) => {
                with_default(DEFAULT_IDLE_TIME)
            }
            (HttpTransport::Direct(_), _) => with_default(LONG_IDLE_TIME),
            (HttpTransport::Pipe(_) | HttpTransport::Http2(_), PoolKey::Upstream(_)) => {
                LONG_IDLE_TIME
            }
            (HttpTransport::Pipe(_) | HttpTransport::Http2(_), _) => HTTP2_IDLE_TIME,
        };
        Self {
            // The server's idle timer starts once it has written the response, which may be long before a slow client
            // has read it.
            since: done.response_began,
            max,
            is_known: configured.or(done.advertised_idle_time).is_some(),
        }
    }

    /// Returns `true` if the server might close the connection at any moment because it is idle.
    pub(super) fn may_end_unannounced(self, now: Instant) -> bool {
        !self.is_known && now.saturating_duration_since(self.since) >= BUSY_IDLE_TIME
    }

    pub(super) fn has_expired(self, now: Instant) -> bool {
        now.saturating_duration_since(self.since) >= self.max
    }

    /// Returns `true` if the idle timeout has expired or the server has already closed the connection.
    ///
    /// This queries the kernel, because the runtime only detects a close on its next poll. A request written before
    /// then would fail, and could not be resent unless it is idempotent.
    pub(super) fn has_ended(self, transport: &HttpTransport, now: Instant) -> bool {
        self.has_expired(now)
            || now.saturating_duration_since(self.since) >= BUSY_IDLE_TIME
                && transport.has_unread_input()
    }
}
