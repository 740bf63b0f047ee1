//! The messages and names that agentless sidecars and servers share (ADR 77).
//!
//! A sidecar proves that it owns its node with a random secret. The node ID is a hash of that secret, so the servers
//! store no credential for the node.

use std::ops::RangeInclusive;
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use weft_cluster::sidecar_node::SIDECAR_META;
use weft_proto::v1;

/// Path of a sidecar's lease. `PUT` acquires or renews the lease, and `DELETE` removes the sidecar's node. The path
/// exists only on the connections of sidecars.
pub const LEASE_PATH: &str = "/v1/internal/sidecar/lease";
/// Path at which a sidecar logs in. This is the only request that needs no token.
pub const LOGIN_PATH: &str = "/v1/acl/login";
/// Path at which a sidecar deletes the token of a login.
pub const LOGOUT_PATH: &str = "/v1/acl/logout";
/// Permitted durations of a lease.
pub const LEASE_RANGE: RangeInclusive<Duration> = Duration::from_secs(6)..=Duration::from_hours(1);
/// Reason id for a sidecar whose token is unknown, or may not write its service.
pub const SIDECAR_TOKEN_REASON: &str = "sidecar.token";

/// Request to acquire or renew a lease.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LeaseRequest {
    /// Qualified name of the sidecar's service.
    #[prost(string, tag = "1")]
    pub service: String,
    /// IP address at which other proxies reach the sidecar.
    #[prost(string, tag = "2")]
    pub address: String,
    /// Time without a renewal after which the lease expires.
    #[prost(uint64, tag = "3")]
    pub lease_millis: u64,
}

/// Response to a [`LeaseRequest`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct LeaseReply {
    /// True if the sidecar had no lease, so that the catalog may lack its registrations.
    #[prost(bool, tag = "1")]
    pub is_new: bool,
    #[prost(message, required, tag = "2")]
    pub policies: ClusterPolicies,
}

/// The settings that an agent reads from its configuration, and that a sidecar receives from a server. A missing field
/// denies access.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ClusterPolicies {
    #[prost(bool, tag = "1")]
    pub are_acls_disabled: bool,
    #[prost(bool, tag = "2")]
    pub acls_allow_by_default: bool,
    #[prost(bool, tag = "3")]
    pub intentions_allow_by_default: bool,
}

/// Returns the node ID of the sidecar that knows `secret`.
#[must_use]
pub fn node_id(secret: &str) -> String {
    let mut bits = [0; 16];
    bits.copy_from_slice(&Sha256::digest(secret)[..16]);
    weft_proto::ids::uuid_from_random_bits(u128::from_be_bytes(bits))
}

/// Returns the body of a sidecar's login. The metadata ties the token to the node, so that the leader deletes the token
/// after the node is gone.
#[must_use]
pub fn login_body(auth_method: &str, bearer_token: &str, node: &v1::Node) -> String {
    let owner = format!("{}/{}", node.datacenter, node.name);
    let body = serde_json::json!({
        "AuthMethod": auth_method,
        "BearerToken": bearer_token,
        "Meta": {SIDECAR_META: owner},
    });
    body.to_string()
}

/// Returns the node of the sidecar in `datacenter` that obtained `token` by logging in. A login appends its metadata to
/// the token's description.
pub(crate) fn token_owner<'a>(token: &'a v1::AclToken, datacenter: &str) -> Option<&'a str> {
    if token.auth_method.is_empty() {
        return None;
    }
    let (before, owner) = token
        .description
        .strip_suffix("\"}")?
        .rsplit_once("\":\"")?;
    before.strip_suffix(SIDECAR_META)?.strip_suffix(": {\"")?;
    owner.strip_prefix(datacenter)?.strip_prefix('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_login_tokens_of_this_datacenter_belong_to_a_sidecar() {
        for (method, description, expected) in [
            (
                "jwt",
                r#"login: {"weft-sidecar":"dc1/web-1"}"#,
                Some("web-1"),
            ),
            ("", r#"login: {"weft-sidecar":"dc1/web-1"}"#, None),
            ("jwt", r#"login: {"weft-sidecar":"dc11/web-1"}"#, None),
            ("jwt", r#"login: {"not-weft-sidecar":"dc1/web-1"}"#, None),
            ("jwt", "token created via login", None),
        ] {
            let token = v1::AclToken {
                auth_method: method.to_owned(),
                description: description.to_owned(),
                ..v1::AclToken::default()
            };
            assert_eq!(token_owner(&token, "dc1"), expected, "{description}");
        }
    }
}
