//! Table-driven tests for the status that follows from a sequence of check results, matching Consul's behavior.

use super::{CheckStatus, CheckThresholds, ResultStreak};

/// Asserts that the status after each of `results` matches `shown`. Both strings use `p`, `w` and `c` for passing,
/// warning and critical. The initial status is critical.
fn check(success: u32, warning: Option<u32>, critical: u32, results: &str, shown: &str) {
    let thresholds = CheckThresholds {
        success_before_passing: success,
        failures_before_warning: warning,
        failures_before_critical: critical,
    };
    let word = |c| match c {
        'p' => CheckStatus::Passing,
        'w' => CheckStatus::Warning,
        _ => CheckStatus::Critical,
    };
    let mut streak = ResultStreak::default();
    let mut now = CheckStatus::Critical;
    let mut seen = String::new();
    for result in results.chars() {
        now = streak.step(word(result), &thresholds).unwrap_or(now);
        seen.push_str(&now.as_str()[..1]);
    }
    assert_eq!(
        seen, shown,
        "success {success} warning {warning:?} critical {critical} over {results}"
    );
}

#[test]
fn every_result_changes_status_without_thresholds() {
    check(0, None, 0, "pcwcp", "pcwcp");
    check(1, None, 1, "pcwcp", "pcwcp");
}

#[test]
fn success_threshold_requires_consecutive_successes() {
    check(3, None, 0, "pppcppp", "ccpcccp");
    check(2, None, 0, "wpwcw", "cpwcc");
}

#[test]
fn failure_thresholds_require_consecutive_failures() {
    check(0, None, 3, "pccpccc", "ppppppc");
    check(0, Some(1), 3, "pcccp", "pwwcp");
    check(0, Some(2), 3, "pcccwccc", "ppwcwwwc");
    check(0, Some(3), 3, "pccc", "pppc");
}

#[test]
fn first_result_bypasses_thresholds_when_status_is_unknown() {
    let thresholds = CheckThresholds {
        success_before_passing: 3,
        failures_before_warning: Some(2),
        failures_before_critical: 3,
    };
    for first in [
        CheckStatus::Passing,
        CheckStatus::Warning,
        CheckStatus::Critical,
    ] {
        let mut streak = ResultStreak::unknown(&thresholds);
        assert_eq!(streak.step(first, &thresholds), Some(first));
        let other = match first {
            CheckStatus::Critical => CheckStatus::Passing,
            _ => CheckStatus::Critical,
        };
        assert_eq!(
            streak.step(other, &thresholds),
            None,
            "the second is one of a row"
        );
    }
}

/// Reference model that computes the status after `history` from the length of the last run of successes or failures,
/// and the status before that run.
fn shown(history: &[CheckStatus], thresholds: &CheckThresholds) -> CheckStatus {
    let Some((last, earlier)) = history.split_last() else {
        return CheckStatus::Critical;
    };
    let failed = |status: &CheckStatus| *status == CheckStatus::Critical;
    let run = history
        .iter()
        .rev()
        .take_while(|status| failed(status) == failed(last))
        .count();
    let reached = |threshold: u32| run >= usize::try_from(threshold.max(1)).unwrap();
    if !failed(last) {
        return if reached(thresholds.success_before_passing) {
            *last
        } else {
            shown(earlier, thresholds)
        };
    }
    if reached(thresholds.failures_before_critical) {
        CheckStatus::Critical
    } else if thresholds.failures_before_warning.is_some_and(reached) {
        CheckStatus::Warning
    } else {
        shown(earlier, thresholds)
    }
}

#[test]
fn streak_matches_reference_model_for_all_combinations() {
    let words = [
        CheckStatus::Passing,
        CheckStatus::Warning,
        CheckStatus::Critical,
    ];
    let warnings = [None, Some(1), Some(2), Some(3)];
    for (success, warning, critical) in (0..4)
        .flat_map(|s| warnings.map(|w| (s, w)))
        .flat_map(|(s, w)| (0..4).map(move |c| (s, w, c)))
        .filter(|(_, w, c)| w.is_none_or(|w| w <= *c))
    {
        let thresholds = CheckThresholds {
            success_before_passing: success,
            failures_before_warning: warning,
            failures_before_critical: critical,
        };
        // Enumerate all histories of seven results by counting in base three.
        for code in 0..3_usize.pow(7) {
            let history: Vec<CheckStatus> =
                (0..7).map(|n| words[code / 3_usize.pow(n) % 3]).collect();
            let mut streak = ResultStreak::default();
            let mut now = CheckStatus::Critical;
            for n in 0..history.len() {
                now = streak.step(history[n], &thresholds).unwrap_or(now);
                assert_eq!(
                    now,
                    shown(&history[..=n], &thresholds),
                    "{thresholds:?} over {history:?}"
                );
            }
        }
    }
}
