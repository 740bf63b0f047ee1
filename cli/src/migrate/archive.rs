//! Reads a snapshot archive of Consul 1.8 or later.
//!
//! The archive is a compressed tar file. Its `state.bin` contains a header followed by records. Each record is a type
//! byte and a MessagePack value with the fields of the corresponding Go type.
//!
//! This module only decodes the format. The `import` module selects the records.
//!
//! See Consul's `snapshot/archive.go`, `agent/consul/fsm/snapshot_ce.go`, and `MessageType` in `agent/structs`.

use std::collections::BTreeMap;
use std::io::{self, Read};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::read::GzDecoder;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;

use super::api::refusal;
use crate::failure::CliFailure;

pub(super) const REGISTRATION: u8 = 0;
pub(super) const KEY: u8 = 2;
pub(super) const SESSION: u8 = 3;
pub(super) const QUERY: u8 = 7;
pub(super) const AUTOPILOT: u8 = 9;
pub(super) const INTENTION: u8 = 12;
pub(super) const CA_ROOT: u8 = 13;
pub(super) const CA_PROVIDER: u8 = 14;
pub(super) const CA_CONFIG: u8 = 15;
pub(super) const TOKEN: u8 = 17;
pub(super) const POLICY: u8 = 19;
pub(super) const CONFIG_ENTRY: u8 = 22;
pub(super) const ROLE: u8 = 23;
pub(super) const BINDING_RULE: u8 = 25;
pub(super) const AUTH_METHOD: u8 = 27;
pub(super) const FEDERATION_STATE: u8 = 30;
pub(super) const PEERING: u8 = 35;
/// Record types that are skipped because they are useless in another cluster: tombstones, coordinates, indexes, chunks
/// of partial writes, versions, virtual IPs, auxiliary peering data, and the resources of an experimental API.
const INTERNAL: [u8; 12] = [5, 6, 11, 16, 29, 31, 32, 33, 34, 38, 40, 42];
/// Lowest record type number used by Consul Enterprise.
const ENTERPRISE_MIN: u8 = 64;

const STATE_MAX_BYTES: u64 = 4 << 30;
const DEPTH_MAX: usize = 128;
/// Seconds between Go's zero time (year 1) and the Unix epoch.
const GO_EPOCH_SECONDS: i64 = 62_135_596_800;

/// The records of a snapshot archive as JSON, grouped by record type.
pub(super) struct ConsulArchive {
    records: BTreeMap<u8, Vec<Value>>,
    /// The highest Raft index that any Consul client may have observed.
    pub(super) last_index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulStateHeader {
    last_index: u64,
}

impl ConsulArchive {
    /// Reads and verifies a snapshot archive. Returns an error if the archive is incomplete or was not written by
    /// Consul's community edition.
    pub(super) fn read(source: impl Read) -> Result<Self, String> {
        let state = verified_state(source).map_err(|why| {
            format!("the file is incomplete, or is not a snapshot archive ({why})")
        })?;
        let mut rest = &state[..];
        let last_index = next_value(&mut rest)
            .and_then(|header| ConsulStateHeader::deserialize(header).ok())
            .map(|header| header.last_index)
            .ok_or(
                "the file is not a Consul snapshot; use `weft snapshot restore` for snapshots of \
                 weft",
            )?;
        let mut records = BTreeMap::<u8, Vec<Value>>::new();
        while let Some((&kind, after)) = rest.split_first() {
            rest = after;
            if (ENTERPRISE_MIN..128).contains(&kind) {
                return Err(format!(
                    "the snapshot comes from Consul Enterprise (records of type {kind}), and weft reads only snapshots of the community edition"
                ));
            }
            let record = next_value(&mut rest)
                .ok_or_else(|| format!("a record of type {kind} cannot be read"))?;
            if !INTERNAL.contains(&kind) {
                records.entry(kind).or_default().push(record);
            }
        }
        Ok(Self {
            records,
            last_index,
        })
    }

    /// Removes and returns the records of a type.
    pub(super) fn take<T: DeserializeOwned>(&mut self, kind: u8) -> Result<Vec<T>, CliFailure> {
        let records = self.records.remove(&kind).unwrap_or_default();
        serde_json::from_value(records.into()).map_err(|why| {
            refusal(format!(
                "cannot read a record of type {kind} in Consul's snapshot: {why}"
            ))
        })
    }

    /// Returns the type and count of the records that were not consumed by `take`.
    pub(super) fn remaining(&self) -> impl Iterator<Item = (u8, usize)> {
        self.records
            .iter()
            .map(|(kind, records)| (*kind, records.len()))
    }
}

fn verified_state(source: impl Read) -> io::Result<Vec<u8>> {
    let mut state = Vec::new();
    let mut sums = String::new();
    let mut archive = tar::Archive::new(GzDecoder::new(source));
    for entry in archive.entries()? {
        let entry = entry?;
        match &*entry.path_bytes().into_owned() {
            b"state.bin" => entry.take(STATE_MAX_BYTES).read_to_end(&mut state)?,
            b"SHA256SUMS" => entry.take(4_096).read_to_string(&mut sums)?,
            _ => 0,
        };
    }
    // Read to the end of the stream, so that the gzip checksum is verified.
    io::copy(
        &mut archive.into_inner().take(STATE_MAX_BYTES),
        &mut io::sink(),
    )?;
    let sum = hex::encode(Sha256::digest(&state));
    if !sums
        .lines()
        .any(|line| line.starts_with(&sum) && line.ends_with("state.bin"))
    {
        return Err(io::Error::other(
            "the checksum of state.bin is missing or wrong",
        ));
    }
    Ok(state)
}

fn next_value(rest: &mut &[u8]) -> Option<Value> {
    let value = rmpv::decode::read_value_with_max_depth(rest, DEPTH_MAX).ok()?;
    Some(nested_record(&value).unwrap_or_else(|| to_json(&value, "")))
}

/// Decodes a record that is nested in a byte string, as written by Go types with a custom encoding. For a config entry,
/// the kind precedes the record.
fn nested_record(value: &rmpv::Value) -> Option<Value> {
    let mut rest = value.as_slice()?;
    let mut next = || rmpv::decode::read_value_with_max_depth(&mut rest, DEPTH_MAX).ok();
    let first = next()?;
    let Some(kind) = first.as_str() else {
        return first.is_map().then(|| to_json(&first, ""));
    };
    let request = next()?;
    let (_, entry) = request
        .as_map()?
        .iter()
        .find(|(name, _)| name.as_str() == Some("Entry"))?;
    let inner = entry
        .as_slice()
        .and_then(|mut rest| rmpv::decode::read_value_with_max_depth(&mut rest, DEPTH_MAX).ok());
    let mut entry = to_json(inner.as_ref().unwrap_or(entry), "");
    entry.as_object_mut()?.insert("Kind".into(), kind.into());
    Some(entry)
}

/// Converts a MessagePack value to JSON. `field` is the name of the field that holds the value. It is needed because
/// the encoding does not distinguish strings from bytes and timestamps.
fn to_json(value: &rmpv::Value, field: &str) -> Value {
    use rmpv::Value as Packed;
    match value {
        Packed::Nil | Packed::Ext(..) => Value::Null,
        Packed::Boolean(flag) => (*flag).into(),
        Packed::Integer(number) => number
            .as_u64()
            .map(Value::from)
            .or_else(|| number.as_i64().map(Value::from))
            .unwrap_or_default(),
        // Convert through the shortest decimal string, because widening to `f64` would add spurious digits to values
        // such as 33.33.
        Packed::F32(number) => number.to_string().parse().unwrap_or_default(),
        Packed::F64(number) => (*number).into(),
        Packed::String(_) | Packed::Binary(_) => {
            let bytes = value.as_slice().unwrap_or_default();
            match bytes {
                [1 | 2, 0, ..] if field.ends_with("Time") || field.ends_with("At") => {
                    time(bytes).into()
                }
                _ => String::from_utf8_lossy(bytes).into(),
            }
        }
        Packed::Array(items) => items.iter().map(|item| to_json(item, "")).collect(),
        Packed::Map(members) => {
            let is_key = field.is_empty()
                && members
                    .iter()
                    .any(|(name, _)| name.as_str() == Some("LockIndex"));
            let members = members.iter().map(|(name, value)| {
                let name = name.as_str().unwrap_or_default();
                match value.as_slice().filter(|_| is_key && name == "Value") {
                    Some(bytes) => (name.to_owned(), STANDARD.encode(bytes).into()),
                    None => (name.to_owned(), to_json(value, name)),
                }
            });
            Value::Object(members.collect())
        }
    }
}

/// Converts Go's binary time encoding (version, seconds, nanoseconds, zone) to RFC 3339. Returns `None` if the time is
/// unset.
fn time(bytes: &[u8]) -> Option<String> {
    let seconds =
        i64::from_be_bytes(bytes.get(1..9)?.try_into().ok()?).checked_sub(GO_EPOCH_SECONDS)?;
    let nanos = u32::from_be_bytes(bytes.get(9..13)?.try_into().ok()?);
    let millis = u64::try_from(seconds)
        .ok()?
        .checked_mul(1_000)?
        .checked_add(u64::from(nanos) / 1_000_000)?;
    Some(rfc3339(UnixMillis(millis)))
}

#[cfg(test)]
mod tests {
    use flate2::write::GzEncoder;
    use serde_json::json;

    use super::*;

    fn packed(value: &rmpv::Value) -> Vec<u8> {
        let mut bytes = Vec::new();
        rmpv::encode::write_value(&mut bytes, value).unwrap();
        bytes
    }

    fn map<const N: usize>(members: [(&str, rmpv::Value); N]) -> rmpv::Value {
        rmpv::Value::Map(members.map(|(name, value)| (name.into(), value)).to_vec())
    }

    fn archive(records: &[(u8, rmpv::Value)]) -> Vec<u8> {
        let mut state = packed(&map([("LastIndex", 9.into())]));
        for (kind, record) in records {
            state.push(*kind);
            state.extend(packed(record));
        }
        let sums = format!("{}  state.bin\n", hex::encode(Sha256::digest(&state)));
        let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), flate2::Compression::none()));
        for (name, content) in [("state.bin", &state[..]), ("SHA256SUMS", sums.as_bytes())] {
            let mut header = tar::Header::new_ustar();
            header.set_size(content.len() as u64);
            tar.append_data(&mut header, name, content).unwrap();
        }
        tar.into_inner().unwrap().finish().unwrap()
    }

    #[test]
    fn archive_reader_decodes_known_records_and_counts_unknown_types() {
        let year_2030 = [
            &[1][..],
            &(GO_EPOCH_SECONDS + 1_893_456_000).to_be_bytes(),
            &[0, 0, 0, 0, 255, 255],
        ]
        .concat();
        let source = map([
            ("Name", "web".into()),
            ("LegacyCreateTime", year_2030.into()),
        ]);
        let request = map([(
            "Entry",
            map([("Name", "db".into()), ("Sources", vec![source].into())]),
        )]);
        let entry = [
            packed(&"service-intentions".into()),
            packed(&request),
            vec![0; 9],
        ]
        .concat();
        let key = map([
            ("Key", "a".into()),
            ("LockIndex", 0.into()),
            ("Value", vec![255_u8, 0].into()),
        ]);
        let bytes = archive(&[
            (CONFIG_ENTRY, entry.into()),
            (42, vec![10_u8, 200].into()),
            (KEY, key),
            (50, map([])),
        ]);
        let mut read = ConsulArchive::read(&bytes[..]).unwrap();
        let sources =
            json!([{"Name": "web", "LegacyCreateTime": rfc3339(UnixMillis(1_893_456_000_000))}]);
        assert_eq!(
            read.take::<Value>(CONFIG_ENTRY).unwrap(),
            [json!({"Kind": "service-intentions", "Name": "db", "Sources": sources})]
        );
        assert_eq!(read.last_index, 9);
        assert_eq!(read.take::<Value>(KEY).unwrap()[0]["Value"], "/wA=");
        assert_eq!(read.remaining().collect::<Vec<_>>(), [(50, 1)]);
    }

    #[test]
    fn truncated_and_enterprise_archives_are_rejected() {
        let bytes = archive(&[(KEY, map([("Key", "a".into())]))]);
        for length in (0..1_600).step_by(50) {
            let why = ConsulArchive::read(&bytes[..length]).err().unwrap();
            assert!(why.contains("incomplete"), "{length}: {why}");
        }
        let why = ConsulArchive::read(&archive(&[(ENTERPRISE_MIN, map([]))])[..])
            .err()
            .unwrap();
        assert!(why.contains("Consul Enterprise"), "{why}");
    }
}
