//! Endpoints for config entries and related features: dry runs, canaries and discovery chains.

pub(crate) mod canary;
pub(crate) mod config_entry;
pub(crate) mod config_plan;
pub(crate) mod config_txn;
pub(crate) mod discovery_chain;
mod entry_history;
mod gateway_problems;
mod host_entries;
pub(crate) mod merge_central_config;
pub(crate) mod proxy_wait;
