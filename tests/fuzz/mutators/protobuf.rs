//! Structure-aware mutations of a sequence of length-prefixed protobuf messages. No schema is needed: any field that
//! parses as a message is treated as a nested message.

use fastrand::Rng;
use prost::encoding::{decode_varint, encode_varint};

use super::{json, mutated_bytes};

/// Highest field number that a mutation may add.
const FIELD_NUMBER_MAX: u64 = 32;
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;
const EDGE_NUMBERS: [u64; 4] = [i32::MAX as u64, u32::MAX as u64, i64::MAX as u64, u64::MAX];

#[derive(Clone)]
struct WireField {
    number: u64,
    wire_type: u64,
    /// Encoded value of the field, without any length prefix.
    value: Vec<u8>,
}

/// Removes, duplicates, moves or mutates one message.
pub fn mutate(bytes: &[u8], rng: &mut Rng) -> Option<Vec<u8>> {
    let mut messages = split(bytes)?;
    let at = rng.choice(0..messages.len())?;
    let to = rng.usize(..messages.len());
    match rng.u8(..12) {
        0 => drop(messages.remove(at)),
        1 => messages.swap(at, to),
        // Append a mutated copy, which is likely to refer to objects that the original message created.
        2 | 3 => messages.push(changed(&messages[at], rng)?),
        _ => messages[at] = changed(&messages[at], rng)?,
    }
    Some(join(&messages))
}

/// Inserts up to four messages of `other` into `one`.
pub fn cross(one: &[u8], other: &[u8], rng: &mut Rng) -> Option<Vec<u8>> {
    let mut messages = split(one)?;
    let other = split(other)?;
    let from = rng.choice(0..other.len())?;
    let added = other.into_iter().skip(from).take(rng.usize(1..=4));
    let at = rng.usize(..=messages.len());
    messages.splice(at..at, added);
    Some(join(&messages))
}

/// Adds, removes, duplicates or mutates one field of a message. Returns `None` if the bytes are not a valid message.
fn changed(message: &[u8], rng: &mut Rng) -> Option<Vec<u8>> {
    let mut fields = fields_of(message)?;
    match (rng.choice(0..fields.len()), rng.u8(..16)) {
        (None, _) | (_, 0 | 1) => fields.push(WireField {
            number: rng.u64(1..=FIELD_NUMBER_MAX),
            wire_type: if rng.bool() { VARINT } else { LENGTH_DELIMITED },
            value: Vec::new(),
        }),
        (Some(at), 2) => drop(fields.remove(at)),
        (Some(at), 3) => fields.push(fields[at].clone()),
        (Some(at), _) => fields[at].value = changed_value(&fields[at], rng),
    }
    let mut bytes = Vec::new();
    for field in fields {
        encode_varint(field.number << 3 | field.wire_type, &mut bytes);
        match field.wire_type {
            LENGTH_DELIMITED => put_delimited(&field.value, &mut bytes),
            VARINT if field.value.is_empty() => encode_varint(some_number(rng), &mut bytes),
            _ => bytes.extend(field.value),
        }
    }
    Some(bytes)
}

fn changed_value(field: &WireField, rng: &mut Rng) -> Vec<u8> {
    let value = &field.value;
    let structured = match field.wire_type {
        VARINT => {
            let mut bytes = Vec::new();
            encode_varint(some_number(rng), &mut bytes);
            return bytes;
        }
        LENGTH_DELIMITED if value.starts_with(b"{") => json::mutate(value, rng),
        // Occasionally mutate the raw bytes instead, because a short string can also parse as a message.
        LENGTH_DELIMITED if rng.u8(..8) > 0 => changed(value, rng),
        LENGTH_DELIMITED => None,
        _ => return value.iter().map(|_| rng.u8(..)).collect(),
    };
    structured.unwrap_or_else(|| mutated_bytes(value))
}

/// Returns a random number that is usually small, because enum values and the indexes of earlier commands are small.
fn some_number(rng: &mut Rng) -> u64 {
    match rng.u8(..8) {
        0 => EDGE_NUMBERS[rng.usize(..EDGE_NUMBERS.len())],
        1 => rng.u64(..) >> rng.u32(..64),
        _ => rng.u64(..16),
    }
}

fn fields_of(mut rest: &[u8]) -> Option<Vec<WireField>> {
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let key = decode_varint(&mut rest).ok()?;
        let number = key >> 3;
        let wire_type = key & 7;
        let length = match wire_type {
            VARINT => 1 + rest.iter().position(|byte| *byte < 0x80)?,
            FIXED_64 => 8,
            FIXED_32 => 4,
            LENGTH_DELIMITED => prost::decode_length_delimiter(&mut rest).ok()?,
            _ => return None,
        };
        let value = rest.split_off(..length)?.to_vec();
        fields.push(WireField {
            number,
            wire_type,
            value,
        });
    }
    Some(fields)
}

fn split(mut rest: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut messages = Vec::new();
    while !rest.is_empty() {
        let length = prost::decode_length_delimiter(&mut rest).ok()?;
        messages.push(rest.split_off(..length)?.to_vec());
    }
    Some(messages)
}

fn join(messages: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for message in messages {
        put_delimited(message, &mut bytes);
    }
    bytes
}

fn put_delimited(value: &[u8], bytes: &mut Vec<u8>) {
    encode_varint(value.len() as u64, bytes);
    bytes.extend_from_slice(value);
}
