//! The interface for looking up ACL tokens, and the related error messages.

use async_trait::async_trait;
use weft_catalog::acl::{ANONYMOUS_ACCESSOR, AclAccess, AclResource};
use weft_proto::v1;

use crate::backend::ReadError;

/// Looks up ACL tokens. A server reads them from its local replica, and a client agent queries a server.
#[async_trait]
pub trait TokenDirectory: Send + Sync + 'static {
    /// Resolves a token's permissions from the SHA-256 hash of its secret. An empty hash selects the anonymous token.
    /// Returns `None` if the token does not exist.
    ///
    /// # Errors
    ///
    /// Returns an error if no server with up-to-date tokens is reachable.
    async fn resolve_token(
        &self,
        secret_hash: &[u8],
    ) -> Result<Option<v1::AclResolvedToken>, ReadError>;

    /// Returns the index of the last change to the ACL tables, or `None` on client agents. Permissions resolved at this
    /// index are up to date.
    fn acl_index(&self) -> Option<u64>;
}

/// Message that an agent logs when the servers do not recognize its token.
pub const AGENT_TOKEN_UNKNOWN: &str = "the servers do not know this agent's token. If they are new, restore their snapshot. Otherwise it was deleted, has expired, or is newer than the snapshot: restart the agent with a new join token, or set one with `weft acl set-agent-token agent`";

/// Formats a Consul-compatible "Permission denied" message with the token's accessor ID, the missing permission and the
/// resource.
///
/// `name` is empty for resources without a name.
#[must_use]
pub fn permission_denied_text(
    accessor_id: &str,
    resource: AclResource,
    name: &str,
    access: AclAccess,
) -> String {
    let is_anonymous = accessor_id == ANONYMOUS_ACCESSOR;
    let token = match accessor_id {
        "" => "provided token".to_owned(),
        _ if is_anonymous => "anonymous token".to_owned(),
        id => format!("token with AccessorID '{id}'"),
    };
    let resource = resource.as_str();
    let access = access.as_str();
    let mut text = format!("Permission denied: {token} lacks permission '{resource}:{access}'");
    if !name.is_empty() {
        text.push_str(&format!(" on \"{name}\""));
    }
    if is_anonymous {
        text.push_str(
            ". The anonymous token is used implicitly when a request does not specify a token.",
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_message_includes_token_permission_and_resource() {
        let text = |accessor, resource, name| {
            permission_denied_text(accessor, resource, name, AclAccess::Write)
        };
        assert_eq!(
            text("1b2c", AclResource::Service, "web"),
            "Permission denied: token with AccessorID '1b2c' lacks permission 'service:write' on \"web\""
        );
        assert_eq!(
            text("1b2c", AclResource::Operator, ""),
            "Permission denied: token with AccessorID '1b2c' lacks permission 'operator:write'"
        );
        let anonymous = text(ANONYMOUS_ACCESSOR, AclResource::Node, "n1");
        assert!(
            anonymous.starts_with(
                "Permission denied: anonymous token lacks permission 'node:write' on \"n1\". "
            ),
            "{anonymous}"
        );
    }
}
