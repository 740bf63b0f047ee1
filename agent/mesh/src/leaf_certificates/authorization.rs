//! Authorizes leaf certificate requests on servers, where the CA is called directly instead of through the HTTP API.
//!
//! Requires the same permission as `/v1/agent/connect/ca/leaf`.

use weft_acl::{AccessControl, TokenError};
use weft_catalog::acl::{AclAccess, AclResource};

use super::leaf::LeafError;

/// Checks that a token has write access to `service`. `token` is the secret of an ACL token, or empty for anonymous
/// access.
pub(super) async fn check_service_write(
    access: &AccessControl,
    service: &str,
    token: &str,
) -> Result<(), LeafError> {
    let denied = |text: String| LeafError::Refused {
        status: 403,
        reason: "acl.denied".to_owned(),
        text,
    };
    let authorizer = access.authorizer(token).await.map_err(|why| match why {
        TokenError::Unavailable(why) => LeafError::Unreachable(why),
        unknown => denied(unknown.to_string()),
    })?;
    let resource = AclResource::Service;
    let name = service.as_bytes();
    let decision = authorizer.allows(resource, name, AclAccess::Write);
    if !decision.allowed {
        let accessor = authorizer.token().map_or("", |token| &*token.accessor_id);
        return Err(denied(format!(
            "Permission denied: token with AccessorID '{accessor}' lacks permission 'service:write' on \"{service}\""
        )));
    }
    if decision.by_default {
        access.note_default(&*authorizer, resource, name, AclAccess::Write, None);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use weft_acl::AccessSettings;
    use weft_catalog::acl::{AclDefaults, identity, secret_hash};
    use weft_cluster::{ReadError, TokenDirectory};
    use weft_config::runtime::{AclDownPolicy, AclTokensConfig};
    use weft_proto::clock::SystemClock;
    use weft_proto::v1;

    use super::*;

    /// A token directory that contains only the token `of-web`, with the service identity `web`.
    struct OneToken;

    #[async_trait::async_trait]
    impl TokenDirectory for OneToken {
        async fn resolve_token(
            &self,
            hash: &[u8],
        ) -> Result<Option<v1::AclResolvedToken>, ReadError> {
            let source = v1::AclRuleSource {
                rules: identity::service_rules("web"),
                ..v1::AclRuleSource::default()
            };
            let token = v1::AclResolvedToken {
                accessor_id: "a1".to_owned(),
                sources: vec![source],
                ..v1::AclResolvedToken::default()
            };
            Ok((secret_hash("of-web")[..] == *hash).then_some(token))
        }

        fn acl_index(&self) -> Option<u64> {
            Some(1)
        }
    }

    #[tokio::test]
    async fn leaf_certificate_requires_service_write_permission() {
        let settings = AccessSettings {
            enabled: true,
            defaults: AclDefaults {
                allow: false,
                key_list_policy: false,
            },
            down_policy: AclDownPolicy::ExtendCache,
            ttl: Duration::from_secs(30),
            tokens: AclTokensConfig::default(),
            tokens_file: None,
            datacenter: "dc1".to_owned(),
            node_name: "s1".to_owned(),
        };
        let clock = Arc::new(SystemClock::new());
        let access = AccessControl::open(settings, Arc::new(OneToken), clock);
        let check = async |service: &str, token: &str| {
            let checked = check_service_write(&access, service, token).await;
            checked.map_err(|why| (why.is_denied(), why.to_string()))
        };
        assert_eq!(check("web", "of-web").await, Ok(()));
        let text = "Permission denied: token with AccessorID 'a1' lacks permission 'service:write' on \"db\"";
        assert_eq!(check("db", "of-web").await, Err((true, text.to_owned())));
        assert!(
            check("web", "unknown")
                .await
                .is_err_and(|(denied, _)| denied)
        );
        let open = AccessControl::disabled();
        assert_eq!(check_service_write(&open, "db", "").await, Ok(()));
    }
}
