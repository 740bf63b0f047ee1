//! Reads responses that a command modifies and writes back. See [`weft_api::round_trip`].

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::client::decode;
use crate::failure::CliFailure;

/// Like [`decode`], but keeps `null` in unknown fields and in fields of type [`Value`].
pub(crate) fn decode_with_nulls<T: DeserializeOwned + Default>(
    response: &Value,
) -> Result<T, CliFailure> {
    // The fallback accepts `null` in known fields, and otherwise names the invalid field.
    T::deserialize(response).or_else(|_| decode(response))
}
