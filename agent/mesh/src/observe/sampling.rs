//! Reads the sampling rates for access logs and traces.

use serde_json::Value;
use weft_proxy::observe::access_log::ALL;

use crate::problem::ProxyProblem;

/// Reads the percentage setting `name` from a proxy's `config`, scaled so that 100% equals [`ALL`].
pub(super) fn sampled_share(config: &Value, name: &str, problems: &mut Vec<ProxyProblem>) -> u32 {
    let percent = match &config[name] {
        Value::Null => return ALL,
        // Accept strings too, because labels and annotations can only hold strings.
        Value::String(text) => text.trim_end_matches('%').parse().ok(),
        other => other.as_f64(),
    };
    let used = percent
        .filter(|percent| !percent.is_nan())
        .map_or(100.0, |percent| percent.clamp(0.0, 100.0));
    if percent != Some(used) {
        problems.push(ProxyProblem::unusable_setting(format!(
            "{name} must be a number from 0 to 100; {used} is used"
        )));
    }
    (used * 100.0).round() as u32
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn percentage_accepts_strings_and_reports_invalid_values() {
        for (value, expected) in [
            (json!(0.5), (50, 0)),
            (json!("0"), (0, 0)),
            (json!("10%"), (1_000, 0)),
            (json!(-1), (0, 1)),
            (json!("few"), (ALL, 1)),
        ] {
            let mut problems = Vec::new();
            let share = sampled_share(&json!({"percent": value}), "percent", &mut problems);
            assert_eq!((share, problems.len()), expected, "{value}");
        }
    }
}
