//! Prepares the evidence of a finding for the HTTP API.

use weft_api::agent::findings::{EvidenceChangeEntry, FindingEvidenceEntry};
use weft_proto::json::JsonWriter;
use weft_proto::v1;

use crate::HIDDEN_PATH;

/// Converts evidence to the form in which the API returns it.
#[must_use]
pub fn evidence_entry(evidence: &v1::FindingEvidence) -> FindingEvidenceEntry {
    let changes = evidence.changes.iter().map(|change| EvidenceChangeEntry {
        at_millis: change.at_millis,
        summary: change.summary.clone(),
    });
    FindingEvidenceEntry {
        confidence: evidence.confidence.clone(),
        began_millis: evidence.began_millis,
        observations: evidence.observations.clone(),
        changes: changes.collect(),
        gaps: evidence.gaps.clone(),
        affected: evidence.affected.clone(),
    }
}

/// Writes the field `Evidence`, which is `null` if there is no evidence.
pub fn write_evidence(json: &mut JsonWriter, evidence: Option<&v1::FindingEvidence>) {
    let text = serde_json::to_string(&evidence.map(evidence_entry))
        .expect("the entry has only strings and numbers");
    json.key("Evidence").raw(&text);
}

/// Replaces `route` in the texts of a finding, for a user who may not see paths.
pub fn hide_route(route: &str, detail: &mut String, evidence: Option<&mut v1::FindingEvidence>) {
    if route.is_empty() {
        return;
    }
    for text in evidence
        .into_iter()
        .flat_map(|evidence| &mut evidence.observations)
        .chain([detail])
    {
        *text = text.replace(route, HIDDEN_PATH);
    }
}
