//! Consul's JSON forms of the domain records.
//!
//! Owns: writing every record in Consul's field order and escaping ([`mod@write`], [`records`]), the case-insensitive
//! decoder of request bodies ([`decode`]), and the request bodies that become records or commands ([`input`], [`txn`]).
//! Never: knows HTTP, or decides whether a record may be stored.
//! Source: Consul docs, "HTTP API"; Go documentation, `encoding/json`.

pub mod decode;
pub mod input;
mod namespaces;
pub mod records;
pub mod txn;
pub mod write;

pub use decode::{DecodeError, JsonObject};
pub use write::JsonWriter;
