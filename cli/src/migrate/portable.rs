//! Normalizes and compares records across Consul's snapshots, Consul's API and weft's API. Indexes, empty fields, and
//! the formatting of durations and timestamps are ignored.

use serde_json::{Map, Value};
use weft_proto::clock::from_rfc3339;
use weft_proto::duration;

/// Fields that each cluster computes for itself.
const COMPUTED: [&str; 7] = [
    "TemplateID",
    "CreateIndex",
    "ModifyIndex",
    "Hash",
    "Status",
    "Precedence",
    "EnterpriseMeta",
];
/// Fields that contain user-defined maps. Empty values in these maps are significant and are not pruned.
const OPAQUE: [&str; 9] = [
    "Meta",
    "LegacyMeta",
    "NodeMeta",
    "ServiceMeta",
    "Config",
    "Arguments",
    "Add",
    "Set",
    "Header",
];
/// Fields where 0 differs from the default, and so must not be pruned.
const ZERO_IS_SIGNIFICANT: [&str; 2] = ["EnforcingConsecutive5xx", "MaxEjectionPercent"];

/// Returns a copy of `value` with computed and empty fields removed.
pub(super) fn pruned(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(pruned).collect(),
        Value::Object(members) => {
            let is_kept = |name: &str, value: &Value| match value {
                Value::Object(_) => true,
                // Drop the default namespace. Consul's community edition fills it in automatically and supports no
                // other namespace.
                Value::String(text) if text == "default" && name == "Namespace" => false,
                _ => !is_empty(value) || (value.is_number() && ZERO_IS_SIGNIFICANT.contains(&name)),
            };
            let kept = members
                .iter()
                .filter(|(name, value)| !COMPUTED.contains(&name.as_str()) && is_kept(name, value));
            let kept = kept.map(|(name, value)| {
                (
                    name.clone(),
                    if OPAQUE.contains(&name.as_str()) {
                        value.clone()
                    } else {
                        pruned(value)
                    },
                )
            });
            Value::Object(kept.collect())
        }
        other => other.clone(),
    }
}

/// Returns a pruned copy of `record` that contains only the fields in `names`.
pub(super) fn selected(record: &Value, names: &[&str]) -> Value {
    let members = names
        .iter()
        .filter_map(|name| Some(((*name).to_owned(), record.get(name)?.clone())));
    pruned(&Value::Object(members.collect::<Map<_, _>>()))
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty() || text == "0s",
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.values().all(is_empty),
    }
}

/// Returns `true` if `stored` contains all fields of `wanted`. `stored` may have extra fields, such as defaults, and
/// its secrets may be redacted.
pub(super) fn contains(stored: &Value, wanted: &Value) -> bool {
    match (stored, wanted) {
        _ if stored == wanted
            || (is_empty(stored) && is_empty(wanted))
            || *stored == "<hidden>" =>
        {
            true
        }
        (Value::Object(stored), Value::Object(wanted)) => wanted.iter().all(|(name, wanted)| {
            let other_case = || {
                stored
                    .iter()
                    .find(|(other, _)| other.eq_ignore_ascii_case(name))
                    .map(|(_, value)| value)
            };
            contains(
                stored.get(name).or_else(other_case).unwrap_or(&Value::Null),
                wanted,
            )
        }),
        // Compare lists regardless of order, because the clusters sort some lists differently.
        (Value::Array(stored), Value::Array(wanted)) => {
            stored.len() == wanted.len()
                && wanted
                    .iter()
                    .all(|wanted| stored.iter().any(|one| contains(one, wanted)))
        }
        (Value::Number(a), Value::Number(b)) => {
            (a.is_f64() || b.is_f64())
                && a.as_f64()
                    .zip(b.as_f64())
                    .is_some_and(|(a, b)| (a - b).abs() < 0.005)
        }
        _ => {
            let time = |value: &Value| from_rfc3339(value.as_str()?);
            let nanos = |value: &Value| {
                value
                    .as_u64()
                    .map(u128::from)
                    .or_else(|| Some(duration::parse(value.as_str()?).ok()?.as_nanos()))
            };
            time(stored).is_some_and(|at| time(wanted) == Some(at))
                || nanos(stored).is_some_and(|span| nanos(wanted) == Some(span))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pruning_removes_empty_fields_unless_significant() {
        let entry = json!({
            "Name": "web", "Protocol": "", "ModifyIndex": 7, "Routes": null, "Subsets": {"all": {"Filter": ""}}, "Meta": {"a": ""},
            "PassiveHealthCheck": {"MaxFailures": 0, "EnforcingConsecutive5xx": 0},
        });
        let expected = json!({"Name": "web", "Subsets": {"all": {}}, "Meta": {"a": ""}, "PassiveHealthCheck": {"EnforcingConsecutive5xx": 0}});
        assert_eq!(pruned(&entry), expected);
    }

    #[test]
    fn comparison_ignores_formatting_differences() {
        for (stored, wanted, expected) in [
            (
                json!({"Timeout": "1m30s", "More": 1}),
                json!({"Timeout": 90_000_000_000_u64}),
                true,
            ),
            (
                json!("2030-01-01T01:00:00.5+01:00"),
                json!("2030-01-01T00:00:00.500Z"),
                true,
            ),
            (json!([33.33, 66.67]), json!([66.669_998, 33.330_001]), true),
            (
                json!({"SecretID": "<hidden>"}),
                json!({"SecretID": "s"}),
                true,
            ),
            (json!({}), json!({"Protocol": "http"}), false),
            (json!([1, 2]), json!([1]), false),
            (json!(u64::MAX), json!(u64::MAX - 1), false),
        ] {
            assert_eq!(contains(&stored, &wanted), expected, "{stored} {wanted}");
        }
    }
}
