//! The result of an explanation and its JSON encoding.

use std::collections::BTreeMap;
use std::fmt::Display;

use weft_catalog::config_entry::ParsedConfigEntry;
use weft_proto::json::JsonWriter;
use weft_proto::v1;

/// Reason ID for failures where only the count or the application's status code is known.
pub(crate) const COUNTED_FAILURES: &str = "call.failures";

/// Overall verdict of an explanation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExplainVerdict {
    Works,
    /// Works only partially, for example for some requests or instances.
    Degraded,
    Fails,
    /// There is not enough information for a verdict.
    Unknown,
}

impl ExplainVerdict {
    /// Returns the name used in the HTTP API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Works => "works",
            Self::Degraded => "degraded",
            Self::Fails => "fails",
            Self::Unknown => "unknown",
        }
    }
}

/// Verdict of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepVerdict {
    Ok,
    Warning,
    Failed,
    /// The step does not apply, because an earlier step failed or made it irrelevant.
    Skipped,
    Unknown,
}

impl StepVerdict {
    /// Returns the name used in the HTTP API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
            Self::Unknown => "unknown",
        }
    }
}

/// The config entry that determined a verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecidingEntry {
    pub kind: String,
    pub name: String,
    /// Catalog index at which the entry was last modified.
    pub index: u64,
}

/// One step of an explanation, such as the intention check or the certificate check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExplainStep {
    /// Stable name of the step kind, such as `dns`, `upstream`, `route` or `intention`.
    pub kind: &'static str,
    /// Identifier that is unique within the explanation. Equals `kind`, with a subject appended if several steps share
    /// that kind, as in `instance:web-1`.
    pub id: String,
    pub title: &'static str,
    pub verdict: StepVerdict,
    /// Description of the result, in one or two sentences.
    pub text: String,
    /// Reason ID that can be passed to `weft explain`. Empty if there is no reason.
    pub reason: String,
    pub entry: Option<DecidingEntry>,
    /// A command or change that fixes the problem. Empty if there is no problem or no suggestion.
    pub remedy: String,
    /// True if only some requests or instances are affected.
    pub is_partial: bool,
    /// True if this step explains a failure observed by a proxy or a probe.
    pub is_observed: bool,
    /// True if the evaluation of the mesh's traffic has traced the other faults of the explanation to this step.
    pub is_root_cause: bool,
}

impl ExplainStep {
    /// Appends `subject` to the ID to distinguish this step from other steps of the same kind.
    pub(crate) fn about(mut self, subject: impl Display) -> Self {
        self.id = format!("{}:{subject}", self.kind);
        self
    }

    pub(crate) fn because(mut self, reason: impl Into<String>) -> Self {
        self.reason = reason.into();
        // Remove the reason ID from the text, because it is displayed separately.
        self.text = self.text.replace(&format!(" ({})", self.reason), "");
        self
    }

    pub(crate) fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = remedy.into();
        self
    }

    pub(crate) fn decided_by(mut self, entry: Option<&ParsedConfigEntry>) -> Self {
        self.entry = entry.map(|entry| DecidingEntry {
            kind: entry.kind.as_str().to_owned(),
            name: entry.name.clone(),
            index: entry.modify_index,
        });
        self
    }

    pub(crate) fn observed(mut self) -> Self {
        self.is_observed = true;
        self
    }

    pub(crate) fn partly(mut self, is_partial: bool) -> Self {
        self.is_partial = is_partial;
        self
    }
}

/// An explanation, with its steps in the order of the request path.
#[derive(Clone, Debug, PartialEq)]
pub struct Explanation {
    /// Description of the query, such as `web calls db`.
    pub question: String,
    pub verdict: ExplainVerdict,
    /// One-sentence summary of the primary cause, or a success message if nothing is wrong.
    pub summary: String,
    pub steps: Vec<ExplainStep>,
    /// The evidence of the finding about traffic that one of the steps reports.
    pub evidence: Option<v1::FindingEvidence>,
}

impl Explanation {
    /// Derives the verdict and summary from the steps. If `is_proven` is true, requests are known to succeed and
    /// unknown steps do not affect the verdict. `success` is the summary used if nothing is wrong.
    pub(crate) fn conclude(
        question: String,
        mut steps: Vec<ExplainStep>,
        is_proven: bool,
        success: String,
    ) -> Self {
        make_ids_unique(&mut steps);
        let mut explanation = Self {
            question,
            verdict: overall_verdict(&steps, is_proven),
            summary: success,
            steps,
            evidence: None,
        };
        let cause = explanation.cause();
        let sentence = cause.map(|cause| first_sentence(&cause.text).to_owned());
        if let Some(sentence) = sentence {
            explanation.summary = sentence;
        }
        explanation
    }

    /// Returns the step that is the primary cause. Prefers the first total failure, then a step that explains an
    /// observed failure, then any other fault.
    #[must_use]
    pub fn cause(&self) -> Option<&ExplainStep> {
        let faults = self
            .steps
            .iter()
            .filter(|step| matches!(step.verdict, StepVerdict::Failed | StepVerdict::Warning));
        faults.min_by_key(|step| {
            let only_counts = step.reason == COUNTED_FAILURES;
            let rank = match (step.verdict == StepVerdict::Failed, step.is_observed) {
                (true, _) if !step.is_partial && !only_counts => 0,
                (true, true) => 1,
                (true, false) if !only_counts => 2,
                (false, true) => 3,
                (true, false) => 4,
                (false, false) => 5,
            };
            (!step.is_root_cause, rank)
        })
    }

    /// Returns `true` if all requests fail, or if some requests were observed to fail.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.verdict == ExplainVerdict::Fails
            || self
                .steps
                .iter()
                .any(|step| step.is_observed && step.verdict == StepVerdict::Failed)
    }

    pub(crate) fn with_evidence(self, evidence: Option<v1::FindingEvidence>) -> Self {
        Self { evidence, ..self }
    }

    /// Downgrades the verdict to `Unknown` or `Fails` unless a success was observed. `unconfirmed_summary` provides the summary if
    /// there is neither a success nor a known cause.
    pub(crate) fn require_success(
        mut self,
        has_success: bool,
        unconfirmed_summary: impl FnOnce() -> String,
    ) -> Self {
        if has_success || self.verdict == ExplainVerdict::Fails {
            return self;
        }
        self.verdict = if self.is_failing() {
            ExplainVerdict::Fails
        } else {
            ExplainVerdict::Unknown
        };
        if self.cause().is_none() {
            self.summary = unconfirmed_summary();
        }
        self
    }

    /// Writes the JSON representation used by the HTTP API.
    pub fn write(&self, json: &mut JsonWriter) {
        json.object(|json| {
            json.key("Question").string(&self.question);
            json.key("Verdict").string(self.verdict.as_str());
            json.key("Failing").boolean(self.is_failing());
            json.key("Summary").string(&self.summary);
            let cause = self.cause();
            json.key("Cause").string(cause.map_or("", |step| &step.id));
            json.key("Remedy")
                .string(cause.map_or("", |step| &step.remedy));
            crate::write_evidence(json, self.evidence.as_ref());
            json.key("Steps").list(&self.steps, |json, step| {
                json.object(|json| {
                    json.key("ID").string(&step.id);
                    json.key("Kind").string(step.kind);
                    json.key("Title").string(step.title);
                    json.key("Verdict").string(step.verdict.as_str());
                    json.key("Text").string(&step.text);
                    json.key("Reason").string(&step.reason);
                    json.key("Remedy").string(&step.remedy);
                    if let Some(entry) = &step.entry {
                        json.key("Entry").object(|json| {
                            json.key("Kind").string(&entry.kind);
                            json.key("Name").string(&entry.name);
                            json.key("Index").number(entry.index);
                        });
                    }
                });
            });
        });
    }
}

/// Removes the subject from the ID of a step that is the only step of its kind, and appends a number to duplicate IDs.
fn make_ids_unique(steps: &mut [ExplainStep]) {
    let mut kinds: BTreeMap<&'static str, usize> = BTreeMap::new();
    for step in &*steps {
        *kinds.entry(step.kind).or_default() += 1;
    }
    let mut uses: BTreeMap<String, usize> = BTreeMap::new();
    for step in steps {
        if kinds.get(step.kind) == Some(&1) {
            step.kind.clone_into(&mut step.id);
        }
        let wanted = step.id.clone();
        loop {
            let used = uses.entry(step.id.clone()).or_default();
            *used += 1;
            if *used == 1 {
                break;
            }
            step.id = format!("{wanted}:{used}");
        }
    }
}

fn overall_verdict(steps: &[ExplainStep], is_proven: bool) -> ExplainVerdict {
    let has = |verdict: StepVerdict| steps.iter().any(|step| step.verdict == verdict);
    let mut failed = steps
        .iter()
        .filter(|step| step.verdict == StepVerdict::Failed);
    if failed.any(|step| !step.is_partial) {
        ExplainVerdict::Fails
    } else if has(StepVerdict::Failed) || has(StepVerdict::Warning) {
        ExplainVerdict::Degraded
    } else if has(StepVerdict::Unknown) && !is_proven {
        ExplainVerdict::Unknown
    } else {
        ExplainVerdict::Works
    }
}

/// Returns the first sentence of `text`. Splits at a period followed by a space, which does not occur in addresses or
/// file names.
pub(crate) fn first_sentence(text: &str) -> &str {
    text.split_once(". ").map_or(text, |(first, _)| first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::step_kind::{INSTANCE, MESH, TRAIL};

    #[test]
    fn step_ids_are_unique() {
        let steps = vec![
            INSTANCE.ok("").about("web-1"),
            INSTANCE.ok("").about("web-2"),
            INSTANCE.ok("").about("web-2"),
            TRAIL.ok(""),
            TRAIL.ok(""),
            MESH.ok("").about("the only one"),
        ];
        let explanation = Explanation::conclude(String::new(), steps, true, String::new());
        let ids: Vec<&str> = explanation.steps.iter().map(|step| &*step.id).collect();
        let instances = ["instance:web-1", "instance:web-2", "instance:web-2:2"];
        assert_eq!(ids[..3], instances);
        assert_eq!(ids[3..], ["trail", "trail:2", "mesh"]);
    }
}
