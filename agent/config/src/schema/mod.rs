//! Every configuration key that weft knows: its type, whether it has an effect, and whether a reload applies it.
//!
//! Owns: the tables that validation, merging, reload and environment variables are based on.
//! Never: contains a default or a value.

mod agent_keys;
mod definition_keys;
mod schema_key;
mod search;

pub(crate) use agent_keys::TOP;
pub(crate) use definition_keys::{CHECK, SERVICE};
pub(crate) use schema_key::{KeyEffect, SchemaKey, ValueKind};
pub use search::has_no_effect;
pub(crate) use search::{find, lookup, most_similar, walk};
