//! Encodes, hashes and parses the JSON lines of the audit log.
//!
//! Each line includes the hash of the previous line, forming a hash chain. This module performs no file I/O.

use std::fmt;
use std::io::Write as _;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use weft_cluster::AuditEvent;
use weft_proto::clock::Clock;

use super::event_time::AuditEventTime;

/// Maximum length of a string field, such as a KV key. Longer strings are truncated.
const TEXT_BYTES_MAX: usize = 4_096;
/// Maximum length of a line. Allows for eight string fields at up to six bytes of JSON per input byte, plus the
/// remaining fields.
pub(crate) const LINE_BYTES_MAX: usize = 8 * 6 * TEXT_BYTES_MAX + 4_096;

/// Prefix of the `hash` field. The hash covers everything in the line before this prefix.
const HASH_FIELD: &[u8] = b",\"hash\":\"";
/// Bytes that follow the hash and terminate the JSON object.
const AFTER_HASH: &[u8] = b"\"}";
const HASH_DIGITS: usize = 64;

/// SHA-256 of a line, as hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AuditLineHash([u8; HASH_DIGITS]);

impl AuditLineHash {
    /// The all-zero hash, used as `prev_hash` in the first line of a log.
    const NONE: Self = Self([b'0'; HASH_DIGITS]);

    fn of(text: &[u8]) -> Self {
        let mut digits = [0; HASH_DIGITS];
        hex::encode_to_slice(Sha256::digest(text), &mut digits)
            .expect("a SHA-256 hash has 64 digits");
        Self(digits)
    }

    fn from_digits(digits: &[u8]) -> Option<Self> {
        digits.try_into().ok().map(Self)
    }
}

impl fmt::Display for AuditLineHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}

/// Sequence number and hash of a line, from which the next line continues the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChainPosition {
    pub(crate) sequence: u64,
    pub(crate) hash: AuditLineHash,
}

impl ChainPosition {
    /// The position before the first line of a log.
    pub(crate) const START: Self = Self {
        sequence: 0,
        hash: AuditLineHash::NONE,
    };
}

/// Encodes audit log lines, chaining each line to the previous one by its hash.
pub(crate) struct AuditLineEncoder {
    last: ChainPosition,
    time: AuditEventTime,
    /// Name of this node, if it is known.
    node: Arc<OnceLock<String>>,
}

impl AuditLineEncoder {
    pub(crate) fn new(last: ChainPosition, node: Arc<OnceLock<String>>) -> Self {
        Self {
            last,
            time: AuditEventTime::default(),
            node,
        }
    }

    /// Resynchronizes timestamps with the wall clock. Call this before encoding each batch of lines.
    pub(crate) fn update_time(&mut self, clock: &dyn Clock) {
        self.time.update(clock);
    }

    /// Appends the `opened` line that starts each file.
    pub(crate) fn opened(&mut self, lines: &mut Vec<u8>, at: Duration) {
        self.line(lines, at, "opened", |_| ());
    }

    /// Appends the `resumed` line, which marks where a restarted agent continues an existing log.
    pub(crate) fn resumed(&mut self, lines: &mut Vec<u8>, at: Duration, incomplete_bytes: u64) {
        self.line(lines, at, "resumed", |line| {
            if incomplete_bytes > 0 {
                push_number(line, "incomplete_bytes", incomplete_bytes);
            }
        });
    }

    /// Appends a `missing` line that records how many events were lost at this point.
    pub(crate) fn missing(&mut self, lines: &mut Vec<u8>, at: Duration, events: u64) {
        self.line(lines, at, "missing", |line| {
            push_number(line, "missing_events", events);
        });
    }

    pub(crate) fn event(&mut self, lines: &mut Vec<u8>, at: Duration, event: &AuditEvent) {
        self.line(lines, at, "audit", |line| {
            push_text(line, "accessor_id", &event.accessor);
            push_text(line, "auth_method", &event.auth_method);
            if let Some(source) = event.source {
                push_name(line, "remote_addr");
                push_json(line, &source);
            }
            push_text(line, "from_node", &event.node);
            push_text(line, "operation", &event.verb);
            push_text(line, "endpoint", event.route);
            push_text(line, "resource", &event.resource);
            push_name(line, "allowed");
            push_json(line, &event.allowed);
            push_number(line, "status", event.status.into());
            push_text(line, "reason", &event.reason);
            push_text(line, "policy", &event.policy);
            if event.index > 0 {
                push_number(line, "index", event.index);
            }
            let latency = u64::try_from(event.took.as_micros()).unwrap_or(u64::MAX);
            push_number(line, "latency_us", latency);
        });
    }

    fn line(
        &mut self,
        lines: &mut Vec<u8>,
        at: Duration,
        event_type: &str,
        push_fields: impl FnOnce(&mut Vec<u8>),
    ) {
        let start = lines.len();
        let sequence = self.last.sequence.saturating_add(1);
        lines.extend_from_slice(b"{\"sequence\":");
        push_json(lines, &sequence);
        lines.extend_from_slice(b",\"created_at\":\"");
        self.time.write(lines, at);
        // Writing to a `Vec` cannot fail.
        let _ = write!(lines, "\",\"event_type\":\"{event_type}\"");
        push_text(lines, "node", self.node.get().map_or("", String::as_str));
        push_fields(lines);
        lines.extend_from_slice(b",\"prev_hash\":\"");
        lines.extend_from_slice(&self.last.hash.0);
        lines.push(b'"');
        let hash = AuditLineHash::of(&lines[start..]);
        lines.extend_from_slice(HASH_FIELD);
        lines.extend_from_slice(&hash.0);
        lines.extend_from_slice(AFTER_HASH);
        lines.push(b'\n');
        self.last = ChainPosition { sequence, hash };
    }
}

fn push_name(line: &mut Vec<u8>, name: &str) {
    line.extend_from_slice(b",\"");
    line.extend_from_slice(name.as_bytes());
    line.extend_from_slice(b"\":");
}

/// Appends a string field, unless `text` is empty.
fn push_text(line: &mut Vec<u8>, name: &str, text: &str) {
    if text.is_empty() {
        return;
    }
    push_name(line, name);
    if text.len() <= TEXT_BYTES_MAX {
        push_json(line, text);
    } else {
        let end = text.floor_char_boundary(TEXT_BYTES_MAX);
        push_json(line, &format!("{}…", &text[..end]));
    }
}

fn push_number(line: &mut Vec<u8>, name: &str, number: u64) {
    push_name(line, name);
    push_json(line, &number);
}

fn push_json<T: Serialize + ?Sized>(line: &mut Vec<u8>, value: &T) {
    serde_json::to_writer(line, value).expect("texts and numbers are valid JSON");
}

/// A parsed line that matches its hash, reduced to the fields needed to verify the chain.
#[derive(Debug)]
pub(crate) struct VerifiedAuditLine<'a> {
    pub(crate) position: ChainPosition,
    /// Hash of the previous line.
    pub(crate) previous: AuditLineHash,
    pub(crate) fields: AuditLineFields<'a>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct AuditLineFields<'a> {
    sequence: u64,
    prev_hash: &'a str,
    pub(crate) created_at: &'a str,
    pub(crate) event_type: &'a str,
    #[serde(default)]
    pub(crate) missing_events: u64,
    #[serde(default)]
    pub(crate) incomplete_bytes: u64,
}

impl<'a> VerifiedAuditLine<'a> {
    /// Parses a line, which must not include the newline. Returns `None` if the line was modified or is not an audit
    /// log line.
    pub(crate) fn parse(text: &'a [u8]) -> Option<Self> {
        let end_length = HASH_FIELD.len() + HASH_DIGITS + AFTER_HASH.len();
        let (hashed, end) = text.split_at(text.len().checked_sub(end_length)?);
        let digits = end.strip_prefix(HASH_FIELD)?.strip_suffix(AFTER_HASH)?;
        let hash = AuditLineHash::from_digits(digits)?;
        if AuditLineHash::of(hashed) != hash {
            return None;
        }
        let fields: AuditLineFields<'a> = serde_json::from_slice(text).ok()?;
        Some(Self {
            position: ChainPosition {
                sequence: fields.sequence,
                hash,
            },
            previous: AuditLineHash::from_digits(fields.prev_hash.as_bytes())?,
            fields,
        })
    }

    /// Returns `true` if this is the first line of a log.
    pub(crate) fn begins_log(&self) -> bool {
        self.previous == AuditLineHash::NONE
    }

    /// Returns `true` if this is an `opened` line, which starts a file.
    pub(crate) fn begins_file(&self) -> bool {
        self.fields.event_type == "opened"
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::{AuditTestClock, sample_event};

    fn encoded(event: &AuditEvent) -> String {
        let node = Arc::new(OnceLock::from("s1".to_owned()));
        let mut encoder = AuditLineEncoder::new(ChainPosition::START, node);
        let clock = AuditTestClock::default();
        clock.set(1_795_426_313_250, 0);
        encoder.update_time(&clock);
        let mut lines = Vec::new();
        encoder.event(&mut lines, Duration::from_micros(7), event);
        String::from_utf8(lines).unwrap()
    }

    #[test]
    fn encoded_line_contains_all_event_fields() {
        let line = encoded(&sample_event("app/color"));
        let mut fields: Value = serde_json::from_str(&line).unwrap();
        let hash = fields.as_object_mut().unwrap().remove("hash").unwrap();
        assert_eq!(
            fields,
            json!({
                "sequence": 1, "created_at": "2026-11-23T09:31:53.250007Z", "event_type": "audit", "node": "s1",
                "accessor_id": "7d1c", "auth_method": "jwt", "remote_addr": "10.0.0.7", "from_node": "web-7",
                "operation": "PUT", "endpoint": "/v1/kv/", "resource": "app/color", "allowed": true, "status": 200,
                "policy": "policy \"app\"", "index": 41, "latency_us": 812, "prev_hash": "0".repeat(64),
            })
        );
        // Compute the hash as specified in the crate documentation.
        let hashed = line.split(",\"hash\"").next().unwrap();
        assert_eq!(hash, hex::encode(Sha256::digest(hashed)));
    }

    #[test]
    fn special_characters_in_names_are_escaped() {
        for name in ["a\nb", "\"},{\"", "\u{0}\u{1b}[31m", "\u{2028}é\\"] {
            let line = encoded(&sample_event(name));
            assert_eq!(line.matches('\n').count(), 1, "{line}");
            let fields: Value = serde_json::from_str(&line).unwrap();
            assert_eq!(fields["resource"], name);
        }
    }

    #[test]
    fn long_names_are_truncated() {
        // Use control characters, because they have the longest JSON escape sequences.
        let event = AuditEvent {
            accessor: "\u{1}".repeat(1 << 20),
            ..sample_event(&"é\u{1}".repeat(1 << 20))
        };
        let line = encoded(&event);
        assert!(line.len() < LINE_BYTES_MAX);
        let fields: Value = serde_json::from_str(&line).unwrap();
        let resource = fields["resource"].as_str().unwrap();
        assert!(resource.ends_with("\u{1}…"), "{resource:?}");
        assert!(VerifiedAuditLine::parse(line.trim_end().as_bytes()).is_some());
    }
}
