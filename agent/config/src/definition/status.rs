//! Status of checks, and the aggregate status of a service.

use std::fmt;

/// Status of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CheckStatus {
    Passing,
    /// The target works, but needs attention.
    Warning,
    /// The check is failing or has no result yet.
    Critical,
}

impl CheckStatus {
    /// Returns `passing`, `warning` or `critical`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Passing => "passing",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }

    /// Parses the exact lower-case name.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        [Self::Passing, Self::Warning, Self::Critical]
            .into_iter()
            .find(|status| status.as_str() == word)
    }
}

impl fmt::Display for CheckStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The worst status in a set of checks. Maintenance takes precedence over every other status.
///
/// See "Get local service health" in the Consul HTTP API docs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AggregateStatus {
    /// All checks are passing, or there are no checks. Maps to HTTP status 200.
    Passing,
    /// The worst check status is warning. Maps to HTTP status 429.
    Warning,
    /// At least one check is critical. Maps to HTTP status 503.
    Critical,
    /// An operator has enabled maintenance mode. Maps to HTTP status 503.
    Maintenance,
}

impl AggregateStatus {
    /// Returns `passing`, `warning`, `critical` or `maintenance`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Passing => "passing",
            Self::Warning => "warning",
            Self::Critical => "critical",
            Self::Maintenance => "maintenance",
        }
    }
}

impl From<CheckStatus> for AggregateStatus {
    fn from(status: CheckStatus) -> Self {
        match status {
            CheckStatus::Passing => Self::Passing,
            CheckStatus::Warning => Self::Warning,
            CheckStatus::Critical => Self::Critical,
        }
    }
}
