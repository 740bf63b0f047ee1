//! Results of checks.

use weft_proto::v1;

/// Maximum number of problems listed per check. Additional problems are only counted.
const SHOWN_PROBLEMS: usize = 100;

/// One problem that a check has found.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CheckProblem {
    /// Description of the problem, in one sentence.
    pub text: String,
    /// Suggested fix. If empty, the check's hint is used.
    pub remedy: String,
    pub(crate) subject: Option<v1::FindingSubject>,
    /// Possible root causes. A finding about any of these subjects would explain this problem.
    pub(crate) suspects: Vec<v1::FindingSubject>,
    /// True if this problem is only a warning, even when its check fails because of another problem.
    pub(crate) is_only_warning: bool,
    /// The original finding, if this problem was reported by other agents.
    pub(crate) reported: Option<Box<NodeFinding>>,
    /// The following fields are only set for findings about traffic. See [`v1::ObservedFinding`].
    pub(crate) evidence: Option<v1::FindingEvidence>,
    pub(crate) unhealthy_services: Vec<String>,
    pub(crate) route: String,
}

impl Eq for CheckProblem {}

/// A finding and the nodes that reported it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeFinding {
    pub finding: v1::ObservedFinding,
    /// Names of the nodes that reported the finding. Empty if it was found locally.
    pub nodes: Vec<String>,
}

impl CheckProblem {
    /// Creates a problem that uses the check's hint as its remedy.
    pub fn new(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            ..Self::default()
        }
    }

    pub(crate) fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self {
            remedy: remedy.into(),
            ..self
        }
    }

    /// Sets the subject of the problem. `kind` is `service`, `node` or `entry`.
    pub(crate) fn about(self, kind: &str, name: &str) -> Self {
        let subject = v1::FindingSubject {
            kind: kind.to_owned(),
            name: name.to_owned(),
            source: String::new(),
        };
        Self {
            subject: Some(subject),
            ..self
        }
    }

    /// Adds a possible root cause. `kind` is `service`, `node` or `entry` to match findings about that subject, or
    /// `check` to match any finding of that check.
    pub(crate) fn suspecting(mut self, kind: &str, name: &str) -> Self {
        self.suspects
            .extend(Self::default().about(kind, name).subject);
        self
    }

    pub(crate) fn about_call(self, source: String, name: String) -> Self {
        Self {
            subject: Some(v1::FindingSubject {
                kind: "call".to_owned(),
                name,
                source,
            }),
            ..self
        }
    }
}

/// Result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckVerdict {
    /// The check passed. The string contains optional details.
    Passed(String),
    /// The check found problems that the cluster can tolerate for a while.
    Warning(Vec<CheckProblem>),
    /// The check found problems that break functionality.
    Failed(Vec<CheckProblem>),
    /// The check does not apply, or its input is missing.
    Skipped(String),
}

/// Return type of a check function. The error is also a verdict, so that `?` can end a check early, for example when an
/// input is missing.
pub type CheckResult = Result<CheckVerdict, CheckVerdict>;

impl CheckVerdict {
    /// Creates a passing verdict without details.
    #[must_use]
    pub const fn passed() -> Self {
        Self::Passed(String::new())
    }

    /// Creates a warning with a single problem.
    pub fn warning(problem: impl Into<String>) -> Self {
        Self::Warning(vec![CheckProblem::new(problem)])
    }

    /// Creates a failure with a single problem.
    pub fn failed(problem: impl Into<String>) -> Self {
        Self::Failed(vec![CheckProblem::new(problem)])
    }

    /// Creates the verdict for a check that cannot be evaluated.
    pub fn skipped(why: impl Into<String>) -> Self {
        Self::Skipped(why.into())
    }

    /// Returns the status string used in the HTTP API and in JSON output.
    #[must_use]
    pub const fn status(&self) -> &'static str {
        match self {
            Self::Passed(_) => "passing",
            Self::Warning(_) => "warning",
            Self::Failed(_) => "critical",
            Self::Skipped(_) => "skipped",
        }
    }

    /// Returns the problems found. The slice is empty for passed and skipped checks.
    #[must_use]
    pub fn problems(&self) -> &[CheckProblem] {
        match self {
            Self::Warning(problems) | Self::Failed(problems) => problems,
            Self::Passed(_) | Self::Skipped(_) => &[],
        }
    }

    /// Returns the problems, the details or the skip reason as a single string.
    #[must_use]
    pub fn detail(&self) -> String {
        match self {
            Self::Passed(text) | Self::Skipped(text) => text.clone(),
            Self::Warning(problems) | Self::Failed(problems) => problems
                .iter()
                .map(|problem| problem.text.as_str())
                .collect::<Vec<_>>()
                .join("; "),
        }
    }
}

/// Returns a passing verdict if `found` is empty. If not, builds the verdict by passing the problems to `otherwise`.
/// Long lists are truncated.
pub fn pass_if_empty(
    found: Vec<String>,
    otherwise: fn(Vec<CheckProblem>) -> CheckVerdict,
) -> CheckResult {
    pass_if_no_problems(found.into_iter().map(CheckProblem::new), otherwise)
}

/// Like [`pass_if_empty`], but accepts `CheckProblem` values, which can carry individual remedies.
pub(crate) fn pass_if_no_problems(
    found: impl IntoIterator<Item = CheckProblem>,
    otherwise: fn(Vec<CheckProblem>) -> CheckVerdict,
) -> CheckResult {
    let mut found: Vec<_> = found.into_iter().collect();
    if found.is_empty() {
        return Ok(CheckVerdict::passed());
    }
    let more = found.len().saturating_sub(SHOWN_PROBLEMS);
    if more > 0 {
        found.truncate(SHOWN_PROBLEMS);
        found.push(CheckProblem::new(format!("and {more} more")));
    }
    Ok(otherwise(found))
}

/// Builds a verdict from `(is_failure, problem)` pairs. The check fails if any problem is a failure, warns if all
/// problems are warnings, and passes if there are no problems. Failures are listed first.
pub(crate) fn fail_if_marked(found: impl IntoIterator<Item = (bool, CheckProblem)>) -> CheckResult {
    let mut found: Vec<_> = found.into_iter().collect();
    found.sort_by_key(|(is_failure, _)| !is_failure);
    let otherwise = if found.first().is_some_and(|(is_failure, _)| *is_failure) {
        CheckVerdict::Failed
    } else {
        CheckVerdict::Warning
    };
    pass_if_no_problems(
        found.into_iter().map(|(is_failure, problem)| CheckProblem {
            is_only_warning: !is_failure,
            ..problem
        }),
        otherwise,
    )
}
