//! Consul-compatible JSON encoding of the domain records.
//!
//! [`mod@write`] and [`records`] serialize records with Consul's field order and escaping. [`decode`] is the
//! case-insensitive decoder for request bodies, and [`input`] and [`txn`] convert request bodies to records and
//! commands. This module is independent of HTTP and does not decide whether a record may be stored.
//!
//! See "HTTP API" in the Consul docs, and `encoding/json` in the Go documentation.

pub mod decode;
pub mod input;
mod namespaces;
pub mod records;
pub mod txn;
pub mod write;

pub use decode::{DecodeError, JsonObject};
pub use write::JsonWriter;
