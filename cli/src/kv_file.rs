//! `weft kv export|import`: exports and imports keys as JSON in Consul's format.
//!
//! The format is `[{"key", "flags", "value"}]`, with values in base64, and `ttl` for a key that has a TTL. An import also accepts the API's format
//! (`/v1/kv/?recurse`), with capitalized names and additional fields. An import validates the whole file before it
//! writes the first key.
//!
//! See "Commands: KV Export" and "Commands: KV Import" in Consul's documentation.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use weft_api::kv::KvPairEntry;
use weft_base::excerpt;
use weft_base::terminal::printable_line;
use weft_catalog::{KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX};
use weft_proto::key_ttl::KeyTtlError;
use weft_proto::service_name::is_default;

use super::client::{AgentHttpClient, ClientArgs, escaped_path_length};
use super::failure::{CliExit, CliFailure, CliResult};
use super::input::{
    closest_name, decode_base64, read_value_argument, refuse_duplicate_keys, unknown_field,
};
use super::kv_names::without_leading_slash;
use super::output::{self, OutputFormat, note};
use super::{kv_pages, kv_ttl};

const FIELDS: [&str; 4] = ["key", "flags", "value", "ttl"];
/// Maximum number of unknown fields to list in warnings.
const WARNINGS_MAX: usize = 10;
/// Keys up to this length fit into the request line of any agent and reverse proxy.
const SHORT_KEY_BYTES_MAX: usize = 1_024;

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

/// The validated content of a file.
#[derive(Debug)]
struct KvFile {
    entries: Vec<KvFileEntry>,
    warnings: Vec<String>,
}

/// A key-value pair from an import file, with the import prefix applied to the key.
#[derive(Debug, PartialEq, Eq)]
struct KvFileEntry {
    key: String,
    flags: u64,
    value: Bytes,
    ttl: Option<String>,
}

pub(super) async fn export(client: AgentHttpClient, args: &KvExportArgs) -> CliResult {
    let pairs = kv_pages::read_all(&client, without_leading_slash(&args.prefix)).await?;
    let entries: Vec<String> = pairs.iter().map(entry_text).collect();
    if entries.is_empty() {
        return output::line("[]");
    }
    output::data(format!("[\n{}\n]\n", entries.join(",\n")).as_bytes())
}

/// Formats one exported entry. Field order and indentation match Consul exactly, because users keep exports under
/// version control.
fn entry_text(pair: &KvPairEntry) -> String {
    let key = json!(pair.key);
    let value = json!(pair.value);
    let flags = pair.flags;
    let ttl = match pair.ttl.as_str() {
        "" => String::new(),
        ttl => format!(",\n\t\t\"ttl\": {}", json!(ttl)),
    };
    format!("\t{{\n\t\t\"key\": {key},\n\t\t\"flags\": {flags},\n\t\t\"value\": {value}{ttl}\n\t}}")
}

pub(super) async fn import(client: AgentHttpClient, args: &KvImportArgs) -> CliResult {
    let file = KvFile::parse(&read_value_argument(&args.data)?, &args.prefix)?;
    for warning in &file.warnings {
        note!("warning: {warning}");
    }
    check_size_limits(&client, &file.entries).await?;
    if let Some(entry) = file.entries.iter().find(|entry| entry.ttl.is_some()) {
        let context = format!(
            "Error! Nothing was imported: {} has a TTL",
            shown_key(&entry.key)
        );
        let support = kv_ttl::require_ttl_support(&client, &entry.key).await;
        support.map_err(|failure| failure.context(&context))?;
    }
    let mut imported = Vec::new();
    for entry in &file.entries {
        write(&client, entry).await.map_err(|failure| {
            failure.context(&format!(
                "Error! Did not write to {}, after {} of {} keys",
                shown_key(&entry.key),
                imported.len(),
                file.entries.len()
            ))
        })?;
        if client.format() == OutputFormat::Table {
            output::line(format!("Imported: {}", entry.key))?;
        }
        imported.push(&entry.key);
    }
    if client.format() == OutputFormat::Json {
        output::json(&json!({"keys": imported, "done": "imported"}))?;
    }
    Ok(())
}

/// Checks that the agent accepts the largest value and the longest key, by sending CAS writes with an index that never
/// matches. Probing is necessary because the value size limit is configurable, and a token with KV write access often
/// cannot read the configuration.
async fn check_size_limits(client: &AgentHttpClient, entries: &[KvFileEntry]) -> CliResult {
    // A single entry cannot be partially imported, so no probe is needed.
    if entries.len() < 2 {
        return Ok(());
    }
    let largest = entries.iter().max_by_key(|entry| entry.value.len());
    let long_keys = entries
        .iter()
        .filter(|entry| entry.key.len() > SHORT_KEY_BYTES_MAX);
    let longest = long_keys.max_by_key(|entry| escaped_path_length(&entry.key));
    let index = u64::MAX.to_string();
    for entry in largest.into_iter().chain(longest) {
        let path = format!("/v1/kv/{}", entry.key);
        let answer = client
            .put(&path, &[("cas", &index)], entry.value.clone())
            .await;
        answer.map_err(|failure| {
            failure.context(&format!(
                "Error! Nothing was imported: cannot write {} bytes to {}",
                entry.value.len(),
                shown_key(&entry.key)
            ))
        })?;
    }
    Ok(())
}

async fn write(client: &AgentHttpClient, entry: &KvFileEntry) -> CliResult {
    let flags = entry.flags.to_string();
    let mut query = Vec::from_iter((entry.flags != 0).then_some(("flags", flags.as_str())));
    query.extend(entry.ttl.as_deref().map(|ttl| ("ttl", ttl)));
    let path = format!("/v1/kv/{}", entry.key);
    let answer = client.put(&path, &query, entry.value.clone()).await?;
    if answer.text() != "true" {
        return Err(CliFailure::new(
            CliExit::Negative,
            "the agent rejected the write",
        ));
    }
    Ok(())
}

fn shown_key(key: &str) -> String {
    printable_line(&excerpt(key))
}

/// Joins prefix and key with exactly one slash. A trailing slash on the key is preserved, because it marks a folder.
fn join_key(prefix: &str, key: &str) -> String {
    match without_leading_slash(prefix).trim_end_matches('/') {
        "" => without_leading_slash(key).to_owned(),
        prefix => format!("{prefix}/{}", key.trim_start_matches('/')),
    }
}

fn parse_failure(why: impl fmt::Display) -> CliFailure {
    CliFailure::new(CliExit::Negative, format!("Cannot unmarshal data: {why}"))
}

impl KvFile {
    /// Parses and validates a whole file. `prefix` is added to every key.
    fn parse(data: &[u8], prefix: &str) -> Result<Self, CliFailure> {
        let text = decode_text(data)?;
        let items: Vec<&RawValue> = serde_json::from_str(&text)
            .map_err(|error| parse_failure(describe_json_error(&text, &error)))?;
        refuse_duplicate_keys(&text).map_err(parse_failure)?;
        let mut entries: Vec<KvFileEntry> = Vec::new();
        // Track the position and line of each key, and the first line on which each unknown field appears.
        let mut keys = BTreeMap::new();
        let mut unknown_fields = BTreeMap::new();
        let mut line = 1;
        let mut counted = 0;
        for (position, item) in items.iter().enumerate() {
            // Each item borrows from `text`, so its offset can be computed from the pointers.
            let offset = item.get().as_ptr().addr() - text.as_ptr().addr();
            line += text[counted..offset].matches('\n').count();
            counted = offset;
            let in_line = |why: String| parse_failure(format!("line {line}: {why}"));
            let (entry, unknown) = entry(item.get(), position + 1, prefix).map_err(in_line)?;
            let (first, first_line) = *keys.entry(entry.key.clone()).or_insert((position, line));
            if entries.get(first).is_some_and(|first| *first != entry) {
                return Err(in_line(format!(
                    "{} is already set to another value in line {first_line}; remove one of the entries",
                    shown_key(&entry.key)
                )));
            }
            for name in unknown {
                unknown_fields.entry(name).or_insert(line);
            }
            entries.push(entry);
        }
        let mut warnings: Vec<String> = unknown_fields
            .iter()
            .take(WARNINGS_MAX)
            .map(|(name, line)| {
                format!("line {line}: ignoring the {}", unknown_field(name, &FIELDS))
            })
            .collect();
        if unknown_fields.len() > WARNINGS_MAX {
            warnings.push(format!(
                "ignoring {} more unknown fields",
                unknown_fields.len() - WARNINGS_MAX
            ));
        }
        Ok(Self { entries, warnings })
    }
}

/// Decodes the data according to its byte order mark, defaulting to UTF-8.
fn decode_text(data: &[u8]) -> Result<String, CliFailure> {
    let wide = |bytes: &[u8], number: fn([u8; 2]) -> u16| {
        let (units, rest) = bytes.as_chunks::<2>();
        let units: Vec<u16> = units.iter().map(|unit| number(*unit)).collect();
        let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
        text.ok_or_else(|| parse_failure("it is damaged UTF-16; save it as UTF-8"))
    };
    match data {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => match std::str::from_utf8(rest) {
            Ok(text) => Ok(text.to_owned()),
            Err(error) => {
                let before = &rest[..error.valid_up_to()];
                let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
                Err(parse_failure(format!(
                    "line {line} is not UTF-8; save it as UTF-8"
                )))
            }
        },
    }
}

/// Describes why the input could not be parsed as a JSON list, quoting the offending line.
fn describe_json_error(text: &str, error: &serde_json::Error) -> String {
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

/// Parses one entry. Also returns the names of its unknown fields.
fn entry(item: &str, number: usize, prefix: &str) -> Result<(KvFileEntry, Vec<String>), String> {
    let Ok(OrderedFields(fields)) = serde_json::from_str(item) else {
        let why = "is not an object with key and value; use /v1/kv/?recurse instead of ?keys";
        return Err(format!("entry {number} {why}"));
    };
    let quoted = |value: &Value| excerpt(&value.to_string()).into_owned();
    let mut key = None;
    let mut flags = None;
    let mut value = None;
    let mut ttl = None;
    let mut unknown = Vec::new();
    for (name, field) in fields {
        let place = match name.to_ascii_lowercase().as_str() {
            "key" => &mut key,
            "flags" => &mut flags,
            "value" => &mut value,
            "ttl" => &mut ttl,
            "namespace" | "partition" if !field.as_str().is_none_or(is_default) => {
                return Err(format!(
                    "entry {number} has the {name} {}, but keys exist only in default: remove the field, and use -prefix",
                    quoted(&field)
                ));
            }
            "createindex" | "modifyindex" | "lockindex" | "session" | "expiresat" | "namespace"
            | "partition" => {
                continue;
            }
            _ => {
                unknown.push(name);
                continue;
            }
        };
        if place.replace(field).is_some() {
            return Err(format!("entry {number} has {name:?} twice"));
        }
    }
    // Describes the unknown field that is most likely a misspelling of the missing field.
    let likely_misspelling_of = |missing: &str| {
        let closest = unknown
            .iter()
            .find(|name| closest_name(name, &FIELDS) == Some(missing));
        Some(unknown_field(closest.or(unknown.first())?, &FIELDS))
    };
    let key = match key.unwrap_or_default() {
        Value::String(key) if !without_leading_slash(&key).is_empty() => join_key(prefix, &key),
        Value::Null | Value::String(_) => {
            let other = likely_misspelling_of("key").map(|other| format!(", but the {other}"));
            return Err(format!(
                "entry {number} has no key{}",
                other.unwrap_or_default()
            ));
        }
        odd => {
            return Err(format!(
                "the key of entry {number} is {}, not text",
                quoted(&odd)
            ));
        }
    };
    let shown = shown_key(&key);
    check_key(&key).map_err(|why| format!("the key \"{shown}\" {why}"))?;
    let value = match (value, likely_misspelling_of("value")) {
        // The unknown field may be a misspelled `value`, so fail instead of importing an empty value.
        (None, Some(other)) => return Err(format!("{shown} has no value, but the {other}")),
        (None | Some(Value::Null), _) => Vec::new(),
        (Some(Value::String(text)), _) => decode_base64(text.as_bytes())
            .map_err(|_| format!("the value of {shown} is not base64"))?,
        (Some(odd), _) => {
            return Err(format!(
                "the value of {shown} is {}, not text in base64",
                quoted(&odd)
            ));
        }
    };
    if value.len() > KV_VALUE_BYTES_MAX {
        return Err(format!(
            "the value of {shown} has {} bytes; servers store at most {KV_VALUE_BYTES_MAX}",
            value.len()
        ));
    }
    let flags = match flags.unwrap_or_default() {
        Value::Null => 0,
        flags => flags.as_u64().ok_or_else(|| {
            format!(
                "the flags of {shown} are {}, not a whole number",
                quoted(&flags)
            )
        })?,
    };
    Ok((
        KvFileEntry {
            key,
            flags,
            value: value.into(),
            ttl: ttl_of(ttl).map_err(|why| format!("the ttl of {shown}: {why}"))?,
        },
        unknown,
    ))
}

fn ttl_of(field: Option<Value>) -> Result<Option<String>, KeyTtlError> {
    match field.unwrap_or_default() {
        Value::Null => Ok(None),
        Value::String(text) => kv_ttl::parse_ttl(&text).map(Some),
        other => kv_ttl::parse_ttl(&other.to_string()).map(Some),
    }
}

/// Validates a key with the same rules as `PUT /v1/kv/`.
fn check_key(key: &str) -> Result<(), String> {
    if key.len() > KV_KEY_BYTES_MAX {
        Err(format!("is longer than {KV_KEY_BYTES_MAX} bytes"))
    } else if key.contains(|c: char| c.is_ascii_control()) {
        Err("has an unprintable character".to_owned())
    } else if key.split('/').any(|segment| segment == "..") {
        Err("has a \"..\" segment".to_owned())
    } else if key.starts_with(' ') || key.ends_with(' ') {
        Err("begins or ends with a space".to_owned())
    } else {
        Ok(())
    }
}

/// The fields of a JSON object in their original order, including duplicates.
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

    fn entries(data: &[u8]) -> Result<Vec<KvFileEntry>, CliFailure> {
        Ok(KvFile::parse(data, "")?.entries)
    }

    fn read(data: &[u8]) -> Vec<(String, u64, Vec<u8>)> {
        let entries = entries(data).unwrap_or_else(|error| panic!("{error:?}"));
        let parts = |entry: KvFileEntry| (entry.key, entry.flags, entry.value.to_vec());
        entries.into_iter().map(parts).collect()
    }

    #[test]
    fn exported_entries_can_be_imported() {
        let pair = json!({"Key": "a \"b\"", "Flags": 5, "Value": "b25l"});
        let text = format!("[{}]", entry_text(&weft_api::decode(&pair).unwrap()));
        let want = ("a \"b\"".to_owned(), 5, b"one".to_vec());
        assert_eq!(read(text.as_bytes()), [want]);
    }

    #[test]
    fn api_output_is_imported_from_utf8_and_utf16() {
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
    fn invalid_file_is_rejected_with_specific_error() {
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
                r#"a has no value, but the unknown field "val""#,
            ),
            (
                r#"[{"key":"a","Key":"b","value":""}]"#,
                r#"has "Key" twice"#,
            ),
            (
                r#"[{"key":"a","value":"","value":"b25l"}]"#,
                r#"value" is set twice in line 1"#,
            ),
            (r#"[{"kye":"a"}]"#, r#"did you mean "key"?"#),
            (r#"[{"key":"a/../b"}]"#, r#""a/../b" has a ".." segment"#),
            (r#"[{"key":"a "}]"#, "ends with a space"),
            (r#"[{"key":"a\n"}]"#, "unprintable"),
            (
                "[{\"key\":\"a\"},\n\n{\"key\":\"/a\",\"flags\":1}]",
                "line 3: a is already set to another value in line 1",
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
    fn prefix_and_key_are_joined_with_single_slash() {
        for (prefix, key, wanted) in [
            ("", "a", "a"),
            ("", "/d/", "d/"),
            ("copy", "a", "copy/a"),
            ("copy/", "a/b", "copy/a/b"),
            ("/copy//", "/d/", "copy/d/"),
            ("/", "a", "a"),
        ] {
            assert_eq!(join_key(prefix, key), wanted, "{prefix:?} and {key:?}");
        }
    }

    #[test]
    fn unknown_field_is_reported_once_with_suggestion() {
        let text = b"[\n{\"key\":\"a\",\"value\":\"b2\\n5l\",\"flag\":1},\n\
                     {\"key\":\"b\",\"value\":\"\",\"flag\":1}]";
        let file = KvFile::parse(text, "copy").unwrap();
        assert_eq!(
            file.warnings,
            [r#"line 2: ignoring the unknown field "flag" (did you mean "flags"?)"#]
        );
        assert_eq!(file.entries[0].key, "copy/a");
        assert_eq!(file.entries[0].value, "one");
    }
}
