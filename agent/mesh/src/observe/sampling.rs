//! Reads the settings that say which share of the requests is logged or traced.

use serde_json::Value;
use weft_proxy::observe::access_log::ALL;

use crate::problem::ProxyProblem;

/// The percentage `name` in the `config` of a proxy, as a part of [`ALL`].
pub(super) fn sampled_share(config: &Value, name: &str, problems: &mut Vec<ProxyProblem>) -> u32 {
    let percent = match &config[name] {
        Value::Null => return ALL,
        // Labels and annotations have only texts.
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
    fn a_percentage_may_be_a_text_and_a_wrong_one_is_reported() {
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
