//! Response types of the HTTP API, shared by the agent's handlers and by clients.
//!
//! These types must also decode responses from older agents and from Consul, so they follow three rules:
//!
//! - Every struct has `#[serde(default)]`, because older agents omit newer fields. A field is an `Option` if its
//!   absence must be distinguished from zero.
//! - Unknown fields are ignored, and enumerations that a newer agent may extend are represented as a `String`.
//! - Responses are read with [`decode`], which treats `null` as an absent field.
//!
//! A type that a handler serializes contains every field of the response. The other types
//! contain only the fields that clients need. Where the diagnostics read such a type, a contract test in `weft-http`
//! compares it with the handler's output.
//!
//! To print a response or send it back, keep the original JSON.

pub mod acl;
pub mod agent;
pub mod catalog;
pub mod changes;
pub mod config_entries;
pub mod config_outline;
pub mod coordinates;
mod decoding;
pub mod events;
pub mod field_edit;
pub mod health;
pub mod history;
pub mod join_tokens;
pub mod keyring;
pub mod kv;
pub mod mesh;
pub mod namespaces;
pub mod observation;
pub mod operator;
pub mod overview;
pub mod prepared_queries;
pub mod round_trip;
pub mod sessions;
pub mod upgrade;

pub use decoding::{ResponseDecodeError, decode};

/// Response header that lists the optional parameters that the agent has honoured, separated by commas.
pub const APPLIED_HEADER: &str = "x-weft-applied";
