//! Replaces the `prost` crate in the derived code of messages that contain a [`CompactMap`](super::CompactMap). See
//! `build.rs`.
//!
//! Overrides the three functions that the derived code calls for a map field, and re-exports everything else from
//! prost. The encoding must be byte-identical to prost's encoding of a `BTreeMap`, because the state hash is computed
//! from these bytes.

pub(crate) use prost::{DecodeError, Message, alloc, bytes};

pub(crate) mod encoding {
    pub(crate) use prost::encoding::*;

    pub(crate) mod btree_map {
        pub(crate) use crate::compact_map::protobuf::{encode, encoded_len, merge};
    }
}

use bytes::{Buf, BufMut};
use encoding::{DecodeContext, WireType};

use super::CompactMap;

/// Field numbers of the key and the value in a protobuf map entry.
const KEY: u32 = 1;
const VALUE: u32 = 2;

pub(crate) fn encode<V: Default + PartialEq, B: BufMut>(
    write_key: impl Fn(u32, &String, &mut B),
    key_length: impl Fn(u32, &String) -> usize,
    write_value: impl Fn(u32, &V, &mut B),
    value_length: impl Fn(u32, &V) -> usize,
    field: u32,
    map: &CompactMap<V>,
    to: &mut B,
) {
    for (key, value) in map {
        let key_bytes = field_bytes(KEY, key, &key_length);
        let value_bytes = field_bytes(VALUE, value, &value_length);
        encoding::encode_key(field, WireType::LengthDelimited, to);
        encoding::encode_varint((key_bytes + value_bytes) as u64, to);
        if key_bytes > 0 {
            write_key(KEY, key, to);
        }
        if value_bytes > 0 {
            write_value(VALUE, value, to);
        }
    }
}

pub(crate) fn encoded_len<V: Default + PartialEq>(
    key_length: impl Fn(u32, &String) -> usize,
    value_length: impl Fn(u32, &V) -> usize,
    field: u32,
    map: &CompactMap<V>,
) -> usize {
    let entries = map.iter().map(|(key, value)| {
        let bytes = field_bytes(KEY, key, &key_length) + field_bytes(VALUE, value, &value_length);
        encoding::key_len(field) + prost::length_delimiter_len(bytes) + bytes
    });
    entries.sum()
}

/// Returns the encoded size of a key or value, or 0 if it is the default value and therefore omitted.
fn field_bytes<T: Default + PartialEq>(
    field: u32,
    content: &T,
    length: impl Fn(u32, &T) -> usize,
) -> usize {
    if *content == T::default() {
        0
    } else {
        length(field, content)
    }
}

/// Decodes one map entry, replacing any existing entry with the same key.
pub(crate) fn merge<V: Default, B: Buf>(
    read_key: impl Fn(WireType, &mut String, &mut B, DecodeContext) -> Result<(), DecodeError>,
    read_value: impl Fn(WireType, &mut V, &mut B, DecodeContext) -> Result<(), DecodeError>,
    map: &mut CompactMap<V>,
    from: &mut B,
    context: DecodeContext,
) -> Result<(), DecodeError> {
    let mut entry = (String::new(), V::default());
    encoding::merge_loop(&mut entry, from, context, |(key, value), from, context| {
        match encoding::decode_key(from)? {
            (KEY, wire_type) => read_key(wire_type, key, from, context),
            (VALUE, wire_type) => read_value(wire_type, value, from, context),
            (unknown, wire_type) => encoding::skip_field(wire_type, unknown, from, context),
        }
    })?;
    map.extend([entry]);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::Message as _;
    use crate::v1;

    /// The map fields of [`v1::Service`] as plain `BTreeMap`s, used as the reference for prost's encoding.
    #[derive(Clone, PartialEq, prost::Message)]
    struct ServiceMaps {
        #[prost(btree_map = "string, string", tag = "6")]
        meta: BTreeMap<String, String>,
        #[prost(btree_map = "string, message", tag = "7")]
        tagged_addresses: BTreeMap<String, v1::ServiceAddress>,
    }

    /// Generates maps that cover empty keys and values, two-byte length prefixes, and tree storage.
    fn maps() -> impl Strategy<Value = ServiceMaps> {
        let address =
            ("a?", 0..2_u32).prop_map(|(address, port)| v1::ServiceAddress { address, port });
        let meta = btree_map("[a-k]{0,3}", "|v|w{130}", 0..80);
        (meta, btree_map("[a-k]?", address, 0..4)).prop_map(|(meta, tagged_addresses)| {
            ServiceMaps {
                meta,
                tagged_addresses,
            }
        })
    }

    fn service(maps: ServiceMaps) -> v1::Service {
        v1::Service {
            meta: maps.meta.into(),
            tagged_addresses: maps.tagged_addresses.into(),
            ..v1::Service::default()
        }
    }

    proptest! {
        #[test]
        fn encoding_matches_btree_map(maps in maps()) {
            let expected = maps.encode_to_vec();
            let service = service(maps);
            prop_assert_eq!(service.encoded_len(), expected.len());
            prop_assert_eq!(service.encode_to_vec(), expected);
        }

        #[test]
        fn decoding_matches_btree_map_for_unsorted_duplicate_and_truncated_input(
            parts in [maps(), maps()], missing in 0..3_usize
        ) {
            // An entry of `meta` with the key "k" and the unknown field 3.
            let mut bytes = b"\x32\x05\x0a\x01k\x18\x07".to_vec();
            bytes.extend(parts.iter().flat_map(ServiceMaps::encode_to_vec));
            let bytes = &bytes[..bytes.len() - missing];
            let expected = ServiceMaps::decode(bytes).ok().map(service);
            prop_assert!(expected.is_some() || missing > 0);
            prop_assert_eq!(v1::Service::decode(bytes).ok(), expected);
        }
    }
}
