//! Normalizes the parts of a response that may legitimately differ between two correct servers.
//!
//! Covers addresses, saved IDs, other UUIDs, timestamps, versions, content hashes and indexes. Values are replaced, but
//! fields, statuses and words are never dropped. An ID that the scenario saved in a variable becomes `{variable}`, so
//! the responses must still refer to the *same* object.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

/// Server-specific strings, each paired with the placeholder that replaces it on both sides.
#[derive(Debug, Default, Clone)]
pub(crate) struct Names {
    texts: Vec<(String, String)>,
    /// Highest index written during server startup. The order of indexes up to this value is ignored, because startup
    /// writes may interleave.
    pub(crate) start_index: u64,
    /// True if requests go through a client agent. Consul's client agents add a prefix to errors that come from a
    /// server.
    pub(crate) through_client: bool,
}

/// Namespace and partition suffix in discovery chain names. Consul has had partitions since 1.11.
const SCOPE: &str = ".default.default";
/// Equivalent of `SCOPE` in Consul 1.8.7, which has no partitions.
const NAMESPACE: &str = ".default";
/// Prefix that Consul's client agents add to an error message from a server.
const SERVER_ERROR_PREFIX: &str = "rpc error making call: ";

impl Names {
    /// Registers `text` to be replaced with `{name}`. Short strings (indexes, flags) are ignored, because they would
    /// match by accident.
    pub(crate) fn add(&mut self, text: &str, name: &str) {
        if text.len() >= 5 && !self.texts.iter().any(|(t, _)| t == text) {
            self.texts.push((text.to_owned(), format!("{{{name}}}")));
            self.texts.sort_by_key(|(t, _)| std::cmp::Reverse(t.len()));
        }
    }

    /// Replaces `id` with the generic `<uuid>` placeholder, even if a substring of it has a named placeholder.
    pub(crate) fn hide(&mut self, id: &str) {
        self.texts.insert(0, (id.to_owned(), "<uuid>".to_owned()));
    }

    /// Returns `text` with registered names, UUIDs and timestamps replaced by placeholders.
    pub(crate) fn text(&self, text: &str) -> String {
        let mut out = if self.through_client {
            text.replace(SERVER_ERROR_PREFIX, "")
        } else {
            text.to_owned()
        };
        for (found, name) in &self.texts {
            out = replace_whole(&out, found, name);
        }
        let out = out.replace(SCOPE, NAMESPACE);
        replace_named_index(&replace_times(&replace_uuids(&out)))
    }

    /// Returns the document with every string normalized, including object keys.
    pub(crate) fn value(&self, value: &Value) -> Value {
        match value {
            Value::String(s) => Value::String(self.text(s)),
            Value::Array(items) => Value::Array(items.iter().map(|v| self.value(v)).collect()),
            Value::Object(map) => Value::Object(
                map.iter()
                    .map(|(k, v)| match v {
                        // Hashes are opaque by contract. Scenarios only check that a hash changes with the content.
                        Value::String(hash)
                            if HASH_FIELDS.contains(&k.as_str()) && !hash.is_empty() =>
                        {
                            (k.clone(), Value::String("<hash>".to_owned()))
                        }
                        _ => (self.text(k), self.value(v)),
                    })
                    .collect::<Map<_, _>>(),
            ),
            other => other.clone(),
        }
    }
}

/// Fields that hold the hash of a record's content.
const HASH_FIELDS: [&str; 3] = ["ContentHash", "CustomizationHash", "Hash"];

/// Fields that hold a Raft index.
const INDEX_FIELDS: [&str; 4] = ["CreateIndex", "ModifyIndex", "Index", "LastIndex"];

/// Replaces each index with its rank within the response (`#1` is the oldest), so that order and equality are still
/// compared. Indexes up to `start` become `#start`. Returns the highest index found.
pub(crate) fn rank_indexes(value: &mut Value, start: u64) -> Option<u64> {
    let mut ranks = BTreeMap::new();
    visit_indexes(value, &mut |index| {
        if let Some(n) = index.as_u64().filter(|n| *n > 0) {
            ranks.insert(n, 0);
        }
    });
    for (position, rank) in ranks
        .range_mut(start.saturating_add(1)..)
        .map(|(_, rank)| rank)
        .enumerate()
    {
        *rank = position + 1;
    }
    visit_indexes(value, &mut |index| {
        if let Some(rank) = index.as_u64().and_then(|n| ranks.get(&n)) {
            *index = Value::String(if *rank == 0 {
                "#start".to_owned()
            } else {
                format!("#{rank}")
            });
        }
    });
    ranks.last_key_value().map(|(n, _)| *n)
}

fn visit_indexes(value: &mut Value, visit: &mut impl FnMut(&mut Value)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|v| visit_indexes(v, visit)),
        Value::Object(map) => {
            for (key, field) in map.iter_mut() {
                if INDEX_FIELDS.contains(&key.as_str()) && field.is_number() {
                    visit(field);
                } else {
                    visit_indexes(field, visit);
                }
            }
        }
        _ => {}
    }
}

/// Sorts every array in the document by its JSON text, for responses with unspecified order.
pub(crate) fn sort_arrays(value: &mut Value) {
    match value {
        Value::Array(items) => {
            items.iter_mut().for_each(sort_arrays);
            items.sort_by_cached_key(Value::to_string);
        }
        Value::Object(map) => map.values_mut().for_each(sort_arrays),
        _ => {}
    }
}

/// Sorts gossip members by name, because each agent lists them in discovery order.
pub(crate) fn sort_members(value: &mut Value) {
    if let Value::Array(items) = value
        && items.iter().all(|item| item.get("DelegateCur").is_some())
    {
        items.sort_by_cached_key(|item| item["Name"].to_string());
    }
}

/// Replaces `found` with `name`. A dotted number is not replaced inside a longer number (such as `0.1.0` in
/// `10.1.0.1`).
fn replace_whole(text: &str, found: &str, name: &str) -> String {
    if !found.bytes().all(|b| b.is_ascii_digit() || b == b'.') {
        return text.replace(found, name);
    }
    let continues_number = |rest: &[u8]| {
        rest.first().is_some_and(u8::is_ascii_digit)
            || (rest.first() == Some(&b'.') && rest.get(1).is_some_and(u8::is_ascii_digit))
    };
    let mut out = String::new();
    let mut from = 0;
    for (at, _) in text.match_indices(found) {
        let end = at + found.len();
        let before = text.as_bytes()[..at].last();
        let inside = before.is_some_and(|b| b.is_ascii_digit() || *b == b'.');
        if !inside && !continues_number(&text.as_bytes()[end..]) {
            out.push_str(&text[from..at]);
            out.push_str(name);
            from = end;
        }
    }
    out.push_str(&text[from..]);
    out
}

const UUID_SHAPE: &[u8] = b"xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";
/// Timestamp formats used in JSON and in CLI output.
const TIME_SHAPES: [&[u8]; 2] = [b"dddd-dd-ddTdd:dd:dd", b"dddd-dd-dd dd:dd:dd"];

fn replace_uuids(text: &str) -> String {
    replace_shape(text, UUID_SHAPE, "<uuid>", |_| 0)
}

fn replace_times(text: &str) -> String {
    // Include fractional seconds and the time zone in the match.
    let tail = |rest: &[u8]| {
        rest.iter()
            .take_while(|b| b.is_ascii_digit() || matches!(b, b'.' | b'Z' | b'+' | b':'))
            .count()
    };
    TIME_SHAPES.iter().fold(text.to_owned(), |text, shape| {
        replace_shape(&text, shape, "<time>", tail)
    })
}

/// Masks server-specific index numbers in messages such as `… modify index 12 != 1`.
fn replace_named_index(text: &str) -> String {
    const BEFORE: [&str; 3] = [
        "current modify index ",
        "snapshot to index ",
        "reset index: ",
    ];
    let ends = BEFORE
        .iter()
        .filter_map(|words| text.find(words).map(|at| at + words.len()));
    let Some(end) = ends.max() else {
        return text.to_owned();
    };
    let (head, rest) = text.split_at(end);
    format!(
        "{head}<n>{}",
        rest.trim_start_matches(|c: char| c.is_ascii_digit())
    )
}

fn replace_shape(text: &str, shape: &[u8], with: &str, tail: impl Fn(&[u8]) -> usize) -> String {
    let bytes = text.as_bytes();
    let mut out = String::new();
    let mut from = 0;
    let mut at = 0;
    while at + shape.len() <= bytes.len() {
        let inside_word = at > 0 && bytes[at - 1].is_ascii_alphanumeric();
        if !inside_word && fits(&bytes[at..at + shape.len()], shape) {
            out.push_str(&text[from..at]);
            out.push_str(with);
            at += shape.len();
            at += tail(&bytes[at..]);
            from = at;
        } else {
            at += 1;
        }
    }
    out.push_str(&text[from..]);
    out
}

fn fits(bytes: &[u8], shape: &[u8]) -> bool {
    bytes.iter().zip(shape).all(|(byte, form)| match form {
        b'x' => byte.is_ascii_hexdigit(),
        b'd' => byte.is_ascii_digit(),
        other => byte == other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn server_specific_values_are_replaced_with_placeholders() {
        let mut names = Names::default();
        names.add("127.0.0.11", "addr");
        names.add("0f0c1111-2222-3333-4444-555566667777", "sid");
        names.add("12", "short");
        names.add("0.1.0", "version");
        let check = |given: &str, want: &str| assert_eq!(names.text(given), want);
        check("at 127.0.0.11:8300", "at {addr}:8300");
        check("v0.1.0, 0.1.0.", "v{version}, {version}.");
        check(
            "resolver:web.default.default.dc1",
            "resolver:web.default.dc1",
        );
        check("10.1.0.1 d.0.1.0.0.2", "10.1.0.1 d.0.1.0.0.2");
        check("0f0c1111-2222-3333-4444-555566667777", "{sid}");
        check("id 1f0c1111-2222-3333-4444-555566667777!", "id <uuid>!");
        check("2026-11-23T09:06:51.098Z up", "<time> up");
        check("2026-11-23 09:06:51.098 +0000 UTC", "<time> +0000 UTC");
        check("é 12 apples", "é 12 apples");
        check(
            "for \"a\", current modify index 8 != 1",
            "for \"a\", current modify index <n> != 1",
        );
        check("denied (reset index: 12)", "denied (reset index: <n>)");
    }

    #[test]
    fn indexes_are_replaced_with_ranks() {
        let mut value = json!([{"CreateIndex": 9, "ModifyIndex": 40}, {"CreateIndex": 9, "ModifyIndex": 12, "LockIndex": 2}]);
        let mut late = value.clone();
        assert_eq!(rank_indexes(&mut late, 9), Some(40));
        assert_eq!(
            late[0],
            json!({"CreateIndex": "#start", "ModifyIndex": "#2"})
        );
        assert_eq!(rank_indexes(&mut value, 0), Some(40));
        assert_eq!(
            value,
            json!([{"CreateIndex": "#1", "ModifyIndex": "#3"}, {"CreateIndex": "#1", "ModifyIndex": "#2", "LockIndex": 2}])
        );
    }
}
