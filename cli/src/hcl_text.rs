//! Formats a config entry as HCL that `weft config write` accepts.
//!
//! Identifying fields are printed first, and short values are printed on one line. No field is added or removed. See
//! "Syntax" in the documentation of hashicorp/hcl, version 1.

use serde_json::{Map, Value};
use weft_base::hcl_string;

/// Maximum line length for printing a list or object inline.
const LINE_CHARS_MAX: usize = 100;
/// Indentation of a nested value.
const INDENT_WIDTH: usize = 2;
/// Fields that are printed first, in this order. The remaining fields are sorted alphabetically.
const LEADING_FIELDS: [&str; 3] = ["Kind", "Name", "Action"];

/// Formats a config entry as HCL, starting each field on a new line.
pub(crate) fn entry(entry: &Map<String, Value>) -> String {
    let mut text = String::new();
    let width = entry.keys().map(|name| key(name).chars().count()).max();
    let width = width.unwrap_or_default();
    for (name, field) in sorted(entry) {
        text.push_str(&format!("{:<width$} = ", key(name)));
        write(field, 0, &mut text);
        text.push('\n');
    }
    text
}

/// Writes a value after `name = `. `indent` is the indentation of that line.
fn write(value: &Value, indent: usize, text: &mut String) {
    let short = inline(value);
    // Reserve space for the indentation and the field name.
    if short.chars().count() + indent + 16 <= LINE_CHARS_MAX {
        text.push_str(&short);
        return;
    }
    let outer = " ".repeat(indent);
    let inner = " ".repeat(indent + INDENT_WIDTH);
    match value {
        Value::Array(items) => {
            text.push_str("[\n");
            for item in items {
                text.push_str(&inner);
                write(item, indent + INDENT_WIDTH, text);
                text.push_str(",\n");
            }
            text.push_str(&format!("{outer}]"));
        }
        Value::Object(members) => {
            text.push_str("{\n");
            for (name, member) in sorted(members) {
                text.push_str(&format!("{inner}{} = ", key(name)));
                write(member, indent + INDENT_WIDTH, text);
                text.push('\n');
            }
            text.push_str(&format!("{outer}}}"));
        }
        _ => text.push_str(&short),
    }
}

/// Formats a value on a single line.
fn inline(value: &Value) -> String {
    match value {
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(inline).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Object(members) if members.is_empty() => "{}".to_owned(),
        Value::Object(members) => {
            let members = sorted(members).into_iter();
            let members =
                members.map(|(name, member)| format!("{} = {}", key(name), inline(member)));
            format!("{{ {} }}", members.collect::<Vec<_>>().join(", "))
        }
        Value::String(text) => hcl_string(text),
        scalar => scalar.to_string(),
    }
}

fn sorted(members: &Map<String, Value>) -> Vec<(&String, &Value)> {
    let mut members: Vec<_> = members.iter().collect();
    let rank = |name: &str| LEADING_FIELDS.iter().position(|first| *first == name);
    members.sort_by_key(|(name, _)| (rank(name).unwrap_or(LEADING_FIELDS.len()), *name));
    members
}

/// Formats a key, quoting it unless it is a plain identifier.
fn key(name: &str) -> String {
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if is_plain {
        name.to_owned()
    } else {
        hcl_string(name)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weft_config::hcl::{self, ConfigFormat, tree::SourceText};

    use super::*;

    fn printed(value: &Value) -> String {
        entry(value.as_object().unwrap())
    }

    #[test]
    fn entry_is_printed_as_idiomatic_hcl() {
        let intentions = json!({
            "Sources": [{"Name": "web", "Action": "allow"}], "Name": "db", "Kind": "service-intentions",
            "Meta": {"weft-mode": "audit"},
        });
        let expected = "\
Kind    = \"service-intentions\"
Name    = \"db\"
Meta    = { \"weft-mode\" = \"audit\" }
Sources = [{ Name = \"web\", Action = \"allow\" }]
";
        assert_eq!(printed(&intentions), expected);
    }

    #[test]
    fn printed_hcl_round_trips_through_parser() {
        let permission = |path: &str| json!({"Action": "allow", "HTTP": {"PathPrefix": path, "Methods": ["GET", "PUT"]}});
        let permissions: Vec<Value> = ["/a", "/b\"\\", "/${c", "/é\n"].map(permission).into();
        let value = json!({
            "Kind": "service-intentions", "Name": "db", "Empty": {}, "Numbers": [1, -2.5, true],
            "Meta": {"a b": "", "1": "x", "ü": "y", "${k\"": "\u{202e}\u{8}"},
            "Sources": [{"Name": "web", "Permissions": permissions}, {"Name": "*", "Action": "deny"}],
        });
        let text = printed(&value);
        assert!(
            text.lines()
                .all(|line| line.chars().count() <= LINE_CHARS_MAX),
            "{text}"
        );
        let source = SourceText::text("printed", text.clone());
        let read =
            hcl::read(&source, ConfigFormat::Hcl).unwrap_or_else(|error| panic!("{error}\n{text}"));
        assert_eq!(read.to_json(), value, "{text}");
    }
}
