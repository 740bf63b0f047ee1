//! Builds "permission denied" error messages that name the missing permission and explain how to grant it.
//!
//! The first sentence is identical to Consul's because clients match on it. Messages never contain secrets, and only
//! show rules of the caller's token.
//!
//! See Consul's responses and the Consul docs, "ACL rules".

use std::fmt::Write as _;

use http::StatusCode;
use weft_catalog::acl::{
    ANONYMOUS_ACCESSOR, AclAccess, AclResource, Authorizer, MatchedRule, identity,
};
use weft_proto::v1::{self, AclRuleAccess, AclRuleResource};

use super::permission_check::PermissionCheck;
use crate::api::HttpApi;
use crate::request::error::ApiError;

/// Sentence that Consul appends to the error message if the request has no token.
const ANONYMOUS: &str =
    "The anonymous token is used implicitly when a request does not specify a token.";
const SEND_TOKEN: &str = " Send one with -token, CONSUL_HTTP_TOKEN or the header X-Consul-Token.";

/// Builds the 403 error for a caller that lacks a permission. `uses_default` is true if the client sent no token and an
/// agent's default token was used.
pub(crate) fn denied(
    api: &HttpApi,
    authorizer: &dyn Authorizer,
    uses_default: bool,
    reason: &'static str,
    check: &PermissionCheck,
) -> ApiError {
    let empty_token = v1::AclResolvedToken::default();
    let token = authorizer.token().unwrap_or(&empty_token);
    let mut text = missing_permission(&token.accessor_id, check);
    text.push_str(". ");
    if token.accessor_id == ANONYMOUS_ACCESSOR {
        text.push_str(ANONYMOUS);
        text.push_str(SEND_TOKEN);
    } else if uses_default {
        text.push_str("No token was sent, so the agent's default token was used.");
        text.push_str(SEND_TOKEN);
    } else {
        let defaults = api.deps.access.defaults();
        let path = api.explainer.explain(authorizer, defaults, check);
        let deciding = path.and_then(|path| path.deciding);
        let datacenter = &api.deps.info.datacenter;
        text.push_str(&advice(token, datacenter, check, deciding));
    }
    ApiError::new(StatusCode::FORBIDDEN, reason, text)
}

/// Formats Consul's "Permission denied" message, which names the token and the missing permission.
fn missing_permission(accessor: &str, check: &PermissionCheck) -> String {
    let caller = match accessor {
        ANONYMOUS_ACCESSOR => "anonymous token".to_owned(),
        accessor => format!("token with AccessorID '{accessor}'"),
    };
    let resource = check.resource.as_str();
    let access = check.access.as_str();
    let mut text = format!("Permission denied: {caller} lacks permission '{resource}:{access}'");
    if has_names(check.resource) && !check.name.is_empty() {
        // Writing to a String cannot fail.
        let _ = write!(text, " on \"{}\"", String::from_utf8_lossy(&check.name));
    }
    text
}

/// Returns `true` if rules for this resource type are scoped to a name or prefix.
fn has_names(resource: AclResource) -> bool {
    !matches!(
        resource,
        AclResource::Acl
            | AclResource::Keyring
            | AclResource::Mesh
            | AclResource::Operator
            | AclResource::Peering
    )
}

/// Returns a hint for the error message: the explicit deny rule that matched or, if there is no such rule, how to grant
/// the permission.
fn advice(
    token: &v1::AclResolvedToken,
    datacenter: &str,
    check: &PermissionCheck,
    deciding: Option<MatchedRule>,
) -> String {
    let denies = |rule: &v1::AclRule| {
        rule.access() == AclRuleAccess::Deny
            || (check.resource == AclResource::Intention
                && rule.intentions() == AclRuleAccess::Deny)
    };
    if let Some(deciding) = deciding.filter(|deciding| denies(&deciding.rule)) {
        return format!("It is denied by {}: {}", deciding.source, deciding.text());
    }
    // Do not suggest updating a login token. Each login creates a new token, so the update would be lost.
    let identity = identity_flag(datacenter, check).filter(|_| token.auth_method.is_empty());
    match identity {
        Some(flag) => format!(
            "To allow it: weft acl token update -accessor-id={} {flag}",
            token.accessor_id
        ),
        None => {
            let granting = MatchedRule {
                source: String::new(),
                role: String::new(),
                rule: granting_rule(check),
            };
            format!(
                "To allow it, give the token a policy with this rule: {}",
                granting.text()
            )
        }
    }
}

/// Returns the CLI flag that adds a service or node identity granting this permission, if such an identity exists.
fn identity_flag(datacenter: &str, check: &PermissionCheck) -> Option<String> {
    let name = std::str::from_utf8(&check.name).ok();
    // Only suggest the flag for names without shell metacharacters, because users paste the command into a shell.
    let is_plain = |name: &&str| {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        let parts = if check.resource.has_namespaces() {
            2
        } else {
            1
        };
        name.splitn(parts, '/')
            .all(|part| !part.is_empty() && part.bytes().all(plain))
    };
    let name = name.filter(is_plain)?;
    match (check.resource, check.access) {
        (AclResource::Service, AclAccess::Write) => {
            Some(format!("-append-service-identity={name}"))
        }
        (AclResource::Node, AclAccess::Write) => {
            Some(format!("-append-node-identity={name}:{datacenter}"))
        }
        _ => None,
    }
}

/// Returns the narrowest rule that grants a permission.
fn granting_rule(check: &PermissionCheck) -> v1::AclRule {
    let access = match check.access {
        AclAccess::Read => AclRuleAccess::Read,
        AclAccess::List => AclRuleAccess::List,
        AclAccess::Write => AclRuleAccess::Write,
    };
    let label = if has_names(check.resource) {
        String::from_utf8_lossy(&check.name).into_owned()
    } else {
        String::new()
    };
    let is_intention = check.resource == AclResource::Intention;
    let mut rule = v1::AclRule {
        // If the check has no name, use an empty prefix, which matches all names.
        prefix: check.resource == AclResource::KeyPrefix
            || (has_names(check.resource) && label.is_empty()),
        label,
        ..v1::AclRule::default()
    };
    rule.set_resource(rule_resource(check.resource));
    if is_intention {
        rule.set_access(AclRuleAccess::Read);
        rule.set_intentions(access);
    } else {
        rule.set_access(access);
    }
    identity::in_namespace_of_label(rule)
}

fn rule_resource(resource: AclResource) -> AclRuleResource {
    match resource {
        AclResource::Key | AclResource::KeyPrefix => AclRuleResource::Key,
        AclResource::Node => AclRuleResource::Node,
        // Intention permissions are part of the destination service's rule.
        AclResource::Service | AclResource::Intention => AclRuleResource::Service,
        AclResource::Session => AclRuleResource::Session,
        AclResource::Agent => AclRuleResource::Agent,
        AclResource::Event => AclRuleResource::Event,
        AclResource::Operator => AclRuleResource::Operator,
        AclResource::Keyring => AclRuleResource::Keyring,
        AclResource::Acl => AclRuleResource::Acl,
        AclResource::Query => AclRuleResource::Query,
        AclResource::Mesh => AclRuleResource::Mesh,
        AclResource::Peering => AclRuleResource::Peering,
        AclResource::Identity => AclRuleResource::Identity,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(resource: AclResource, name: &str, access: AclAccess) -> PermissionCheck {
        PermissionCheck {
            resource,
            name: name.as_bytes().into(),
            access,
        }
    }

    fn advice_for(check: &PermissionCheck, auth_method: &str) -> String {
        let token = v1::AclResolvedToken {
            accessor_id: "a1".to_owned(),
            auth_method: auth_method.to_owned(),
            ..Default::default()
        };
        advice(&token, "dc1", check, None)
    }

    #[test]
    fn permission_denied_message_matches_consul() {
        let web = check(AclResource::Service, "web", AclAccess::Write);
        assert_eq!(
            missing_permission("a1", &web),
            "Permission denied: token with AccessorID 'a1' lacks permission 'service:write' on \"web\""
        );
        let mesh = check(AclResource::Mesh, "global", AclAccess::Write);
        assert_eq!(
            missing_permission(ANONYMOUS_ACCESSOR, &mesh),
            "Permission denied: anonymous token lacks permission 'mesh:write'"
        );
    }

    #[test]
    fn advice_suggests_identity_flag_or_falls_back_to_policy_rule() {
        let web = check(AclResource::Service, "web", AclAccess::Write);
        assert_eq!(
            advice_for(&web, ""),
            "To allow it: weft acl token update -accessor-id=a1 -append-service-identity=web"
        );
        let node = check(AclResource::Node, "n1", AclAccess::Write);
        assert!(advice_for(&node, "").ends_with("-append-node-identity=n1:dc1"));
        for (name, method) in [("web", "ci"), ("a;b", ""), ("", "")] {
            let text = advice_for(&check(AclResource::Service, name, AclAccess::Write), method);
            assert!(text.contains("a policy with this rule"), "{name}: {text}");
        }
    }

    #[test]
    fn suggested_rule_grants_only_missing_permission() {
        let rule = |resource, name, access| granting_rule(&check(resource, name, access));
        let key = rule(AclResource::Key, "app/x", AclAccess::Write);
        assert_eq!((key.label.as_str(), key.prefix), ("app/x", false));
        assert_eq!(key.access(), AclRuleAccess::Write);
        let tree = rule(AclResource::KeyPrefix, "app/", AclAccess::Write);
        assert!(tree.prefix);
        let operator = rule(AclResource::Operator, "", AclAccess::Read);
        assert!(!operator.prefix && operator.label.is_empty());
        let intention = rule(AclResource::Intention, "web", AclAccess::Write);
        assert_eq!(intention.resource(), AclRuleResource::Service);
        assert_eq!(
            (intention.access(), intention.intentions()),
            (AclRuleAccess::Read, AclRuleAccess::Write)
        );
    }
}
