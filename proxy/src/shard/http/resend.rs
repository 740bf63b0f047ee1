//! Whether a request goes again on another connection to the same endpoint, because no application has seen it.

use super::HttpTransport;
use super::wrong_protocol::other_protocol;
use crate::http::exchange::{ExchangeError, MessageTransfer};
use crate::http::spoken_protocol::SpokenProtocol;
use crate::shard::pools::PooledConnection;

/// Maximum number of connections that may refuse one request.
const REFUSALS_MAX: u32 = 3;

/// What is known after an exchange has failed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FailedExchange {
    /// The other side of a new connection speaks this instead of the expected protocol.
    other_protocol: Option<SpokenProtocol>,
    /// No response has begun, and the whole request can be sent again.
    can_resend: bool,
    /// The other side has stated that it has not processed the request, or no byte of the request was sent.
    is_unprocessed: bool,
    /// The other side may have closed the idle connection first, and a repetition of the request does no harm.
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

/// What follows from a [`FailedExchange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExchangeVerdict {
    /// Send the request on a new connection.
    Resend,
    /// The endpoint accepts no requests; another one may.
    Draining,
    WrongProtocol(SpokenProtocol),
    /// A new connection was closed without a byte, which may or may not be a matter of the protocol.
    Silent,
    /// The error is the result.
    Failed,
}

/// The connections that one request has tried at one endpoint.
#[derive(Debug, Default)]
pub(super) struct ConnectionAttempts {
    refusals: u32,
    /// Idle connections must not be used any more.
    pub(super) needs_new: bool,
}

impl ConnectionAttempts {
    pub(super) fn classify(&mut self, failed: FailedExchange) -> ExchangeVerdict {
        let verdict = match failed.other_protocol {
            Some(other) if other != SpokenProtocol::Nothing => {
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
    fn only_a_request_that_no_application_has_seen_or_that_is_harmless_is_resent() {
        let tls = Some(SpokenProtocol::Tls);
        let nothing = Some(SpokenProtocol::Nothing);
        for (other_protocol, can_resend, is_unprocessed, may_be_stale, expected) in [
            (None, true, true, false, Resend),
            (None, true, false, true, Resend),
            (None, true, false, false, Failed),
            (None, false, true, true, Failed),
            (tls, true, true, false, WrongProtocol(SpokenProtocol::Tls)),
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
    fn an_endpoint_that_refuses_on_three_connections_is_draining() {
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
