//! Finds duplicate keys in JSON text.
//!
//! `serde_json` silently keeps the last value of a duplicate key, and its visitors do not report key positions.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use crate::excerpt;

/// Maximum number of duplicates that [`duplicate_keys`] returns.
pub const DUPLICATES_MAX: usize = 50;

/// A key that occurs more than once in the same object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DuplicateJsonKey {
    /// Path from the root, such as `Checks[1].Name`. Long keys are truncated.
    pub path: String,
    /// 1-based line number of the first occurrence.
    pub first_line: usize,
    /// 1-based line number of the duplicate.
    pub line: usize,
}

impl fmt::Display for DuplicateJsonKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            path,
            first_line,
            line,
        } = self;
        if first_line == line {
            write!(f, "key {path:?} is set twice in line {line}")
        } else {
            write!(
                f,
                "key {path:?} is set twice, in lines {first_line} and {line}"
            )
        }
    }
}

/// A JSON object or array that has been opened but not yet closed.
enum OpenValue<'t> {
    Object {
        /// The line on which each key first appeared.
        keys: BTreeMap<Cow<'t, str>, usize>,
        /// Key of the value currently being read, or `None` if the next string is a key.
        current: Option<Cow<'t, str>>,
    },
    Array {
        index: usize,
    },
}

/// Returns up to [`DUPLICATES_MAX`] duplicate keys, in document order.
///
/// The input must be valid JSON, so parse it first. The result for invalid input is unspecified.
#[must_use]
pub fn duplicate_keys(json: impl AsRef<[u8]>) -> Vec<DuplicateJsonKey> {
    let text = json.as_ref();
    let mut duplicates = Vec::new();
    let mut open = Vec::new();
    let mut line = 1;
    let mut offset = 0;
    while offset < text.len() && duplicates.len() < DUPLICATES_MAX {
        let start = offset;
        offset += 1;
        match text[start] {
            b'\n' => line += 1,
            b'{' => open.push(OpenValue::Object {
                keys: BTreeMap::new(),
                current: None,
            }),
            b'[' => open.push(OpenValue::Array { index: 0 }),
            b'}' | b']' => drop(open.pop()),
            b',' => match open.last_mut() {
                Some(OpenValue::Object { current, .. }) => *current = None,
                Some(OpenValue::Array { index }) => *index += 1,
                None => {}
            },
            b'"' => {
                offset = string_end(text, offset);
                if let Some(first_line) = record_key(&mut open, &text[start..offset], line) {
                    duplicates.push(DuplicateJsonKey {
                        path: path(&open),
                        first_line,
                        line,
                    });
                }
            }
            _ => {}
        }
    }
    duplicates
}

/// Returns the offset just past the closing quote of a string. `offset` points to the start of the string's contents.
fn string_end(text: &[u8], mut offset: usize) -> usize {
    while let Some(byte) = text.get(offset) {
        offset += if *byte == b'\\' { 2 } else { 1 };
        if *byte == b'"' {
            break;
        }
    }
    offset.min(text.len())
}

/// Records `quoted` if it is an object key. If the key is a duplicate, returns the line of its first occurrence.
fn record_key<'t>(open: &mut [OpenValue<'t>], quoted: &'t [u8], line: usize) -> Option<usize> {
    let OpenValue::Object {
        keys,
        current: current @ None,
    } = open.last_mut()?
    else {
        return None;
    };
    let key = if quoted.contains(&b'\\') {
        Cow::Owned(serde_json::from_slice(quoted).ok()?)
    } else {
        String::from_utf8_lossy(quoted.get(1..quoted.len() - 1)?)
    };
    *current = Some(key.clone());
    let first_line = keys.get(&key).copied();
    keys.entry(key).or_insert(line);
    first_line
}

fn path(open: &[OpenValue<'_>]) -> String {
    let mut path = String::new();
    for value in open {
        match value {
            OpenValue::Array { index } => path.push_str(&format!("[{index}]")),
            OpenValue::Object { current, .. } => {
                if !path.is_empty() {
                    path.push('.');
                }
                path.push_str(&excerpt(current.as_deref().unwrap_or_default()));
            }
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(json: &str) -> Vec<String> {
        let duplicates = duplicate_keys(json);
        duplicates.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn duplicate_is_reported_with_path_and_both_line_numbers() {
        let json = "{\"a\": 1,\n\"b\": [{}, {\"c\": 1, \"\\u0063\": 2}],\n\"a\": 2}";
        let expected = [
            "key \"b[1].c\" is set twice in line 2",
            "key \"a\" is set twice, in lines 1 and 3",
        ];
        assert_eq!(messages(json), expected);
    }

    #[test]
    fn string_values_and_keys_in_other_objects_are_not_duplicates() {
        let json = r#"{"a": "a", "b": {"a": ["a", "a"]}, "c": "\", \"a\": \\", "d": [{"a": 1}, {"a": 1}]}"#;
        assert_eq!(messages(json), [""; 0]);
    }

    #[test]
    fn duplicate_count_and_path_length_are_bounded() {
        let member = format!("\"{}\": 1", "k".repeat(1_000));
        let duplicates = duplicate_keys(format!("{{{}}}", vec![member; 100].join(",")));
        assert_eq!(duplicates.len(), DUPLICATES_MAX);
        assert!(duplicates[0].path.len() < 100);
    }

    #[test]
    fn truncated_text_does_not_panic() {
        let json = r#"{"a\"": [1, {"ä": "\\"}], "b": 2}]"#.as_bytes();
        for length in 0..=json.len() {
            assert_eq!(duplicate_keys(&json[..length]), []);
        }
    }
}
