//! Config entries, which configure the services, proxies and gateways of the mesh.
//!
//! This module defines a type for each kind. It parses, canonicalizes and validates individual entries, and `chain`
//! validates the relationships between entries. The `apply` module stores them.
//!
//! See the Consul docs, "Configuration entries".

pub mod acme;
pub mod api_gateway;
pub mod authorization;
mod body;
pub mod canary;
pub(crate) mod chain;
pub mod effect;
mod error;
pub mod filters;
pub mod form;
pub mod gateway;
pub mod gateway_certificate;
pub mod grpc_status;
pub mod header_rules;
pub mod intentions;
pub mod key_history;
mod kind;
pub mod mesh;
pub(crate) mod namespaces;
mod parsed;
mod patterns;
pub mod quantity;
pub mod resolver;
pub mod routing;
mod selectors;
pub mod service;
#[cfg(test)]
mod tests;
mod value_checks;
mod write_rules;

pub use body::{ConfigEntryBody, fields};
pub use error::ConfigEntryError;
pub use kind::{BOUND_API_GATEWAY, ConfigEntryKindError, Kind};
pub use parsed::ParsedConfigEntry;

/// Maximum number of config entries of all kinds together.
pub const CONFIG_ENTRIES_MAX: usize = 16_384;
/// Maximum size of all config entries together, in bytes of canonical JSON.
pub const CONFIG_BYTES_MAX: u64 = 256 << 20;
/// Maximum size of one entry in its canonical form: 512 KiB.
pub const CONFIG_ENTRY_BYTES_MAX: usize = 512 << 10;
/// Maximum length of an entry's name in bytes.
const NAME_BYTES_MAX: usize = 255;
