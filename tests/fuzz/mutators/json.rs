//! Structure-aware mutations of JSON inputs. HCL inputs are converted to JSON first.

use fastrand::Rng;
use serde_json::Value;
use weft_config::hcl::tree::SourceText;
use weft_config::hcl::{self, ConfigFormat};

use super::mutated_bytes;

/// Boundary values of the types that weft parses.
const EDGE_VALUES: [&str; 26] = [
    "null",
    "true",
    "false",
    "0",
    "1",
    "-1",
    "0.5",
    "100",
    "65536",
    "4294967295",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "1e300",
    "[]",
    "[{}]",
    "{}",
    r#""""#,
    r#""*""#,
    r#""/""#,
    r#""é""#,
    r#""::""#,
    r#""0s""#,
    r#""1ns""#,
    r#""-1s""#,
    r#""2562047h""#,
];

/// Changes one value, key or list of the input.
pub fn mutate(bytes: &[u8], rng: &mut Rng) -> Option<Vec<u8>> {
    let mut root = parse(bytes)?;
    change(&mut root, rng);
    Some(root.to_string().into_bytes())
}

/// Copies a random part of `other` to the same path in `one`.
pub fn cross(one: &[u8], other: &[u8], rng: &mut Rng) -> Option<Vec<u8>> {
    let mut root = parse(one)?;
    graft(&mut root, &parse(other)?, rng)?;
    Some(root.to_string().into_bytes())
}

fn parse(bytes: &[u8]) -> Option<Value> {
    serde_json::from_slice(bytes).ok().or_else(|| {
        let source = SourceText::text("input", std::str::from_utf8(bytes).ok()?);
        Some(
            hcl::read_with_duplicates(&source, ConfigFormat::Hcl)
                .ok()?
                .root
                .to_json(),
        )
    })
}

fn change(value: &mut Value, rng: &mut Rng) {
    let choice = rng.u8(..16);
    match value {
        Value::Object(map) if choice > 0 && !map.is_empty() => {
            let Some(key) = rng.choice(map.keys()).cloned() else {
                return;
            };
            match choice {
                1 => drop(map.remove(&key)),
                2 => drop(map.insert(mutated_text(&key), map[&key].clone())),
                _ => change(&mut map[&key], rng),
            }
        }
        Value::Array(items) if choice > 0 && !items.is_empty() => {
            let at = rng.usize(..items.len());
            match choice {
                1 => drop(items.remove(at)),
                2 | 3 => items.push(items[at].clone()),
                _ => change(&mut items[at], rng),
            }
        }
        Value::String(text) if choice > 5 => *text = mutated_text(text),
        Value::Number(_) if choice > 10 => *value = rng.u8(..).into(),
        _ if rng.u8(..8) == 0 => *value = vec![value.take()].into(),
        _ => {
            let text = EDGE_VALUES[rng.usize(..EDGE_VALUES.len())];
            *value = serde_json::from_str(text).expect("a JSON value");
        }
    }
}

fn graft(into: &mut Value, from: &Value, rng: &mut Rng) -> Option<()> {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            let (key, value) = rng.choice(from)?;
            match into.get_mut(key) {
                Some(own) if rng.u8(..4) > 0 => graft(own, value, rng)?,
                _ => drop(into.insert(key.clone(), value.clone())),
            }
        }
        (Value::Array(into), Value::Array(from)) => {
            let item = rng.choice(from)?;
            match rng.choice(&mut *into) {
                Some(own) if rng.bool() => graft(own, item, rng)?,
                _ => into.push(item.clone()),
            }
        }
        (into, from) => into.clone_from(from),
    }
    Some(())
}

fn mutated_text(text: &str) -> String {
    String::from_utf8_lossy(&mutated_bytes(text.as_bytes())).into_owned()
}
