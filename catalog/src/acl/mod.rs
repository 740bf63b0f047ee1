//! Access control: evaluates a request against the rules of a token's policies and identities.
//!
//! Defines resources, access levels, the [`TokenAuthorizer`], and the rules of identities, templates and built-in
//! policies. Token lookup (`CatalogState::resolve_token`), expiry checks and rule parsing happen elsewhere.
//!
//! See the Consul docs, "ACL rules".

mod authorizer;
pub(crate) mod built_in;
pub mod docker_host;
mod explain;
mod glob_pattern;
mod glob_rule;
pub mod identity;
mod merged_rules;
pub mod older_agents;
mod policy_pool;
mod rule_text;
mod rule_warnings;
#[cfg(test)]
mod tests;
mod token_rules;

use std::borrow::Cow;

use sha2::{Digest as _, Sha256};
use weft_proto::service_name::{DEFAULT_NAMESPACE, WILDCARD};
use weft_proto::v1::{self, AclRuleResource};

pub use authorizer::TokenAuthorizer;
pub use explain::{DecisionPath, MatchedRule};
pub use glob_pattern::{GLOB_BYTES_MAX, GlobPattern, InvalidGlob};
pub use policy_pool::PolicyPool;
pub use rule_warnings::rule_warnings;

/// Accessor id of the anonymous token, which is used for requests that carry no token.
pub const ANONYMOUS_ACCESSOR: &str = "00000000-0000-0000-0000-000000000002";
/// Secret of the anonymous token.
pub const ANONYMOUS_SECRET: &str = "anonymous";
/// Id of the built-in policy `global-management`, which allows everything.
pub const MANAGEMENT_POLICY: &str = "00000000-0000-0000-0000-000000000001";
/// Id of the built-in policy `builtin/global-read-only`.
pub const READ_ONLY_POLICY: &str = "00000000-0000-0000-0000-000000000002";
/// Minimum cluster version that supports glob rules.
pub const GLOB_RULES_MIN_VERSION: u32 = 7;

/// A kind of resource in ACL rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AclResource {
    /// One key of the key/value store.
    Key,
    /// All keys with a prefix.
    KeyPrefix,
    Node,
    /// A service, by its qualified name.
    Service,
    /// The sessions of a node.
    Session,
    /// The local API of an agent.
    Agent,
    Event,
    /// Cluster operations, such as Raft and autopilot.
    Operator,
    /// Gossip encryption keys.
    Keyring,
    /// Tokens, policies and roles. Snapshots need write access, because they contain all of these.
    Acl,
    Query,
    /// The intentions of a destination service. `*` matches all services in a namespace, and `*/*` matches all services
    /// in all namespaces.
    Intention,
    /// Mesh configuration.
    Mesh,
    /// Peerings with other clusters.
    Peering,
    /// Workload identities. Accepted in rules, but no operation in weft requires this permission.
    Identity,
}

/// The access level that is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AclAccess {
    Read,
    /// Permission to read multiple keys by prefix.
    List,
    Write,
}

impl AclAccess {
    /// Returns the name of the access level as used in ACL rules and messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::List => "list",
            Self::Write => "write",
        }
    }
}

impl AclResource {
    /// Returns the name of the resource as used in ACL rules and messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Key | Self::KeyPrefix => "key",
            Self::Node => "node",
            Self::Service => "service",
            Self::Session => "session",
            Self::Agent => "agent",
            Self::Event => "event",
            Self::Operator => "operator",
            Self::Keyring => "keyring",
            Self::Acl => "acl",
            Self::Query => "query",
            Self::Intention => "intention",
            Self::Mesh => "mesh",
            Self::Peering => "peering",
            Self::Identity => "identity",
        }
    }

    /// Returns the resource that a rule kind applies to, or `None` if the kind is unknown to this version.
    const fn of_rule(kind: AclRuleResource) -> Option<Self> {
        Some(match kind {
            AclRuleResource::Unspecified => return None,
            AclRuleResource::Agent => Self::Agent,
            AclRuleResource::Event => Self::Event,
            AclRuleResource::Identity => Self::Identity,
            AclRuleResource::Key | AclRuleResource::KeyGlob => Self::Key,
            AclRuleResource::Node | AclRuleResource::NodeGlob => Self::Node,
            AclRuleResource::Query => Self::Query,
            AclRuleResource::Service
            | AclRuleResource::NamespacedService
            | AclRuleResource::ServiceGlob
            | AclRuleResource::NamespacedServiceGlob => Self::Service,
            AclRuleResource::Session => Self::Session,
            AclRuleResource::Acl => Self::Acl,
            AclRuleResource::Keyring => Self::Keyring,
            AclRuleResource::Mesh => Self::Mesh,
            AclRuleResource::Operator => Self::Operator,
            AclRuleResource::Peering => Self::Peering,
        })
    }

    /// Returns `true` if names of this resource are case-insensitive. The catalog treats `Web` and `web` as the same
    /// service, so a rule must match both spellings.
    const fn ignores_case(self) -> bool {
        !matches!(self, Self::Key | Self::KeyPrefix | Self::Event)
    }

    /// Normalizes `name` for comparison with rule labels, by lowercasing it if the resource is case-insensitive.
    fn fold_name(self, name: &[u8]) -> Cow<'_, [u8]> {
        if self.ignores_case() && name.iter().any(u8::is_ascii_uppercase) {
            Cow::Owned(name.to_ascii_lowercase())
        } else {
            Cow::Borrowed(name)
        }
    }

    /// Returns `true` if resources of this kind can exist outside the `default` namespace.
    #[must_use]
    pub const fn has_namespaces(self) -> bool {
        matches!(self, Self::Service | Self::Intention)
    }

    /// Returns `true` if rules for this resource have a label, as in `service "web"`.
    const fn has_label(self) -> bool {
        !matches!(
            self,
            Self::Acl | Self::Keyring | Self::Mesh | Self::Operator | Self::Peering
        )
    }
}

/// The result of an access check, with a stable reason id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AclDecision {
    pub allowed: bool,
    /// Stable reason id for `weft explain`: `acl.disabled`, `acl.rule` or `acl.default_policy`.
    pub reason: &'static str,
    /// True if no rule matched and the default policy was applied.
    pub by_default: bool,
}

/// The permissions of a resolved token.
pub trait Authorizer: Send + Sync {
    /// Checks whether `access` to the resource `name` of kind `resource` is allowed. `name` is empty for resources
    /// without names.
    fn allows(&self, resource: AclResource, name: &[u8], access: AclAccess) -> AclDecision;

    /// Returns `true` if `access` is allowed to at least one resource of this kind, in any namespace.
    fn allows_any(&self, resource: AclResource, access: AclAccess) -> bool {
        self.allows_any_in(WILDCARD, resource, access)
    }

    /// Returns `true` if `access` is allowed to at least one resource of this kind in `namespace`. Pass `*` to search
    /// all namespaces.
    fn allows_any_in(&self, namespace: &str, resource: AclResource, access: AclAccess) -> bool;

    /// Returns `true` if `access` is allowed to every resource of this kind in the `default` namespace.
    fn allows_all(&self, resource: AclResource, access: AclAccess) -> bool {
        self.allows_all_in(DEFAULT_NAMESPACE, resource, access)
    }

    /// Returns `true` if `access` is allowed to every resource of this kind in `namespace`. Pass `*` to check all
    /// namespaces, including namespaces that are created later.
    fn allows_all_in(&self, namespace: &str, resource: AclResource, access: AclAccess) -> bool;

    /// Returns `true` if the token may read services or nodes imported from peers. The peer chooses their names, so
    /// rules for individual names do not apply.
    fn reads_imported(&self, resource: AclResource) -> bool {
        self.allows_any(AclResource::Service, AclAccess::Write)
            || self.allows_all(resource, AclAccess::Read)
    }

    /// Returns `(any, all)`: whether the token may read at least one key under the prefix, and whether it may read
    /// every such key. The result does not depend on which keys exist. With deny globs, `any` can be `true` although no
    /// key is readable.
    fn reads_keys_below(&self, _prefix: &[u8]) -> (bool, bool) {
        let key = AclResource::Key;
        let read = AclAccess::Read;
        (self.allows_any(key, read), self.allows_all(key, read))
    }

    /// Returns a hash that is equal for authorizers with identical permissions. Used in the cache key of response
    /// bodies.
    fn fingerprint(&self) -> u64;

    /// Returns the underlying token, or `None` if ACLs are disabled.
    fn token(&self) -> Option<&v1::AclResolvedToken>;
}

/// Permissions when ACLs are disabled: everything is allowed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllowAll;

impl Authorizer for AllowAll {
    fn allows(&self, _resource: AclResource, _name: &[u8], _access: AclAccess) -> AclDecision {
        AclDecision {
            allowed: true,
            reason: "acl.disabled",
            by_default: false,
        }
    }

    fn allows_any_in(&self, _namespace: &str, _resource: AclResource, _access: AclAccess) -> bool {
        true
    }

    fn allows_all_in(&self, _namespace: &str, _resource: AclResource, _access: AclAccess) -> bool {
        true
    }

    fn fingerprint(&self) -> u64 {
        0
    }

    fn token(&self) -> Option<&v1::AclResolvedToken> {
        None
    }
}

/// Default ACL settings, which apply when no rule matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AclDefaults {
    /// Whether to allow requests that match no rule (`acl.default_policy`).
    pub allow: bool,
    /// Whether listing keys requires the `list` permission (`acl.enable_key_list_policy`). If false, every token may
    /// list keys, and the result contains only the keys that the token may read.
    pub key_list_policy: bool,
}

/// Returns the resource that a glob rule applies to, or `None` for an exact or prefix rule.
#[must_use]
pub fn glob_resource(rule: &v1::AclRule) -> Option<AclResource> {
    match rule.resource() {
        AclRuleResource::KeyGlob => Some(AclResource::Key),
        AclRuleResource::NodeGlob => Some(AclResource::Node),
        AclRuleResource::ServiceGlob | AclRuleResource::NamespacedServiceGlob => {
            Some(AclResource::Service)
        }
        _ => None,
    }
}

/// Returns `true` if at least one of the rules is a glob rule.
#[must_use]
pub fn has_glob_rules(rules: &[v1::AclRule]) -> bool {
    rules.iter().any(|rule| glob_resource(rule).is_some())
}

/// Returns the SHA-256 hash of a token's secret, which the catalog uses to look up the token.
///
/// Secrets are random UUIDs, so the hash needs no salt and the lookup does not need to be constant-time.
#[must_use]
pub fn secret_hash(secret: &str) -> [u8; 32] {
    Sha256::digest(secret.as_bytes()).into()
}
