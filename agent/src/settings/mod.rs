//! What each component is started with, taken from the agent's configuration.
//!
//! Owns: one file per component, with the conversion of [`RuntimeConfig`](weft_config::RuntimeConfig) to its settings.
//! Never: starts a component.

pub(crate) mod acl;
pub(crate) mod dns;
pub(crate) mod gossip;
pub(crate) mod http;
pub(crate) mod local;
pub(crate) mod mesh;
pub(crate) mod sealing;
pub(crate) mod server;
pub(crate) mod vault_sealing;
pub(crate) mod views;
pub(crate) mod xds;
