//! Helpers for creating ACL tokens and for enabling ACLs on plain test clusters.

use crate::World;
pub use crate::api::tokens::{Token, create, policy, token};

/// Secret of the management token in clusters configured with [`settings`].
pub const MANAGEMENT: &str = "5ec2e700-0000-4000-8000-000000000001";

/// Returns the agent flag that enables ACLs. The management token is also used as the agent token.
pub fn settings(default_policy: &str) -> String {
    format!(
        "-hcl=acl {{ enabled = true default_policy = \"{default_policy}\" \
         tokens {{ initial_management = \"{MANAGEMENT}\" agent = \"{MANAGEMENT}\" }} }}"
    )
}

/// Returns servers, not yet started, with a default-deny ACL policy. Requests use the management token.
pub fn denying(servers: usize) -> World {
    World::plain(servers)
        .with(settings("deny"))
        .with_token(MANAGEMENT)
}
