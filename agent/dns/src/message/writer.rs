//! Encodes DNS messages in wire format with full name compression (RFC 1035 §4.1.4).
//!
//! The `hickory_proto` encoder stops compressing after 120 names and remembers only 64 positions. With that encoder,
//! responses with hundreds of instances would be about 25% larger, and fewer instances would fit.

use std::collections::HashMap;

use foldhash::fast::RandomState;
use hickory_proto::op::{Header, HeaderCounts, Message};
use hickory_proto::rr::{Name, RData, Record};
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder, NameEncoding};

/// Exclusive upper bound for the 14-bit offset in a compression pointer.
const POINTER_OFFSETS: usize = 0x4000;
const POINTER: u16 = 0xc000;
/// Initial capacity of the name table. Holds the names and suffixes of a small response without rehashing.
const NAMES_EXPECTED: usize = 14;

/// Encodes a message, compressing names if `compress` is true. Returns `None` if the message is longer than `max_bytes`
/// or cannot be encoded.
pub(super) fn write(message: &Message, compress: bool, max_bytes: usize) -> Option<Vec<u8>> {
    let mut writer = MessageWriter {
        bytes: Vec::with_capacity(512),
        names: HashMap::with_capacity_and_hasher(NAMES_EXPECTED, RandomState::default()),
        compress,
    };
    writer.head(message)?;
    let records = message.answers.iter().chain(&message.authorities);
    for record in records.chain(&message.additionals) {
        writer.record(record)?;
        if writer.bytes.len() > max_bytes {
            return None;
        }
    }
    if let Some(mut edns) = message.edns.clone() {
        edns.set_rcode_high(message.metadata.response_code.high());
        writer.encoded(&edns)?;
    }
    (writer.bytes.len() <= max_bytes).then_some(writer.bytes)
}

struct MessageWriter {
    bytes: Vec<u8>,
    /// Offsets of all names and name suffixes already written, keyed by their uncompressed wire form.
    names: HashMap<Vec<u8>, u16, RandomState>,
    compress: bool,
}

impl MessageWriter {
    fn head(&mut self, message: &Message) -> Option<()> {
        let count = |records: usize| u16::try_from(records).ok();
        let counts = HeaderCounts {
            queries: count(message.queries.len())?,
            answers: count(message.answers.len())?,
            authorities: count(message.authorities.len())?,
            additionals: count(message.additionals.len() + usize::from(message.edns.is_some()))?,
        };
        let metadata = message.metadata;
        self.encoded(&Header { metadata, counts })?;
        for query in &message.queries {
            self.name(query.name(), true);
            self.number(query.query_type().into());
            self.number(query.query_class().into());
        }
        Some(())
    }

    fn record(&mut self, record: &Record) -> Option<()> {
        self.name(&record.name, true);
        self.number(record.record_type().into());
        self.number(record.dns_class.into());
        self.bytes.extend(record.ttl.to_be_bytes());
        let length_at = self.bytes.len();
        self.number(0);
        self.data(&record.data)?;
        let length = u16::try_from(self.bytes.len() - length_at - 2).ok()?;
        self.bytes[length_at..length_at + 2].copy_from_slice(&length.to_be_bytes());
        Some(())
    }

    /// Writes the data of a record. Names are compressed only for the record types of RFC 1035, as RFC 3597 §4
    /// requires.
    fn data(&mut self, data: &RData) -> Option<()> {
        match data {
            RData::A(ip) => self.bytes.extend(ip.0.octets()),
            RData::AAAA(ip) => self.bytes.extend(ip.0.octets()),
            RData::CNAME(name) => self.name(&name.0, true),
            RData::NS(name) => self.name(&name.0, true),
            RData::PTR(name) => self.name(&name.0, true),
            RData::SOA(soa) => {
                self.name(&soa.mname, true);
                self.name(&soa.rname, true);
                self.bytes.extend(soa.serial.to_be_bytes());
                for time in [soa.refresh, soa.retry, soa.expire] {
                    self.bytes.extend(time.to_be_bytes());
                }
                self.bytes.extend(soa.minimum.to_be_bytes());
            }
            RData::SRV(srv) => {
                self.number(srv.priority);
                self.number(srv.weight);
                self.number(srv.port);
                self.name(&srv.target, false);
            }
            other => self.encoded(other)?,
        }
        Some(())
    }

    fn number(&mut self, number: u16) {
        self.bytes.extend(number.to_be_bytes());
    }

    /// Appends `part` using the `hickory_proto` encoder, without name compression.
    fn encoded(&mut self, part: &impl BinEncodable) -> Option<()> {
        let mut bytes = Vec::new();
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_name_encoding(NameEncoding::Uncompressed);
        part.emit(&mut encoder).ok()?;
        self.bytes.extend(bytes);
        Some(())
    }

    /// Writes a name and records the offsets of its suffixes. The name is compressed only if `may_point` is true.
    fn name(&mut self, name: &Name, may_point: bool) {
        let mut at = self.bytes.len();
        for label in name.iter() {
            // The cast cannot truncate, because `hickory_proto` limits labels to 63 bytes.
            self.bytes.push(label.len() as u8);
            self.bytes.extend(label);
        }
        self.bytes.push(0);
        while self.compress && self.bytes[at] != 0 {
            let rest = &self.bytes[at..];
            if let Some(offset) = self.names.get(rest) {
                if may_point {
                    let pointer = POINTER | offset;
                    self.bytes.truncate(at);
                    self.number(pointer);
                }
                return;
            }
            if let Some(offset) = u16::try_from(at).ok().filter(|_| at < POINTER_OFFSETS) {
                self.names.insert(rest.to_vec(), offset);
            }
            at += 1 + usize::from(self.bytes[at]);
        }
    }
}
