//! Access control: decides what a token may do, by the rules of its policies and identities.
//!
//! Owns: resources, access levels, and decisions ([`TokenAuthorizer`]); the rules of identities, templates and built-in
//! policies.
//! Never: looks up a token, which `CatalogState::resolve_token` does; parses the text of rules; checks whether a token
//! has expired.
//! Source: Consul docs, "ACL rules".

mod authorizer;
pub(crate) mod built_in;
mod explain;
pub mod identity;
mod merged_rules;
mod policy_pool;
mod rule_text;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use sha2::{Digest as _, Sha256};
use weft_proto::service_name::{DEFAULT_NAMESPACE, WILDCARD};
use weft_proto::v1::{self, AclRuleResource};

pub use authorizer::TokenAuthorizer;
pub use explain::{DecisionPath, MatchedRule};
pub use policy_pool::PolicyPool;

/// Accessor id of the anonymous token, which requests without a token use.
pub const ANONYMOUS_ACCESSOR: &str = "00000000-0000-0000-0000-000000000002";
/// Secret of the anonymous token.
pub const ANONYMOUS_SECRET: &str = "anonymous";
/// Id of the built-in policy `global-management`, which allows everything.
pub const MANAGEMENT_POLICY: &str = "00000000-0000-0000-0000-000000000001";
/// Id of the built-in policy `builtin/global-read-only`.
pub const READ_ONLY_POLICY: &str = "00000000-0000-0000-0000-000000000002";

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
    /// The cluster's operation: Raft, autopilot and similar.
    Operator,
    /// Gossip encryption keys.
    Keyring,
    /// Tokens, policies and roles. Snapshots need write access, because they contain all of these.
    Acl,
    Query,
    /// The intentions of a destination service. `*` stands for all services of a namespace, and `*/*` for those of all.
    Intention,
    /// Mesh configuration.
    Mesh,
    /// Peerings with other clusters.
    Peering,
    /// Workload identities. Rules may name them, but nothing in weft needs them.
    Identity,
}

/// The access level that is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AclAccess {
    Read,
    /// Reads several keys at once, by prefix.
    List,
    Write,
}

impl AclAccess {
    /// As written in ACL rules and messages.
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
    /// As written in ACL rules and messages.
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

    /// The resource that a kind of rule is about. `None`: a kind that this version does not know.
    const fn of_rule(kind: AclRuleResource) -> Option<Self> {
        Some(match kind {
            AclRuleResource::Unspecified => return None,
            AclRuleResource::Agent => Self::Agent,
            AclRuleResource::Event => Self::Event,
            AclRuleResource::Identity => Self::Identity,
            AclRuleResource::Key => Self::Key,
            AclRuleResource::Node => Self::Node,
            AclRuleResource::Query => Self::Query,
            AclRuleResource::Service | AclRuleResource::NamespacedService => Self::Service,
            AclRuleResource::Session => Self::Session,
            AclRuleResource::Acl => Self::Acl,
            AclRuleResource::Keyring => Self::Keyring,
            AclRuleResource::Mesh => Self::Mesh,
            AclRuleResource::Operator => Self::Operator,
            AclRuleResource::Peering => Self::Peering,
        })
    }

    /// Whether names are compared without regard to case. `Web` and `web` are one service in the catalog, so a rule
    /// about one must apply to the other.
    const fn ignores_case(self) -> bool {
        !matches!(self, Self::Key | Self::KeyPrefix | Self::Event)
    }

    /// The name as it is compared with the labels of rules.
    fn fold_name(self, name: &[u8]) -> Cow<'_, [u8]> {
        if self.ignores_case() && name.iter().any(u8::is_ascii_uppercase) {
            Cow::Owned(name.to_ascii_lowercase())
        } else {
            Cow::Borrowed(name)
        }
    }

    /// Whether resources of this kind can be in another namespace than `default`.
    #[must_use]
    pub const fn has_namespaces(self) -> bool {
        matches!(self, Self::Service | Self::Intention)
    }

    /// Whether rules about this resource name what they apply to.
    const fn has_label(self) -> bool {
        !matches!(
            self,
            Self::Acl | Self::Keyring | Self::Mesh | Self::Operator | Self::Peering
        )
    }
}

/// Whether access is allowed, with a stable reason id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AclDecision {
    pub allowed: bool,
    /// Stable reason id for `weft explain`: `acl.disabled`, `acl.rule` or `acl.default_policy`.
    pub reason: &'static str,
    /// No rule applies, so the default policy decided.
    pub by_default: bool,
}

/// The permissions of a resolved token.
pub trait Authorizer: Send + Sync {
    /// Whether `access` to `name` of kind `resource` is allowed. `name` is empty for resources without names.
    fn allows(&self, resource: AclResource, name: &[u8], access: AclAccess) -> AclDecision;

    /// Whether `access` to at least one resource of this kind is allowed, in any namespace.
    fn allows_any(&self, resource: AclResource, access: AclAccess) -> bool {
        self.allows_any_in(WILDCARD, resource, access)
    }

    /// Whether `access` to at least one resource of this kind in `namespace` is allowed; `*`: in any.
    fn allows_any_in(&self, namespace: &str, resource: AclResource, access: AclAccess) -> bool;

    /// Whether `access` to every resource of this kind in `default` is allowed.
    fn allows_all(&self, resource: AclResource, access: AclAccess) -> bool {
        self.allows_all_in(DEFAULT_NAMESPACE, resource, access)
    }

    /// Whether `access` to every resource of this kind in `namespace` is allowed; `*`: in all, also in future ones.
    fn allows_all_in(&self, namespace: &str, resource: AclResource, access: AclAccess) -> bool;

    /// Whether services or nodes that are imported from peers may be read. Their names are the peer's, so no rule names them.
    fn reads_imported(&self, resource: AclResource) -> bool {
        self.allows_any(AclResource::Service, AclAccess::Write)
            || self.allows_all(resource, AclAccess::Read)
    }

    /// Whether some, and whether all, of the keys with this prefix may be read, whichever exist.
    fn reads_keys_below(&self, _prefix: &[u8]) -> (bool, bool) {
        let key = AclResource::Key;
        let read = AclAccess::Read;
        (self.allows_any(key, read), self.allows_all(key, read))
    }

    /// Equal for authorizers with identical permissions; part of the cache key of response bodies.
    fn fingerprint(&self) -> u64;

    /// The token behind it; `None` if ACLs are disabled.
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

/// The settings that decide where no rule does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AclDefaults {
    /// Allow what no rule is about (`acl.default_policy`).
    pub allow: bool,
    /// Listing keys needs the right `list` (`acl.enable_key_list_policy`). Otherwise every token may list, and
    /// sees only the keys that it may read.
    pub key_list_policy: bool,
}

/// SHA-256 of a token's secret, by which the state knows the token.
///
/// Secrets are random UUIDs, so the hash needs no salt, and looking it up in varying time reveals nothing useful.
#[must_use]
pub fn secret_hash(secret: &str) -> [u8; 32] {
    Sha256::digest(secret.as_bytes()).into()
}
