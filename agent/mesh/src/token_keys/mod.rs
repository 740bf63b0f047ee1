//! Fetches and caches the keys of `jwt-provider` entries.

pub(crate) mod key_source;
pub(crate) mod keys;
