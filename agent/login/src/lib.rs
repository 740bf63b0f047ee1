//! Auth method logins, which exchange credentials from external systems for ACL permissions.
//!
//! This crate parses the settings of the `jwt`, `oidc`, `kubernetes` and `aws-iam` auth methods, fetches provider keys,
//! verifies credentials, and applies binding rules to turn verified claims into [`LoginGrants`]. It does not create
//! tokens or read the replicated state: the caller passes in the auth method and its rules.
//!
//! See "Auth methods" in the Consul docs, RFCs 7515, 7517 and 7519, and OpenID Connect Core 1.0 and Discovery 1.0.
#![forbid(unsafe_code)]

mod aws_iam;
mod bearer_token;
mod binding;
mod claim_rules;
mod claims;
mod error;
mod kubernetes;
mod oidc;
mod provider;
mod provider_metadata;
mod settings;
mod template;
#[cfg(test)]
mod tests;
mod token_name;
mod verifier;

pub use aws_iam::{
    AWS_SERVER_ID_HEADER, IamCaller, IamPrincipal, IamPrincipalKind, SignedAwsRequest,
};
pub use binding::{LoginGrants, bind, check_binding_rule, check_binding_rule_of_method};
pub use claims::LoginClaims;
pub use error::LoginError;
pub use settings::is_aws_region;
pub use token_name::token_name;
pub use verifier::LoginVerifier;
