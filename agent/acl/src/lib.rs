//! Access control for an agent: resolves ACL tokens to permissions and manages the tokens that the agent itself uses.
//!
//! This crate caches resolved tokens, implements `acl.down_policy`, stores the tokens from `acl.tokens` and from the
//! API, and reports requests that were allowed only by the default policy. Rules are evaluated by `weft_catalog::acl`,
//! and servers are queried through `TokenDirectory`.
//!
//! See "ACL parameters" in Consul's agent configuration docs.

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
mod token_slot;

pub use access_control::{AccessControl, AccessSettings};
pub use report::DefaultAllowed;
pub use token_error::TokenError;
pub use token_slot::TokenSlot;
