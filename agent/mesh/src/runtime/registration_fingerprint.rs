//! Fingerprints of registrations, stored by the proxy process. The next agent uses them to check whether a proxy's plan
//! still matches its registration.
//!
//! The format must remain readable by older and newer versions. A fingerprint only reveals whether two registrations
//! are equal.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use weft_proto::v1;

/// Returns a fingerprint of the registration's content, ignoring its catalog indexes.
pub(crate) fn fingerprint(service: &v1::Service) -> u64 {
    let plain = v1::Service {
        create_index: 0,
        modify_index: 0,
        ..service.clone()
    };
    // Use FNV-1a, because its result is stable across builds.
    let bytes = plain.encode_to_vec();
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Encodes fingerprints as a JSON object that maps proxy IDs to hex strings.
pub(crate) fn encode(fingerprints: impl Iterator<Item = (String, u64)>) -> Bytes {
    let fingerprints: BTreeMap<String, String> = fingerprints
        .map(|(id, mark)| (id, format!("{mark:x}")))
        .collect();
    serde_json::to_vec(&fingerprints).unwrap_or_default().into()
}

/// Decodes fingerprints, skipping invalid entries.
pub(crate) fn decode(memo: &[u8]) -> BTreeMap<String, u64> {
    let fingerprints: BTreeMap<String, String> = serde_json::from_slice(memo).unwrap_or_default();
    let fingerprints = fingerprints.into_iter();
    fingerprints
        .filter_map(|(id, mark)| Some((id, u64::from_str_radix(&mark, 16).ok()?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_ignores_indexes_and_round_trips() {
        let db = v1::Service {
            id: "db".to_owned(),
            port: 1,
            ..v1::Service::default()
        };
        let stored = v1::Service {
            create_index: 4,
            modify_index: 5,
            ..db.clone()
        };
        let moved = v1::Service {
            port: 2,
            ..db.clone()
        };
        assert_eq!(fingerprint(&db), fingerprint(&stored));
        assert_ne!(fingerprint(&db), fingerprint(&moved));
        let memo = encode([("db".to_owned(), fingerprint(&db))].into_iter());
        assert_eq!(decode(&memo), [("db".to_owned(), fingerprint(&db))].into());
        assert_eq!(decode(b"of another version"), BTreeMap::new());
    }
}
