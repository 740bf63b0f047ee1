//! Settings and conditions that keep a proxy from doing all that is configured.
//!
//! Owns: [`ProxyProblem`], with a stable reason id for each cause. Never: finds a problem; the modules that compile a
//! plan do.

/// How bad a [`ProxyProblem`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemSeverity {
    /// Traffic is not forwarded, or not as securely as configured.
    Critical,
    /// A setting has no effect.
    Warning,
}

impl ProblemSeverity {
    /// The name in API responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
        }
    }
}

/// A setting or condition that keeps a proxy from doing all that is configured.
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

    /// A value that is replaced by another one.
    pub(super) fn unusable_setting(detail: impl Into<String>) -> Self {
        Self {
            severity: ProblemSeverity::Warning,
            ..Self::new("proxy.setting", detail)
        }
    }
}
