//! Decodes responses for read-modify-write commands. See [`weft_api::round_trip`].

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::client::decode;
use crate::failure::CliFailure;

/// Like [`decode`], but keeps `null` in unknown fields and in fields of type [`Value`].
pub(crate) fn decode_with_nulls<T: DeserializeOwned + Default>(
    response: &Value,
) -> Result<T, CliFailure> {
    // Fall back to `decode`, which accepts `null` in known fields and reports the name of any invalid field.
    T::deserialize(response).or_else(|_| decode(response))
}
