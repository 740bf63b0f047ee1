//! Shows a finding of the traffic evaluation as a step of an explanation.

use crate::explanation::ExplainStep;
use crate::step_kind::COMPARISON;
use crate::traffic_finding::{TrafficAnomaly, TrafficFinding};

/// IDs of the checks whose anomalies do not make requests fail.
const DEGRADATIONS: [&str; 4] = [
    "calls.slow",
    "calls.stopped",
    "calls.retried",
    "calls.responses",
];

/// Builds the step for `anomaly`, which is the cause of `finding` or one of its consequences. The step begins with the
/// sentence that `weft check` prints for the finding.
pub(crate) fn step(finding: &TrafficFinding, anomaly: &TrafficAnomaly) -> ExplainStep {
    let cause = finding.cause.detail_with_change();
    let text = if *anomaly == finding.cause {
        cause
    } else {
        format!("{cause}. As a result, {}", anomaly.detail)
    };
    let step = if DEGRADATIONS.contains(&anomaly.check_id) {
        COMPARISON.warning(text)
    } else {
        COMPARISON.failed(text).observed()
    };
    step.because("call.changed")
        .with_remedy(&finding.cause.remedy)
        .partly(!anomaly.is_outage)
}
