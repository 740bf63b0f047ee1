//! ACL endpoints: `/v1/acl/*`, `/v1/internal/acl/authorize`, `/v1/agent/token/*` and `/v1/agent/acl/report`.
//!
//! This module implements Consul's JSON format for tokens, policies, roles, auth methods and binding rules, and
//! generates IDs and secrets for new records. It also performs the validation that depends on the request or the clock,
//! and explains authorization decisions (`why`).
//!
//! Secrets are neither stored nor encrypted here. Permissions are evaluated by [`weft_catalog::acl`], and logins are
//! verified by [`weft_login`].
//!
//! See the Consul HTTP API docs, "ACLs".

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
mod permission;
pub(crate) mod policy;
pub(crate) mod replication;
mod request_body;
pub(crate) mod role;
pub(crate) mod templated_policy;
pub(crate) mod token;
mod token_change;
pub(crate) mod why;
