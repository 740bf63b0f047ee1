//! Contract tests between the handlers that use [`JsonWriter`] and the response types in [`weft_api`].
//!
//! The types have defaults, so a renamed key would decode without an error. Each test therefore asserts non-default
//! values for the fields that the diagnostics read. Where the test doubles cannot produce a value, the test is next to
//! the handler and uses [`decode_written`].

mod acl;
mod agent;
mod catalog;
mod observation;

use serde::de::DeserializeOwned;
use serde_json::Value;
use weft_proto::json::JsonWriter;

use super::world::World;

/// Decodes the JSON that `write` produces.
pub(crate) fn decode_written<T: DeserializeOwned + Default>(
    write: impl FnOnce(&mut JsonWriter),
) -> T {
    let mut json = JsonWriter::default();
    write(&mut json);
    weft_api::decode(&serde_json::from_slice(&json.into_bytes()).unwrap()).unwrap()
}

/// Sends a GET request and decodes the response.
async fn get<T: DeserializeOwned + Default>(world: &World, path: &str) -> T {
    let response = world.get(path).await;
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    weft_api::decode(&response.json()).unwrap()
}

/// Sends a PUT request that must succeed.
async fn put(world: &World, path: &str, body: Value) {
    let response = world.ask(&format!("PUT {path}"), &body.to_string()).await;
    assert_eq!(response.status, 200, "{path} {body}: {}", response.text());
}
