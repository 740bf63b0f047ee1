//! Finds fields that a definition sets twice under different names.
//!
//! The parsers use one of the values, so that files which earlier releases accepted keep their meaning.

use std::collections::BTreeMap;

use serde_json::Value;
use weft_base::excerpt;

use super::fields::normalized_key;

/// Maximum number of fields that [`repeated_fields`] returns.
const REPEATED_MAX: usize = 16;
/// Fields of a check that have a second name, and that name. All names in this module are normalized.
const ALIASES: [(&str, &str); 2] = [("id", "checkid"), ("args", "scriptargs")];
/// Fields within which users choose the keys, so that letter case matters.
const USER_MAPS: [&str; 4] = ["meta", "header", "config", "arguments"];
/// Fields whose list of blocks is merged into a single object.
const MERGED_BLOCKS: [&str; 4] = ["locality", "weights", "connect", "proxy"];

/// Two keys that name the same field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("key {path:?} sets the same field as {other:?}; only one value is used")]
pub struct RepeatedField {
    /// Dotted path of one key, as written.
    pub path: String,
    /// The other key of the same object.
    pub other: String,
}

/// Returns the fields of a service or check, at any depth, that are set under two names, such as `port` and `Port`, or `id`
/// and `check_id`.
#[must_use]
pub fn repeated_fields(definition: &Value) -> Vec<RepeatedField> {
    let mut found = Vec::new();
    search_blocks(std::slice::from_ref(definition), "", &mut found);
    found
}

/// Searches blocks that together form one object.
fn search_blocks(blocks: &[Value], path: &str, found: &mut Vec<RepeatedField>) {
    let mut first_keys = BTreeMap::new();
    let members = blocks.iter().filter_map(Value::as_object).flatten();
    for (key, value) in members.filter(|(_, value)| !value.is_null()) {
        let mut field = normalized_key(key);
        if let Some((name, _)) = ALIASES.iter().find(|(_, alias)| *alias == field) {
            (*name).clone_into(&mut field);
        }
        let path = joined(path, key);
        match field.as_str() {
            name if USER_MAPS.contains(&name) => {}
            name if MERGED_BLOCKS.contains(&name) => search_blocks(blocks_of(value), &path, found),
            "taggedaddresses" => {
                let maps = blocks_of(value).iter().filter_map(Value::as_object);
                for (tag, address) in maps.flatten() {
                    search_blocks(blocks_of(address), &joined(&path, tag), found);
                }
            }
            _ => search_each(value, &path, found),
        }
        if let Some(other) = first_keys.insert(field, key)
            && found.len() < REPEATED_MAX
        {
            let other = excerpt(other).into_owned();
            found.push(RepeatedField { path, other });
        }
    }
}

/// Searches an object, or each object of a list by itself.
fn search_each(value: &Value, path: &str, found: &mut Vec<RepeatedField>) {
    match value {
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                search_each(item, &format!("{path}[{index}]"), found);
            }
        }
        other => search_blocks(std::slice::from_ref(other), path, found),
    }
}

fn blocks_of(value: &Value) -> &[Value] {
    match value {
        Value::Array(blocks) => blocks,
        single => std::slice::from_ref(single),
    }
}

fn joined(path: &str, key: &str) -> String {
    let separator = if path.is_empty() { "" } else { "." };
    format!("{path}{separator}{}", excerpt(key))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pairs(definition: &Value) -> Vec<String> {
        let found = repeated_fields(definition).into_iter();
        found
            .map(|one| format!("{} {}", one.path, one.other))
            .collect()
    }

    #[test]
    fn spellings_and_aliases_are_found_at_any_depth() {
        let service = json!({
            "checks": [{"id": "a"}, {"id": "b", "check_id": "c", "args": ["x"], "script_args": ["y"]}],
            "locality": [{"Region": "eu"}, {"region": "us"}],
            "ports": [{"name": "http", "port": 80, "Port": 81}],
            "tagged_addresses": {"wan": {"address": "a", "Address": "b"}},
        });
        let expected = [
            "checks[1].id check_id",
            "checks[1].script_args args",
            "locality.region Region",
            "ports[0].port Port",
            "tagged_addresses.wan.address Address",
        ];
        assert_eq!(pairs(&service), expected);
    }

    #[test]
    fn keys_that_users_choose_can_differ_in_case() {
        let service = json!({
            "id": "web",
            "meta": {"a": "1", "A": "2"},
            "check": {"check_id": "a", "id": null, "header": {"x": ["1"], "X": ["2"]}},
            "proxy": {"config": {"a_b": 1, "ab": 2}, "upstreams": [{"datacenter": "a"}, {"datacenter": "b"}]},
            "tagged_addresses": {"wan": {"port": 1}, "WAN": {"port": 2}},
        });
        assert_eq!(pairs(&service), [""; 0]);
    }
}
