//! Describes the difference between two records by comparing their top-level JSON fields, and limits the length of the
//! description.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use weft_proto::json::JsonWriter;

/// Fields that are ignored because they change on every write.
const COMPUTED: [&str; 3] = ["CreateIndex", "ModifyIndex", "Hash"];
/// Maximum number of differences listed in one description.
const PARTS_MAX: usize = 3;
/// Maximum length of a value in characters.
const VALUE_CHARS_MAX: usize = 60;

/// Describes the fields that differ between two JSON objects, such as `Port changed from 80 to 8080; Tags changed`.
/// Returns an empty string if there is no visible difference.
pub(super) fn describe_difference(before: &str, after: &str) -> String {
    let before = members(before);
    let after = members(after);
    let names: BTreeSet<&str> = before
        .keys()
        .chain(after.keys())
        .map(String::as_str)
        .collect();
    let differences = names.into_iter().filter_map(|name| {
        let was = before.get(name);
        let is = after.get(name);
        if was == is || COMPUTED.contains(&name) {
            return None;
        }
        Some(match (plain_text(was), plain_text(is)) {
            (Some(was), Some(is)) => format!("{name} changed from {was} to {is}"),
            _ => format!("{name} changed"),
        })
    });
    limited_list(&differences.collect::<Vec<_>>())
}

/// Returns the JSON produced by `write` as a string.
pub(super) fn json_text(write: impl FnOnce(&mut JsonWriter)) -> String {
    let mut json = JsonWriter::default();
    write(&mut json);
    String::from_utf8(json.into_bytes()).expect("only whole strings were written")
}

fn members(json: &str) -> Map<String, Value> {
    serde_json::from_str(json).unwrap_or_default()
}

/// Formats a scalar value. Returns `None` for arrays, objects and multi-line strings such as certificates.
fn plain_text(value: Option<&Value>) -> Option<String> {
    match value {
        None | Some(Value::Null) => Some("not set".to_owned()),
        Some(Value::String(text)) if text.is_empty() => Some("empty".to_owned()),
        Some(Value::String(text)) if text.contains('\n') => None,
        Some(Value::String(text)) => Some(shortened(text, VALUE_CHARS_MAX)),
        Some(other @ (Value::Bool(_) | Value::Number(_))) => Some(other.to_string()),
        Some(Value::Array(_) | Value::Object(_)) => None,
    }
}

/// Joins the first `PARTS_MAX` parts and appends the number of omitted parts.
pub(super) fn limited_list(parts: &[String]) -> String {
    let shown = parts[..parts.len().min(PARTS_MAX)].join("; ");
    match parts.len().saturating_sub(PARTS_MAX) {
        0 => shown,
        more => format!("{shown}; {more} more"),
    }
}

/// Truncates a string to `chars_max` characters. Control characters are replaced with spaces, because terminals would
/// interpret them.
pub(super) fn shortened(text: &str, chars_max: usize) -> String {
    let printable = |letter: char| if letter.is_control() { ' ' } else { letter };
    let mut short: String = text.chars().take(chars_max).map(printable).collect();
    if text.chars().nth(chars_max).is_some() {
        short.push('…');
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_lists_changed_fields() {
        let before = r#"{"Port":80,"Tags":["a"],"Meta":{},"ModifyIndex":7}"#;
        for (after, expected) in [
            (before, ""),
            (
                r#"{"Port":8080,"Tags":["a"],"Meta":{},"ModifyIndex":9}"#,
                "Port changed from 80 to 8080",
            ),
            (
                r#"{"Tags":["b"],"Meta":{},"Address":"","Kind":"x"}"#,
                "Address changed from not set to empty; Kind changed from not set to x; Port changed from 80 to not set; 1 more",
            ),
            (
                "{}",
                "Meta changed; Port changed from 80 to not set; Tags changed",
            ),
        ] {
            assert_eq!(describe_difference(before, after), expected, "{after}");
        }
    }

    #[test]
    fn shortened_truncates_and_replaces_control_characters() {
        assert_eq!(shortened("a\u{1b}[1mb", 10), "a [1mb");
        assert_eq!(shortened("äöü", 3), "äöü");
        assert_eq!(shortened("äöüß", 3), "äöü…");
    }
}
