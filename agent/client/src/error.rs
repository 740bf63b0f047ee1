//! Error types for calls to the servers.

/// The reason that a call received no response. Each variant documents whether the call may have been executed and
/// whether it is safe to retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServerCallError {
    /// No server in this datacenter is alive in gossip or responds to probes. The call was not sent.
    #[error("No known Consul servers")]
    NoServers,
    /// No server accepted the call within `performance.rpc_hold_timeout`. Nothing was executed; safe to retry.
    #[error("rpc error getting client: {0}")]
    NotSent(String),
    /// The call was sent, but there was no response. It may have been executed.
    #[error(
        "the outcome of this call is not known ({0}): it may or may not have been executed; read before retrying"
    )]
    Unknown(String),
    /// The call was sent, possibly more than once, but there was no response. The call is idempotent, so it is safe to
    /// retry.
    #[error("rpc error making call: {0}")]
    Unanswered(String),
    /// Too many calls are in flight. Nothing was sent; retry later.
    #[error(
        "too many calls to the servers at once, limit {0}: raise limits.rpc_max_calls or send fewer requests"
    )]
    TooMany(usize),
    /// The client's request body ended early. The call may have been executed.
    #[error("the request body ended early")]
    Body,
}

impl ServerCallError {
    /// Returns the value for the `reason` metric label.
    pub(crate) const fn reason(&self) -> &'static str {
        match self {
            Self::NoServers => "no_servers",
            Self::NotSent(_) => "not_sent",
            Self::Unknown(_) => "unknown",
            Self::Unanswered(_) => "unanswered",
            Self::TooMany(_) => "too_many",
            Self::Body => "body",
        }
    }
}
