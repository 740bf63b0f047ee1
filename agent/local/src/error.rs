//! Errors of operations on the agent's local state.

use weft_config::definition::{DefinitionError, ScriptsRefused};

/// The category of a [`LocalError`], which determines the HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalErrorKind {
    /// The request is invalid: 400.
    Invalid,
    /// The service or check is not registered on this agent: 404.
    NotFound,
    /// A compare-and-set failed: 409.
    Conflict,
    /// Any other failure: 500, as in Consul.
    Failed,
}

/// Error returned when an operation on the local state fails or only partially succeeds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LocalError {
    /// The definition is invalid. Nothing changed.
    #[error(transparent)]
    Definition(#[from] DefinitionError),
    /// No service with this id is registered on this agent. Nothing changed.
    #[error(
        "Unknown service ID {0:?}. Ensure that the service ID is passed, not the service name."
    )]
    UnknownService(String),
    /// The service no longer has the content hash that an update requires. Nothing changed.
    #[error(
        "cas is not the current ContentHash of the service {0:?}: read the service again, and repeat the update"
    )]
    ServiceChanged(String),
    /// No check with this id is registered on this agent. Nothing changed.
    #[error("Unknown check ID {0:?}. Ensure that the check ID is passed, not the check name.")]
    UnknownCheck(String),
    /// A check refers to a service that is not registered on this agent. Nothing changed.
    #[error("ServiceID {0:?} does not exist")]
    ServiceMissing(String),
    /// A status update was sent to a check that is not a TTL check. Nothing changed.
    #[error("CheckID {0:?} does not have associated TTL")]
    NotTtl(String),
    /// The agent has reached its limit of services or checks. Nothing changed.
    #[error(
        "this agent already has {count} {what}, which is its limit: spread them over more hosts"
    )]
    Full {
        /// `services`, `checks` or `tag checks`.
        what: &'static str,
        count: usize,
    },
    /// The script check policy does not allow this check to run a command. Nothing changed.
    #[error(transparent)]
    Scripts(#[from] ScriptsRefused),
    /// The change took effect, but could not be written to disk and will be lost at the next restart.
    #[error("registered, but not saved to data_dir, so a restart would lose it: {0}")]
    NotSaved(String),
}

impl LocalError {
    /// Returns the category of this error, which determines the HTTP status.
    #[must_use]
    pub fn kind(&self) -> LocalErrorKind {
        match self {
            Self::Definition(_) => LocalErrorKind::Invalid,
            Self::ServiceChanged(_) => LocalErrorKind::Conflict,
            Self::UnknownService(_) | Self::UnknownCheck(_) | Self::ServiceMissing(_) => {
                LocalErrorKind::NotFound
            }
            Self::NotTtl(_) | Self::Full { .. } | Self::Scripts(_) | Self::NotSaved(_) => {
                LocalErrorKind::Failed
            }
        }
    }

    /// Returns the stable reason ID of this error.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Definition(error) => error.reason(),
            Self::UnknownService(_) => "local.service.unknown",
            Self::ServiceChanged(_) => "local.service.changed",
            Self::UnknownCheck(_) => "local.check.unknown",
            Self::ServiceMissing(_) => "local.check.service_missing",
            Self::NotTtl(_) => "local.check.not_ttl",
            Self::Full { .. } => "local.full",
            Self::Scripts(error) => error.reason(),
            Self::NotSaved(_) => "local.not_saved",
        }
    }
}

/// Error returned when the local state cannot be loaded. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A directory or file under `data_dir` cannot be read or written.
    #[error(
        "cannot store registrations in {path}; check that data_dir exists and that weft may write to it"
    )]
    Io {
        path: std::path::PathBuf,
        #[source]
        cause: std::io::Error,
    },
}
