//! Deserialization helpers for records that a client modifies and writes back.
//!
//! These types preserve unknown fields in a flattened map. [`decode`](crate::decode) would drop the `null` values in
//! that map, so the types are deserialized directly and must handle `null` themselves.

use serde::{Deserialize, Deserializer};

/// Deserializes `null` as the default value. Go encodes an empty list or map as `null`.
pub fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}
