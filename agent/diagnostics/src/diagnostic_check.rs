//! Types for diagnostic checks and their results.

use weft_proto::v1;

use super::verdict::{CheckProblem, CheckResult, CheckVerdict, NodeFinding};

/// A check that detects one kind of problem by evaluating facts of type `F`.
pub struct DiagnosticCheck<F> {
    /// Stable ID in the form `group.name`.
    pub id: &'static str,
    /// Description of the expected condition, shown when the check passes.
    pub condition: &'static str,
    /// Remedy if the condition does not hold.
    pub hint: &'static str,
    pub evaluate: fn(&F) -> CheckResult,
}

/// Result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckOutcome {
    pub id: &'static str,
    pub condition: &'static str,
    pub hint: &'static str,
    pub verdict: CheckVerdict,
}

impl CheckOutcome {
    /// Returns the remedy for `problem`, falling back to the check's generic hint.
    #[must_use]
    pub fn remedy<'a>(&'a self, problem: &'a CheckProblem) -> &'a str {
        if problem.remedy.is_empty() {
            self.hint
        } else {
            &problem.remedy
        }
    }
}

/// Results of one group of checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckGroupReport {
    /// Heading of the group.
    pub group: &'static str,
    pub outcomes: Vec<CheckOutcome>,
}

impl CheckGroupReport {
    /// Returns one finding for each problem in the group.
    pub fn findings(&self) -> impl Iterator<Item = NodeFinding> {
        let problems = self.outcomes.iter().flat_map(|outcome| {
            outcome
                .verdict
                .problems()
                .iter()
                .map(move |problem| (outcome, problem))
        });
        problems.map(|(outcome, problem)| {
            let status = if problem.is_only_warning {
                "warning"
            } else {
                outcome.verdict.status()
            };
            problem
                .reported
                .as_deref()
                .cloned()
                .unwrap_or_else(|| NodeFinding {
                    finding: v1::ObservedFinding {
                        id: outcome.id.to_owned(),
                        group: self.group.to_owned(),
                        status: status.to_owned(),
                        detail: problem.text.clone(),
                        hint: outcome.remedy(problem).to_owned(),
                        condition: outcome.condition.to_owned(),
                        subject: problem.subject.clone(),
                        suspects: problem.suspects.clone(),
                        evidence: problem.evidence.clone(),
                        unhealthy_services: problem.unhealthy_services.clone(),
                        route: problem.route.clone(),
                    },
                    nodes: Vec::new(),
                })
        })
    }
}

impl<F> DiagnosticCheck<F> {
    /// Evaluates the check. If an input is missing, returns the early-exit verdict (usually "skipped").
    #[must_use]
    pub fn verdict(&self, facts: &F) -> CheckVerdict {
        (self.evaluate)(facts).unwrap_or_else(|missing| missing)
    }

    /// Builds the outcome of this check from `verdict`.
    #[must_use]
    pub fn outcome(&self, verdict: CheckVerdict) -> CheckOutcome {
        CheckOutcome {
            id: self.id,
            condition: self.condition,
            hint: self.hint,
            verdict,
        }
    }
}
