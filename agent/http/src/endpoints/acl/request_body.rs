//! The kinds of ACL request bodies, and the permission-restricting fields that each kind supports.
//!
//! A restricting field is rejected wherever it is not supported. For the full list, see "Fields that narrow a
//! permission" in the guide.

use serde_json::Value;
use weft_proto::json::JsonObject;
use weft_proto::json::decode::same_name;

use crate::request::body::{BodySchema, schemas};
use crate::request::error::ApiError;
use crate::request::narrowing_fields::{refuse_conflicting, refuse_field, refuse_partition};

/// Fields that restrict permissions in some part of Consul's ACL API, each with the hint to show when the field is used
/// where it has no effect. Namespace and partition fields are handled separately.
const NARROWING_FIELDS: [(&str, &str); 14] = [
    ("BindVars", "set it in a binding rule"),
    ("BoundAudiences", "set it in the Config of an auth method"),
    ("BoundIssuer", "set it in the Config of an auth method"),
    ("Datacenter", DATACENTERS),
    ("Datacenters", DATACENTERS),
    ("ExpirationTTL", LIFETIME),
    ("ExpirationTime", LIFETIME),
    ("Local", LOCALITY),
    ("MaxTokenTTL", LIFETIME),
    ("Rules", "put the rules into a policy, and link that policy"),
    ("Selector", "set it in a binding rule"),
    (
        "Syntax",
        "rewrite legacy rules with key_prefix, service_prefix and so on",
    ),
    ("TokenLocality", LOCALITY),
    ("Type", "legacy tokens do not exist; link a policy instead"),
];
const DATACENTERS: &str = "set Datacenters in a policy, service identity or templated policy, or Datacenter in a node identity";
const LIFETIME: &str =
    "set ExpirationTTL or ExpirationTime in a new token, or MaxTokenTTL in an auth method";
const LOCALITY: &str = "set Local in a new token, or TokenLocality in an auth method";

/// Maximum number of `Config` keys that are checked for conflicts. The check is quadratic, and no auth method has this
/// many settings.
const COMPARED_SETTINGS_MAX: usize = 64;

/// Fields that contain nested objects, each with the permission-restricting fields that those objects support.
const NESTED: [(&str, &[&str]); 8] = [
    ("BindVars", &[]),
    ("EnterpriseMeta", &[]),
    ("NodeIdentities", &["Datacenter"]),
    ("Policies", &[]),
    ("Roles", &[]),
    ("ServiceIdentities", &["Datacenters", "Namespace"]),
    ("TemplateVariables", &[]),
    ("TemplatedPolicies", &["Datacenters"]),
];

/// The kind of an ACL request body.
#[derive(Clone, Copy, Debug)]
pub(super) enum AclRequestBody {
    Token,
    Policy,
    Role,
    AuthMethod,
    BindingRule,
    Login,
    OidcAuthUrl,
    OidcCallback,
    Bootstrap,
    AgentToken,
    TemplateVariables,
}

impl AclRequestBody {
    pub(super) const fn schema(self) -> &'static BodySchema {
        match self {
            Self::Token => &schemas::acl::TOKEN,
            Self::Policy => &schemas::acl::POLICY,
            Self::Role => &schemas::acl::ROLE,
            Self::AuthMethod => &schemas::acl::AUTH_METHOD,
            Self::BindingRule => &schemas::acl::BINDING_RULE,
            Self::Login => &schemas::acl::LOGIN,
            Self::OidcAuthUrl => &schemas::acl::OIDC_AUTH_URL,
            Self::OidcCallback => &schemas::acl::OIDC_CALLBACK,
            Self::Bootstrap => &schemas::acl::BOOTSTRAP,
            Self::AgentToken => &schemas::acl::AGENT_TOKEN,
            Self::TemplateVariables => &schemas::acl::TEMPLATE_VARIABLES,
        }
    }

    /// Returns the prefix of Consul's error message for a body that cannot be decoded.
    pub(super) const fn decode_failed(self) -> &'static str {
        match self {
            Self::Token => "Token decoding failed",
            Self::Policy => "Policy decoding failed",
            Self::Role => "Role decoding failed",
            Self::AuthMethod => "AuthMethod decoding failed",
            Self::BindingRule => "BindingRule decoding failed",
            Self::Login | Self::OidcAuthUrl | Self::OidcCallback | Self::TemplateVariables => {
                "Failed to decode request body"
            }
            Self::Bootstrap => "Request decoding failed",
            Self::AgentToken => "Request decode failed",
        }
    }

    /// Rejects fields that appear to restrict permissions but have no effect in this kind of body.
    pub(super) fn refuse_ignored_fields(self, body: &JsonObject<'_>) -> Result<(), ApiError> {
        let applied: &[&str] = match self {
            Self::Token => &["ExpirationTTL", "ExpirationTime", "Local"],
            Self::Policy => &["Datacenters", "Rules"],
            Self::AuthMethod => &["MaxTokenTTL", "TokenLocality", "Type"],
            Self::BindingRule => &["BindVars", "Selector"],
            Self::Role
            | Self::Login
            | Self::OidcAuthUrl
            | Self::OidcCallback
            | Self::Bootstrap
            | Self::AgentToken
            | Self::TemplateVariables => &[],
        };
        self.check_object(body, applied)?;
        let (Self::AuthMethod, Ok(Some(config))) = (self, body.object("Config")) else {
            return Ok(());
        };
        // Only check for conflicting keys here. The login verifier rejects unknown settings.
        let mut settings = config.map().keys().take(COMPARED_SETTINGS_MAX);
        refuse_conflicting(body, "Config")?;
        settings.try_for_each(|name| refuse_conflicting(&config, name))
    }

    fn check_object(self, object: &JsonObject<'_>, applied: &[&str]) -> Result<(), ApiError> {
        refuse_partition(object)?;
        let of_namespaces = ["Namespace", "AuthMethodNamespace", "BindNamespace"]
            .map(|name| (name, self.namespace_advice()));
        for (name, advice) in of_namespaces.into_iter().chain(NARROWING_FIELDS) {
            if applied.contains(&name) {
                refuse_conflicting(object, name)?
            } else {
                refuse_field(object, name, advice)?
            }
        }
        self.check_namespace_rules(object)?;
        for (name, applied) in NESTED {
            refuse_conflicting(object, name)?;
            // Ignore values of the wrong type here, because decoding rejects them.
            let inner = match object.get(name) {
                Some(Value::Array(_)) => object.objects(name).unwrap_or_default(),
                _ => Vec::from_iter(object.object(name).ok().flatten()),
            };
            (inner.iter()).try_for_each(|inner| self.check_object(inner, applied))?;
        }
        Ok(())
    }

    /// Accepts `NamespaceRules` only if every rule binds to `default`, the only namespace in which tokens exist.
    fn check_namespace_rules(self, object: &JsonObject<'_>) -> Result<(), ApiError> {
        let keys = object.map().keys();
        for key in keys.filter(|key| same_name(key, "NamespaceRules")) {
            for rule in object.objects(key)? {
                refuse_field(&rule, "BindNamespace", self.namespace_advice())?;
            }
        }
        Ok(())
    }

    const fn namespace_advice(self) -> &'static str {
        match self {
            Self::Token | Self::Role | Self::Bootstrap | Self::AgentToken => {
                "tokens and roles exist only in the namespace default. For permissions in another namespace, use a service identity such as \"shop/web\", or a policy with a block namespace \"shop\" { … }"
            }
            Self::Policy => {
                "policies exist only in the namespace default. Put the rules for another namespace into a block \
                 namespace \"shop\" { … }"
            }
            Self::AuthMethod
            | Self::BindingRule
            | Self::Login
            | Self::OidcAuthUrl
            | Self::OidcCallback => {
                "auth methods, binding rules and the tokens of logins exist only in the namespace default. For permissions in another namespace, use a binding rule of the type service with a BindName such as \"${value.ns}/${value.service}\""
            }
            Self::TemplateVariables => "write the namespace in Name, as in \"shop/web\"",
        }
    }
}
