//! Logins with auth methods: verified credentials of other systems are exchanged for ACL permissions.
//!
//! Owns: the settings of the methods `jwt`, `oidc` and `kubernetes`, the keys of their providers, the verification of
//! credentials, and the binding rules, which turn verified claims into [`LoginGrants`].
//! Never: creates a token or reads the replicated state; the caller passes the auth method and its rules.
//! Source: Consul docs, "Auth methods"; RFC 7515, 7517, 7519; OpenID Connect Core 1.0 and Discovery 1.0.
#![forbid(unsafe_code)]

mod bearer_token;
mod binding;
mod claim_rules;
mod claims;
mod error;
mod kubernetes;
mod oidc;
mod provider;
mod settings;
mod template;
#[cfg(test)]
mod tests;
mod token_name;
mod verifier;

pub use binding::{LoginGrants, bind, check_binding_rule, check_binding_rule_of_method};
pub use claims::LoginClaims;
pub use error::LoginError;
pub use token_name::token_name;
pub use verifier::LoginVerifier;
