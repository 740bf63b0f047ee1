//! Schema of all configuration keys. For each key, it records the type, whether the key has an effect, and whether it
//! is reloadable.
//!
//! Validation, merging, reloading and environment variable handling are based on these tables. Defaults are applied in
//! the `build` module.

mod agent_keys;
mod definition_keys;
mod schema_key;
mod search;

pub(crate) use agent_keys::TOP;
pub(crate) use definition_keys::{CHECK, SERVICE};
pub(crate) use schema_key::{KeyEffect, SchemaKey, ValueKind};
pub use search::has_no_effect;
pub(crate) use search::{find, lookup, most_similar, walk};
