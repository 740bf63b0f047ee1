//! The difference of two records in words.
//!
//! Owns: comparing the top-level members of their JSON, and the length of such texts.
//! Never: knows a kind of record.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use weft_proto::json::JsonWriter;

/// Members that differ after every change.
const COMPUTED: [&str; 3] = ["CreateIndex", "ModifyIndex", "Hash"];
/// Maximum number of differences in one text.
const PARTS_MAX: usize = 3;
/// Maximum length of a value in characters.
const VALUE_CHARS_MAX: usize = 60;

/// Names the members in which two JSON objects differ, such as `Port changed from 80 to 8080; Tags changed`. Empty: the
/// difference is not visible.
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

/// The JSON that `write` writes.
pub(super) fn json_text(write: impl FnOnce(&mut JsonWriter)) -> String {
    let mut json = JsonWriter::default();
    write(&mut json);
    String::from_utf8(json.into_bytes()).expect("only whole strings were written")
}

fn members(json: &str) -> Map<String, Value> {
    serde_json::from_str(json).unwrap_or_default()
}

/// A single value as text; `None` for lists, objects, and texts of several lines such as certificates.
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

/// The first parts, and the number of the others.
pub(super) fn limited_list(parts: &[String]) -> String {
    let shown = parts[..parts.len().min(PARTS_MAX)].join("; ");
    match parts.len().saturating_sub(PARTS_MAX) {
        0 => shown,
        more => format!("{shown}; {more} more"),
    }
}

/// The first characters of a text. Control characters become spaces, because terminals would interpret them.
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
    fn members_that_differ_are_named() {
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
    fn long_texts_and_control_characters_are_cut() {
        assert_eq!(shortened("a\u{1b}[1mb", 10), "a [1mb");
        assert_eq!(shortened("äöü", 3), "äöü");
        assert_eq!(shortened("äöüß", 3), "äöü…");
    }
}
