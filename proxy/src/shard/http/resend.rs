//! Decides whether a failed request can safely be resent to the same endpoint on a new connection.

use super::HttpTransport;
use super::wrong_protocol::other_protocol;
use crate::http::exchange::{ExchangeError, MessageTransfer};
use crate::http::protocol_detection::DetectedProtocol;
use crate::shard::pools::PooledConnection;

/// Maximum number of connections on which a request is refused before the endpoint is considered to be draining.
const REFUSALS_MAX: u32 = 3;

/// Properties of a failed exchange that determine whether to resend the request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FailedExchange {
    /// The unexpected protocol that the peer used on a new connection, if any.
    other_protocol: Option<DetectedProtocol>,
    /// True if no response has started and the whole request can be resent.
    can_resend: bool,
    /// True if the peer reported that it did not process the request, or if no bytes of the request were sent.
    is_unprocessed: bool,
    /// True if the peer may have closed the idle connection before the request arrived, and the request is idempotent.
    may_be_stale: bool,
}

impl FailedExchange {
    pub(super) fn of(
        error: &ExchangeError,
        used: &PooledConnection,
        flow: &MessageTransfer,
        is_idempotent: bool,
    ) -> Self {
        let transport: &HttpTransport = &used.connection.io;
        let is_unsent = used.was_idle && !flow.has_written() && transport.fails_before_sending();
        Self {
            other_protocol: other_protocol(error, &used.connection).filter(|_| !used.was_idle),
            can_resend: matches!(error, ExchangeError::Upstream { begun: false, .. })
                && flow.can_restart(),
            is_unprocessed: is_unsent || transport.was_unprocessed(),
            may_be_stale: used.was_idle && is_idempotent && transport.may_have_been_closed(),
        }
    }
}

/// Action to take after a [`FailedExchange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExchangeVerdict {
    /// Send the request on a new connection.
    Resend,
    /// The endpoint is not accepting requests, so try another endpoint.
    Draining,
    WrongProtocol(DetectedProtocol),
    /// A new connection was closed without any response bytes, which may indicate a protocol mismatch.
    Silent,
    /// Report the error without resending.
    Failed,
}

/// Tracks the connection attempts of one request to one endpoint.
#[derive(Debug, Default)]
pub(super) struct ConnectionAttempts {
    refusals: u32,
    /// True if the next attempt must use a new connection instead of a pooled connection.
    pub(super) needs_new: bool,
}

impl ConnectionAttempts {
    pub(super) fn classify(&mut self, failed: FailedExchange) -> ExchangeVerdict {
        let verdict = match failed.other_protocol {
            Some(other) if other != DetectedProtocol::Nothing => {
                ExchangeVerdict::WrongProtocol(other)
            }
            _ if failed.can_resend && failed.is_unprocessed => {
                self.refusals += 1;
                if self.refusals < REFUSALS_MAX {
                    ExchangeVerdict::Resend
                } else {
                    ExchangeVerdict::Draining
                }
            }
            _ if failed.can_resend && failed.may_be_stale => ExchangeVerdict::Resend,
            Some(_) => ExchangeVerdict::Silent,
            None => ExchangeVerdict::Failed,
        };
        if verdict == ExchangeVerdict::Resend {
            self.needs_new = true;
            tracing::debug!(
                request.unprocessed = failed.is_unprocessed,
                "sending a request again on a new connection"
            );
        }
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::ExchangeVerdict::{Draining, Failed, Resend, Silent, WrongProtocol};
    use super::*;

    #[test]
    fn only_unprocessed_or_idempotent_requests_are_resent() {
        let tls = Some(DetectedProtocol::Tls);
        let nothing = Some(DetectedProtocol::Nothing);
        for (other_protocol, can_resend, is_unprocessed, may_be_stale, expected) in [
            (None, true, true, false, Resend),
            (None, true, false, true, Resend),
            (None, true, false, false, Failed),
            (None, false, true, true, Failed),
            (tls, true, true, false, WrongProtocol(DetectedProtocol::Tls)),
            (nothing, true, true, false, Resend),
            (nothing, true, false, false, Silent),
        ] {
            let failed = FailedExchange {
                other_protocol,
                can_resend,
                is_unprocessed,
                may_be_stale,
            };
            let mut attempts = ConnectionAttempts::default();
            assert_eq!(attempts.classify(failed), expected, "{failed:?}");
            assert_eq!(attempts.needs_new, expected == Resend);
        }
    }

    #[test]
    fn endpoint_is_considered_draining_after_three_refusals() {
        let refused = FailedExchange {
            can_resend: true,
            is_unprocessed: true,
            ..FailedExchange::default()
        };
        let mut attempts = ConnectionAttempts::default();
        assert_eq!(
            [refused; 3].map(|failed| attempts.classify(failed)),
            [Resend, Resend, Draining]
        );
    }
}
