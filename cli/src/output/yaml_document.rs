//! Renders JSON data as YAML, for `-o yaml`.

use serde_json::Value;
use yaml_rust2::{Yaml, YamlEmitter};

/// Renders `value` as a YAML document with a trailing newline and no `---` marker.
pub(crate) fn render(value: &Value) -> String {
    let mut text = String::new();
    YamlEmitter::new(&mut text)
        .dump(&to_yaml(value))
        .expect("writing to a string cannot fail");
    format!("{}\n", text.strip_prefix("---\n").unwrap_or(&text))
}

fn to_yaml(value: &Value) -> Yaml {
    match value {
        Value::Null => unquoted("null".to_owned()),
        Value::Bool(flag) => Yaml::Boolean(*flag),
        Value::Number(number) => unquoted(number.to_string()),
        Value::String(text) => string(text),
        Value::Array(items) => Yaml::Array(items.iter().map(to_yaml).collect()),
        Value::Object(members) => {
            let members = members
                .iter()
                .map(|(name, member)| (string(name), to_yaml(member)));
            Yaml::Hash(members.collect())
        }
    }
}

/// Returns a scalar that is emitted verbatim. This uses `Yaml::Real`, which the emitter does not modify, so integers
/// above `i64::MAX` are preserved too.
fn unquoted(text: String) -> Yaml {
    Yaml::Real(text)
}

/// Converts a string to YAML, quoting everything except simple names and paths.
///
/// By default, the emitter would not quote strings such as `2027-01-04`, `1_000` and `y`, which YAML 1.1 parsers
/// interpret as other types.
fn string(text: &str) -> Yaml {
    let is_name = text.len() > 1
        && text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/')
        && text
            .chars()
            .all(|next| next.is_ascii_alphanumeric() || "-_./".contains(next));
    if is_name {
        return Yaml::String(text.to_owned());
    }
    // JSON string syntax is valid YAML, but YAML additionally requires these characters to be escaped.
    let needs_escape = |character: char| {
        character.is_control()
            || matches!(character, '\u{2028}' | '\u{2029}' | '\u{fffe}' | '\u{ffff}')
    };
    let mut quoted = String::new();
    for character in Value::from(text).to_string().chars() {
        if needs_escape(character) {
            quoted.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            quoted.push(character);
        }
    }
    unquoted(quoted)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use yaml_rust2::YamlLoader;

    use super::*;

    #[test]
    fn objects_and_lists_use_block_style() {
        let value =
            json!({"Meta": {}, "Name": "web", "Owner": null, "Port": 80, "Tags": ["v1", "80"]});
        assert_eq!(
            render(&value),
            "Meta: {}\nName: web\nOwner: null\nPort: 80\nTags:\n  - v1\n  - \"80\"\n"
        );
        assert_eq!(render(&json!(u64::MAX)), "18446744073709551615\n");
    }

    #[test]
    fn strings_that_resemble_other_types_are_quoted() {
        for text in [
            "",
            "y",
            "no",
            "On",
            "NULL",
            "true",
            "~",
            "1_000",
            "0o7",
            "1e3",
            "2027-01-04",
            "a: b",
            "- a",
            "#a",
            "*",
            "a\nb",
            " a",
            "\u{1b}[2J",
            "\u{85}",
            "é",
        ] {
            let document = render(&json!(text));
            assert!(document.starts_with('"'), "{document}");
            let read = YamlLoader::load_from_str(&document).unwrap();
            assert_eq!(read[0].as_str(), Some(text));
        }
    }
}
