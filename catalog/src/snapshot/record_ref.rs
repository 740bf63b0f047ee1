//! Snapshot records that borrow rows from the state, so that writing a snapshot does not clone every row.
//!
//! These records can only be encoded. They produce the same bytes as [`RecordMessage`](crate::record::RecordMessage).

use prost::encoding::{WireType, encode_key, encode_varint, message, string};
use weft_proto::v1;

use crate::record::SnapshotRecord;

/// Field numbers of [`SnapshotRecord`].
const NODE: u32 = 2;
const CHECK: u32 = 3;
const SERVICE: u32 = 4;
const KV: u32 = 6;
/// Field numbers of [`v1::NodeService`].
const NODE_OF_SERVICE: u32 = 1;
const SERVICE_OF_NODE: u32 = 2;

/// A [`SnapshotRecord`] that borrows rows from the large tables and owns all other rows.
pub(super) enum RecordRef<'a> {
    Node(&'a v1::Node),
    Check(&'a v1::Check),
    /// The case-folded node name and the service instance.
    Service(&'a str, &'a v1::Service),
    Kv(&'a v1::KvEntry),
    Owned(Box<SnapshotRecord>),
}

impl RecordRef<'_> {
    pub(super) fn owned(record: SnapshotRecord) -> Self {
        Self::Owned(Box::new(record))
    }

    pub(super) fn into_record(self) -> SnapshotRecord {
        match self {
            Self::Node(row) => SnapshotRecord::Node(row.clone()),
            Self::Check(row) => SnapshotRecord::Check(row.clone()),
            Self::Service(node, row) => SnapshotRecord::Service(v1::NodeService {
                node: node.to_owned(),
                service: Some(row.clone()),
            }),
            Self::Kv(row) => SnapshotRecord::Kv(row.clone()),
            Self::Owned(record) => *record,
        }
    }

    /// Appends the record as a [`RecordMessage`](crate::record::RecordMessage), without its length.
    pub(super) fn encode(self, to: &mut Vec<u8>) {
        match self {
            Self::Node(row) => message::encode(NODE, row, to),
            Self::Check(row) => message::encode(CHECK, row, to),
            Self::Service(node, row) => encode_service(node, row, to),
            Self::Kv(row) => message::encode(KV, row, to),
            Self::Owned(record) => record.encode(to),
        }
    }
}

fn encode_service(node: &str, service: &v1::Service, to: &mut Vec<u8>) {
    // Protobuf omits an empty string.
    let node = (!node.is_empty()).then(|| node.to_owned());
    let node = node.as_slice();
    let length = string::encoded_len_repeated(NODE_OF_SERVICE, node)
        + message::encoded_len(SERVICE_OF_NODE, service);
    encode_key(SERVICE, WireType::LengthDelimited, to);
    encode_varint(length as u64, to);
    string::encode_repeated(NODE_OF_SERVICE, node, to);
    message::encode(SERVICE_OF_NODE, service, to);
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::record::RecordMessage;

    #[test]
    fn borrowed_and_owned_records_encode_identically() {
        // Cover empty messages, and both one-byte and two-byte length prefixes.
        for name in [String::new(), "web".to_owned(), "w".repeat(200)] {
            let node = v1::Node {
                name: name.clone(),
                ..v1::Node::default()
            };
            let check = v1::Check {
                id: name.clone(),
                ..v1::Check::default()
            };
            let service = v1::Service {
                id: name.clone(),
                ..v1::Service::default()
            };
            let entry = v1::KvEntry {
                key: name.clone().into(),
                ..v1::KvEntry::default()
            };
            let records = || {
                [
                    RecordRef::Node(&node),
                    RecordRef::Check(&check),
                    RecordRef::Service(&name, &service),
                    RecordRef::Kv(&entry),
                    RecordRef::owned(SnapshotRecord::Node(node.clone())),
                ]
            };
            for (borrowed, copied) in records().into_iter().zip(records()) {
                let mut bytes = Vec::new();
                borrowed.encode(&mut bytes);
                let record = Some(copied.into_record());
                assert_eq!(bytes, RecordMessage { record }.encode_to_vec());
            }
        }
    }
}
