//! Access control of an agent: resolves tokens to permissions, and keeps the agent's own tokens.
//!
//! Owns: the cache of resolved tokens, `acl.down_policy`, the tokens of `acl.tokens` and those set by the API, and the
//! report of requests that only the default policy allowed.
//! Never: evaluates a rule (`weft_catalog::acl` does that), or knows how to reach a server (`TokenDirectory` does).
//! Source: Consul docs, "ACL parameters" of the agent configuration.

mod access_control;
mod agent_tokens;
mod cache;
mod metrics;
mod report;
mod resolver;
mod saved_tokens;
mod stored_tokens;
#[cfg(test)]
mod tests;
mod token_error;

pub use access_control::{AccessControl, AccessSettings};
pub use agent_tokens::TokenSlot;
pub use report::DefaultAllowed;
pub use token_error::TokenError;
