//! Computes the differences between the two JSON outcomes of a step.
//!
//! Filtering out known differences is left to the caller.

use serde_json::Value;

/// Placeholder for a missing value in a [`Delta`].
pub(crate) const ABSENT: &str = "<absent>";

/// A JSON path at which the two responses differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Delta {
    /// Dot-separated path, for example `status`, `headers.Allow` or `body.0.Service.Tags`.
    pub(crate) path: String,
    pub(crate) consul: String,
    pub(crate) weft: String,
}

/// Returns all paths at which the documents differ. The result is empty if they are equal.
pub(crate) fn compare(consul: &Value, weft: &Value) -> Vec<Delta> {
    let mut deltas = Vec::new();
    collect_deltas("", Some(consul), Some(weft), &mut deltas);
    deltas
}

fn collect_deltas(
    path: &str,
    consul: Option<&Value>,
    weft: Option<&Value>,
    deltas: &mut Vec<Delta>,
) {
    match (consul, weft) {
        (a, b) if a == b => {}
        (Some(Value::Object(a)), Some(Value::Object(b))) => {
            let mut keys: Vec<&String> = a.keys().chain(b.keys()).collect();
            keys.sort();
            keys.dedup();
            for key in keys {
                collect_deltas(&join(path, key), a.get(key), b.get(key), deltas);
            }
        }
        (Some(Value::Array(a)), Some(Value::Array(b))) => {
            for position in 0..a.len().max(b.len()) {
                collect_deltas(
                    &join(path, &position.to_string()),
                    a.get(position),
                    b.get(position),
                    deltas,
                );
            }
        }
        (a, b) => deltas.push(Delta {
            path: path.to_owned(),
            consul: shown(a),
            weft: shown(b),
        }),
    }
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() {
        key.to_owned()
    } else {
        format!("{path}.{key}")
    }
}

fn shown(value: Option<&Value>) -> String {
    value.map_or_else(|| ABSENT.to_owned(), Value::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(consul: Value, weft: Value, want: &[(&str, &str, &str)]) {
        let got = compare(&consul, &weft);
        let got: Vec<_> = got
            .iter()
            .map(|d| (d.path.as_str(), d.consul.as_str(), d.weft.as_str()))
            .collect();
        assert_eq!(got, want);
    }

    #[test]
    fn compare_reports_every_differing_path() {
        check(json!({"a": [1, 2]}), json!({"a": [1, 2]}), &[]);
        check(
            json!({"status": 200}),
            json!({"status": 404}),
            &[("status", "200", "404")],
        );
        check(json!({"a": []}), json!({"a": null}), &[("a", "[]", "null")]);
        check(
            json!({"a": {}}),
            json!({"a": {"b": ""}}),
            &[("a.b", ABSENT, "\"\"")],
        );
        check(json!([1]), json!([1, "1"]), &[("1", ABSENT, "\"1\"")]);
        check(
            json!([1, 2]),
            json!([2, 1]),
            &[("0", "1", "2"), ("1", "2", "1")],
        );
    }
}
