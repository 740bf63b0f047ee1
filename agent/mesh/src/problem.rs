//! Defines [`ProxyProblem`], which describes why a proxy does not work as configured.
//!
//! Each cause has a stable reason ID. Problems are detected by the modules that compile plans.

/// The severity of a [`ProxyProblem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemSeverity {
    /// Traffic is not forwarded, or is forwarded less securely than configured.
    Critical,
    /// A setting has no effect.
    Warning,
}

impl ProblemSeverity {
    /// Returns the name used in API responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
        }
    }
}

/// A setting or condition that prevents a proxy from working as configured.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProxyProblem {
    /// Stable reason id.
    pub reason: &'static str,
    /// Explanation for the user.
    pub detail: String,
    pub severity: ProblemSeverity,
}

impl ProxyProblem {
    pub(super) fn new(reason: &'static str, detail: impl Into<String>) -> Self {
        Self {
            reason,
            detail: detail.into(),
            severity: ProblemSeverity::Critical,
        }
    }

    /// Creates a warning for an invalid setting that is replaced with a fallback value.
    pub(super) fn unusable_setting(detail: impl Into<String>) -> Self {
        Self {
            severity: ProblemSeverity::Warning,
            ..Self::new("proxy.setting", detail)
        }
    }
}
