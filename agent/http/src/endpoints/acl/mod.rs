//! `/v1/acl/*`, `/v1/internal/acl/authorize`, `/v1/agent/token/*` and `/v1/agent/acl/report`.
//!
//! Owns: Consul's JSON of tokens, policies, roles, auth methods and binding rules; the ids and secrets of new ones; the
//! checks that need the request or the clock; and the explanation of a decision (`why`).
//! Never: keeps or encrypts a secret; decides whether a token allows something, which
//! [`weft_catalog::acl`] does; verifies a login, which [`weft_login`] does.
//! Source: Consul HTTP API, "ACLs".

pub(crate) mod agent_token;
pub(crate) mod auth_method;
pub(crate) mod authorize;
pub(crate) mod binding_rule;
pub(crate) mod bootstrap;
mod endpoint;
mod expanded_token;
mod expiry;
mod grants;
mod json;
pub(crate) mod login;
mod masked_config;
pub(crate) mod names;
pub(crate) mod policy;
pub(crate) mod replication;
mod request_body;
mod right;
pub(crate) mod role;
pub(crate) mod templated_policy;
pub(crate) mod token;
mod token_change;
pub(crate) mod why;
