//! Prints the evidence of a finding, in the same form for `weft check` and `weft explain`.

use weft_api::agent::findings::FindingEvidenceEntry;

use crate::local_time::LocalClock;
use crate::output::abbreviated_list;

/// Maximum number of affected services that are named.
const AFFECTED_MAX: usize = 8;

/// Returns the lines of the evidence, without indentation. Times are in the machine's time zone.
#[must_use]
pub fn lines(evidence: &FindingEvidenceEntry) -> Vec<String> {
    lines_at(evidence, &LocalClock::system())
}

fn lines_at(evidence: &FindingEvidenceEntry, clock: &LocalClock) -> Vec<String> {
    let began = match evidence.began_millis {
        0 => String::new(),
        millis => format!(", began at about {} {}", clock.format(millis), clock.zone()),
    };
    let mut lines = vec![format!(
        "Evidence ({} confidence{began}):",
        evidence.confidence
    )];
    lines.extend(evidence.observations.iter().map(|text| format!("- {text}")));
    lines.extend(evidence.changes.iter().map(|change| {
        format!(
            "- changed at {}: {}",
            clock.format(change.at_millis),
            change.summary
        )
    }));
    lines.extend(
        evidence
            .gaps
            .iter()
            .map(|text| format!("- unknown: {text}")),
    );
    if !evidence.affected.is_empty() {
        lines.push(format!(
            "- affected: {}",
            abbreviated_list(&evidence.affected, AFFECTED_MAX)
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn evidence_lists_figures_changes_gaps_and_affected_services() {
        let evidence = weft_api::decode(&json!({
            "Confidence": "medium", "BeganMillis": 60_000, "Observations": ["0 % before, 20 % since"],
            "Changes": [{"AtMillis": 55_000, "Summary": "a snapshot was restored"}],
            "Gaps": ["the traffic of db on n2 is missing or late"], "Affected": ["edge", "web"],
        }));
        let expected = [
            "Evidence (medium confidence, began at about 00:01:00 UTC):",
            "- 0 % before, 20 % since",
            "- changed at 00:00:55: a snapshot was restored",
            "- unknown: the traffic of db on n2 is missing or late",
            "- affected: edge, web",
        ];
        assert_eq!(
            lines_at(
                &evidence.unwrap(),
                &LocalClock::new(90_000, jiff::tz::TimeZone::UTC)
            ),
            expected
        );
    }
}
