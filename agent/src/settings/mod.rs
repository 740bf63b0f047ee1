//! Converts the agent's [`RuntimeConfig`](weft_config::RuntimeConfig) into the settings of each component, with one
//! submodule per component. No component is started here.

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
