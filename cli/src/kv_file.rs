//! `weft kv export|import`: keys as a JSON file, in Consul's format.
//!
//! Owns: the format, `[{"key", "flags", "value"}]` with values in base64. Also accepts the API's format
//! (`/v1/kv/?recurse`), with capitalized names and additional fields.
//! Never: writes a key before the whole file was parsed.
//! Source: Consul docs, "Commands: KV Export", "Commands: KV Import".

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, StatusCode};
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use weft_proto::service_name::is_default;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::kv::{read_value_argument, without_leading_slash};
use super::output::{self, OutputFormat, field_text};

#[derive(clap::Args)]
pub(super) struct KvExportArgs {
    /// Prefix of the keys; default: all keys
    #[arg(
        default_value = "",
        hide_default_value = true,
        allow_negative_numbers = true
    )]
    prefix: String,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

#[derive(clap::Args)]
pub(super) struct KvImportArgs {
    /// Add this prefix and a slash to every key
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// JSON text; @file reads a file, - reads standard input
    #[arg(
        default_value = "-",
        hide_default_value = true,
        allow_negative_numbers = true
    )]
    data: String,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// A key in the file.
#[derive(Debug, PartialEq, Eq)]
struct KvFileEntry {
    key: String,
    flags: u64,
    value: Vec<u8>,
}

pub(super) async fn export(client: AgentHttpClient, args: &KvExportArgs) -> CliResult {
    let path = format!("/v1/kv/{}", without_leading_slash(&args.prefix));
    let answer = client
        .send(Method::GET, &path, &[("recurse", "")], Bytes::new())
        .await?;
    let pairs = match answer.status {
        StatusCode::NOT_FOUND => Value::Array(Vec::new()),
        status if status.is_success() => answer.json()?,
        _ => return Err(answer.failure_of_status()),
    };
    let exported = pairs.as_array().into_iter().flatten();
    let entries: Vec<String> = exported.map(entry_text).collect();
    if entries.is_empty() {
        return output::line("[]");
    }
    output::line(format!("[\n{}\n]", entries.join(",\n")))
}

/// Consul's field order and indentation, because users keep exports under version control.
fn entry_text(pair: &Value) -> String {
    let (key, value) = (
        json!(field_text(pair, "Key")),
        json!(field_text(pair, "Value")),
    );
    let flags = &pair["Flags"];
    format!("\t{{\n\t\t\"key\": {key},\n\t\t\"flags\": {flags},\n\t\t\"value\": {value}\n\t}}")
}

pub(super) async fn import(client: AgentHttpClient, args: &KvImportArgs) -> CliResult {
    let entries = entries(&read_value_argument(&args.data)?)?;
    let mut imported = Vec::new();
    for entry in entries {
        let (key, flags) = (joined(&args.prefix, &entry.key), entry.flags.to_string());
        let query: &[(&str, &str)] = &[("flags", &flags)];
        let query = if entry.flags == 0 { &[] } else { query };
        let answer = client
            .put(&format!("/v1/kv/{key}"), query, entry.value)
            .await?;
        if answer.text() != "true" {
            return Err(CliFailure::new(
                CliExit::Negative,
                format!("Error! Did not write to {key}"),
            ));
        }
        if client.format() == OutputFormat::Table {
            output::line(format!("Imported: {key}"))?;
        }
        imported.push(json!(key));
    }
    if client.format() == OutputFormat::Json {
        output::json(&json!({"keys": imported, "done": "imported"}))?;
    }
    Ok(())
}

/// Joins prefix and key with exactly one slash. A trailing slash of the key stays, because it marks a folder.
fn joined(prefix: &str, key: &str) -> String {
    match without_leading_slash(prefix).trim_end_matches('/') {
        "" => without_leading_slash(key).to_owned(),
        prefix => format!("{prefix}/{}", key.trim_start_matches('/')),
    }
}

fn refused(why: impl fmt::Display) -> CliFailure {
    CliFailure::new(CliExit::Negative, format!("Cannot unmarshal data: {why}"))
}

fn entries(data: &[u8]) -> Result<Vec<KvFileEntry>, CliFailure> {
    let text = decoded(data)?;
    let items: Vec<&RawValue> =
        serde_json::from_str(&text).map_err(|error| refused(unreadable(&text, &error)))?;
    let numbered = items.iter().zip(1_usize..);
    numbered
        .map(|(item, number)| entry(item.get(), number))
        .collect()
}

/// Decodes the text by its byte order mark; without one it is UTF-8.
fn decoded(data: &[u8]) -> Result<String, CliFailure> {
    let wide = |bytes: &[u8], number: fn([u8; 2]) -> u16| {
        let (units, rest) = bytes.as_chunks::<2>();
        let units: Vec<u16> = units.iter().map(|unit| number(*unit)).collect();
        let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
        text.ok_or_else(|| refused("it is damaged UTF-16; save it as UTF-8"))
    };
    match data {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => match std::str::from_utf8(rest) {
            Ok(text) => Ok(text.to_owned()),
            Err(error) => {
                let before = &rest[..error.valid_up_to()];
                let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
                Err(refused(format!(
                    "line {line} is not UTF-8; save it as UTF-8"
                )))
            }
        },
    }
}

/// Describes why the text is not a list, with the affected line.
fn unreadable(text: &str, error: &serde_json::Error) -> String {
    const SHOWN: usize = 60;
    if text.trim().is_empty() {
        return "it is empty".to_owned();
    }
    if error.is_data() {
        return "it is not a list, as `kv export` and /v1/kv/?recurse print it".to_owned();
    }
    let line = text.lines().nth(error.line().saturating_sub(1));
    let shown: String = line
        .unwrap_or_default()
        .trim()
        .chars()
        .take(SHOWN)
        .collect();
    format!("{error}: {shown}")
}

fn entry(item: &str, number: usize) -> Result<KvFileEntry, CliFailure> {
    let Ok(OrderedFields(fields)) = serde_json::from_str(item) else {
        let why = "is not an object with key and value; use /v1/kv/?recurse instead of ?keys";
        return Err(refused(format!("entry {number} {why}")));
    };
    let (mut key, mut flags, mut value, mut other) = (None, None, None, None);
    for (name, field) in fields {
        let place = match name.to_ascii_lowercase().as_str() {
            "key" => &mut key,
            "flags" => &mut flags,
            "value" => &mut value,
            "namespace" | "partition" if !field.as_str().is_none_or(is_default) => {
                return Err(refused(format!(
                    "entry {number} has the {name} {field}, but keys exist only in default: remove the field, and use -prefix"
                )));
            }
            "createindex" | "modifyindex" | "lockindex" | "session" | "namespace" | "partition" => {
                continue;
            }
            _ => {
                other = Some(name);
                continue;
            }
        };
        if place.replace(field).is_some() {
            return Err(refused(format!("entry {number} has {name:?} twice")));
        }
    }
    let key = match key.unwrap_or_default() {
        Value::String(key) if !without_leading_slash(&key).is_empty() => key,
        Value::Null | Value::String(_) => {
            return Err(refused(format!("entry {number} has no key")));
        }
        odd => {
            return Err(refused(format!(
                "the key of entry {number} is {odd}, not text"
            )));
        }
    };
    let value = match (value, other) {
        // A missing value may have a misspelled name, so it does not count as empty.
        (None, Some(other)) => {
            return Err(refused(format!("{key} has {other:?} and no \"value\"")));
        }
        (None | Some(Value::Null), _) => Vec::new(),
        (Some(Value::String(text)), _) => STANDARD
            .decode(text)
            .map_err(|_| refused(format!("the value of {key} is not base64")))?,
        (Some(odd), _) => {
            return Err(refused(format!(
                "the value of {key} is {odd}, not text in base64"
            )));
        }
    };
    let flags = match flags.unwrap_or_default() {
        Value::Null => 0,
        flags => flags.as_u64().ok_or_else(|| {
            refused(format!(
                "the flags of {key} are {flags}, not a whole number"
            ))
        })?,
    };
    Ok(KvFileEntry { key, flags, value })
}

/// An object's fields in their order, including duplicates.
struct OrderedFields(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for OrderedFields {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct OrderedFieldsVisitor;

        impl<'de> Visitor<'de> for OrderedFieldsVisitor {
            type Value = OrderedFields;

            fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<OrderedFields, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(OrderedFields(fields))
            }
        }

        from.deserialize_map(OrderedFieldsVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(data: &[u8]) -> Vec<(String, u64, Vec<u8>)> {
        let entries = entries(data).unwrap_or_else(|error| panic!("{error:?}"));
        let parts = |entry: KvFileEntry| (entry.key, entry.flags, entry.value);
        entries.into_iter().map(parts).collect()
    }

    #[test]
    fn an_export_can_be_imported() {
        let pair = json!({"Key": "a \"b\"", "Flags": 5, "Value": "b25l"});
        let text = format!("[{}]", entry_text(&pair));
        let want = ("a \"b\"".to_owned(), 5, b"one".to_vec());
        assert_eq!(read(text.as_bytes()), [want]);
    }

    #[test]
    fn api_output_is_imported_in_each_marked_encoding() {
        let text = r#"[{"LockIndex":0,"Key":"ä","Flags":5,"Value":"b25l","CreateIndex":7,"ModifyIndex":7},
            {"KEY":"d/","value":null}]"#;
        let want = [
            ("ä".to_owned(), 5, b"one".to_vec()),
            ("d/".to_owned(), 0, Vec::new()),
        ];
        let units = || {
            format!("\u{feff}{text}")
                .encode_utf16()
                .collect::<Vec<u16>>()
        };
        for data in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            units().into_iter().flat_map(u16::to_le_bytes).collect(),
            units().into_iter().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(read(&data), want);
        }
    }

    #[test]
    fn a_file_is_understood_whole_or_refused_with_the_cause() {
        for (text, cause) in [
            ("", "it is empty"),
            ("{}", "not a list"),
            ("```json\n[]", "```json"),
            ("[{}]", "entry 1 has no key"),
            (
                r#"[{"key":"a","value":"","namespace":"shop"}]"#,
                r#"has the namespace "shop""#,
            ),
            (r#"["a/b"]"#, "instead of ?keys"),
            (r#"[{"key":5,"value":""}]"#, "is 5, not text"),
            (r#"[{"key":"a","value":"%"}]"#, "not base64"),
            (r#"[{"key":"a","value":1234}]"#, "is 1234, not text"),
            (
                r#"[{"key":"a","val":"b25l"}]"#,
                r#"a has "val" and no "value""#,
            ),
            (
                r#"[{"key":"a","Key":"b","value":""}]"#,
                r#"has "Key" twice"#,
            ),
            (
                r#"[{"key":"a","value":"","value":"b25l"}]"#,
                r#"has "value" twice"#,
            ),
            (
                r#"[{"key":"a","value":"","flags":-1}]"#,
                "are -1, not a whole",
            ),
            (
                r#"[{"key":"a","value":"","flags":"7"}]"#,
                r#"are "7", not a whole"#,
            ),
        ] {
            let refusal = format!("{:?}", entries(text.as_bytes()).unwrap_err());
            let refusal = refusal.replace("\\\"", "\"");
            assert!(refusal.contains(cause), "{text}: {refusal}");
        }
        let legacy = b"[\n{\"key\":\"\xfc\",\"value\":\"\"}]";
        let refusal = format!("{:?}", entries(legacy).unwrap_err());
        assert!(refusal.contains("line 2 is not UTF-8"), "{refusal}");
        assert_eq!(read(br#"[{"key":"a"}]"#), [("a".to_owned(), 0, Vec::new())]);
    }

    #[test]
    fn prefix_and_key_have_one_slash_between_them() {
        for (prefix, key, wanted) in [
            ("", "a", "a"),
            ("", "/d/", "d/"),
            ("copy", "a", "copy/a"),
            ("copy/", "a/b", "copy/a/b"),
            ("/copy//", "/d/", "copy/d/"),
            ("/", "a", "a"),
        ] {
            assert_eq!(joined(prefix, key), wanted, "{prefix:?} and {key:?}");
        }
    }
}
