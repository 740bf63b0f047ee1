//! Evaluates token permissions against this server's current state.
//!
//! Compiled authorizers are cached until the ACL tables change. Secrets are never stored. This module also detects
//! access that only the default policy allows.
//!
//! Lookups never block. If a token is newer than the local state, [`crate::access`] catches up and retries.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use weft_catalog::CatalogState;
use weft_catalog::acl::PolicyPool;
use weft_catalog::acl::{
    ANONYMOUS_ACCESSOR, AclAccess, AclDefaults, AclResource, Authorizer, TokenAuthorizer,
    secret_hash,
};
use weft_cluster::permission_denied_text;
use weft_proto::clock::Clock;
use weft_proto::service_name::DEFAULT_NAMESPACE;
use weft_proto::v1;

use crate::state_machine::published::PublishedState;

/// Maximum number of cached authorizers. The whole cache is cleared when it is full.
const AUTHORIZERS_MAX: usize = 16_384;
/// Consul's error message for an unknown token secret.
pub(crate) const UNKNOWN_TOKEN: &str = "ACL not found";

/// The permissions of a token.
#[derive(Clone)]
pub(crate) enum TokenPermissions {
    /// ACLs are disabled: everything is allowed.
    Unrestricted,
    /// No token has this secret, or it has expired: nothing is allowed.
    UnknownToken,
    Token(Arc<TokenAuthorizer>),
}

impl TokenPermissions {
    pub(crate) const fn is_unknown(&self) -> bool {
        matches!(self, Self::UnknownToken)
    }

    /// Returns the resolved token, or `None` if the token is unknown or ACLs are disabled.
    pub(crate) fn token(&self) -> Option<&v1::AclResolvedToken> {
        match self {
            Self::Token(authorizer) => authorizer.token(),
            Self::Unrestricted | Self::UnknownToken => None,
        }
    }

    /// Returns `true` if the token has the given access to the named resource.
    pub(crate) fn allows(&self, resource: AclResource, name: &str, access: AclAccess) -> bool {
        match self {
            Self::Unrestricted => true,
            Self::UnknownToken => false,
            Self::Token(authorizer) => authorizer.allows(resource, name.as_bytes(), access).allowed,
        }
    }

    /// Returns `true` if the token may write at least one resource of this kind.
    pub(crate) fn may_write_any(&self, resource: AclResource) -> bool {
        match self {
            Self::Unrestricted => true,
            Self::UnknownToken => false,
            Self::Token(authorizer) => authorizer.allows_any(resource, AclAccess::Write),
        }
    }

    /// Returns `true` if the token may read all resources of this kind in the `default` namespace.
    pub(crate) fn may_read_all(&self, resource: AclResource) -> bool {
        self.may_read_all_in(DEFAULT_NAMESPACE, resource)
    }

    /// Returns `true` if the token may read all resources of this kind in `namespace`. Pass `*` for all namespaces.
    pub(crate) fn may_read_all_in(&self, namespace: &str, resource: AclResource) -> bool {
        match self {
            Self::Unrestricted => true,
            Self::UnknownToken => false,
            Self::Token(authorizer) => {
                authorizer.allows_all_in(namespace, resource, AclAccess::Read)
            }
        }
    }

    /// Returns `true` if an agent may receive a node with its services and checks.
    ///
    /// Read access to all services is sufficient, because services are sent with their nodes and a node identity grants
    /// no other access to other nodes.
    pub(crate) fn may_read_node(&self, name: &str) -> bool {
        self.allows(AclResource::Node, name, AclAccess::Read)
            || self.may_read_all(AclResource::Service)
    }

    /// Returns the user-facing error message for denied access.
    pub(crate) fn refusal(&self, resource: AclResource, name: &str, access: AclAccess) -> String {
        match self.token() {
            Some(token) => permission_denied_text(&token.accessor_id, resource, name, access),
            None => UNKNOWN_TOKEN.to_owned(),
        }
    }
}

/// A token that a server in datacenter `origin` has delegated for the connection of one of its agents.
pub(crate) struct TokenDelegation {
    pub(crate) origin: String,
    pub(crate) token: v1::DelegatedToken,
}

/// A permission that an agent used and that would be denied under `default_policy = "deny"`.
pub struct DefaultPermission<'a> {
    /// The rules of the token.
    pub authorizer: &'a dyn Authorizer,
    pub resource: AclResource,
    /// Name of the resource, or an empty string for all resources of this kind.
    pub name: &'a str,
    pub access: AclAccess,
    /// Address of the agent, or `None` if it is the local agent or the address is unknown.
    pub source: Option<IpAddr>,
}

type DefaultPermissionReport = Box<dyn Fn(&DefaultPermission<'_>) + Send + Sync>;

/// Version of the ACL tables, as the restore epoch and the index of the last change.
pub(crate) type AclVersion = (u64, u64);

/// Cache key consisting of the token's secret hash and whether the default policy is allow.
type AuthorizerKey = (Vec<u8>, bool);

#[derive(Default)]
struct CompiledAuthorizers {
    version: AclVersion,
    by_key: HashMap<AuthorizerKey, Arc<TokenAuthorizer>>,
}

/// Looks up the permissions of tokens in this server's newest state.
pub(crate) struct TokenPermissionReader {
    /// The default policy, or `None` if ACLs are disabled.
    defaults: Option<AclDefaults>,
    datacenter: String,
    published: Arc<PublishedState>,
    clock: Arc<dyn Clock>,
    compiled: Mutex<CompiledAuthorizers>,
    policies: PolicyPool,
    default_report: OnceLock<DefaultPermissionReport>,
}

impl TokenPermissionReader {
    /// Creates a reader. `defaults` is `None` if ACLs are disabled.
    pub(crate) fn new(
        defaults: Option<AclDefaults>,
        datacenter: String,
        published: Arc<PublishedState>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            defaults,
            datacenter,
            published,
            clock,
            compiled: Mutex::default(),
            policies: PolicyPool::default(),
            default_report: OnceLock::new(),
        }
    }

    /// Sets the callback that is invoked for access allowed only by the default policy.
    pub(crate) fn attach_default_report(
        &self,
        report: impl Fn(&DefaultPermission<'_>) + Send + Sync + 'static,
    ) {
        // This is called only once, right after startup, so `set` cannot fail.
        let _ = self.default_report.set(Box::new(report));
    }

    pub(crate) fn datacenter(&self) -> &str {
        &self.datacenter
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.defaults.is_some()
    }

    /// Returns a version that changes whenever any token's permissions may have changed. It is constant if ACLs are
    /// disabled.
    pub(crate) fn version(&self) -> AclVersion {
        match self.defaults {
            Some(_) => version_of(&self.published.load()),
            None => AclVersion::default(),
        }
    }

    /// Returns the permissions of the token with the given secret, or of the anonymous token if the secret is empty.
    pub(crate) fn permissions(&self, secret: &str) -> TokenPermissions {
        match self.defaults {
            Some(defaults) => self.permissions_with(secret, defaults),
            None => TokenPermissions::Unrestricted,
        }
    }

    /// Like [`Self::permissions`], but falls back to a token that another datacenter has delegated for this connection.
    pub(crate) fn permissions_or_delegated(
        &self,
        secret: &str,
        delegation: Option<&TokenDelegation>,
    ) -> TokenPermissions {
        let own = self.permissions(secret);
        let delegated = || {
            let TokenDelegation { origin, token } = delegation.filter(|delegation| {
                own.is_unknown() && delegation.token.secret_hash[..] == secret_hash(secret)
            })?;
            let state = self.published.load();
            let resolved = state.resolve_delegated(token, origin, &self.datacenter)?;
            let authorizer = TokenAuthorizer::sharing(resolved, self.defaults?, &self.policies);
            Some(TokenPermissions::Token(Arc::new(authorizer)))
        };
        delegated().unwrap_or(own)
    }

    /// Reports the access if only the default policy grants it to the token with this secret. Returns `true` if it was
    /// reported.
    ///
    /// `missing` returns the resource and name that the given permissions lack, or `None` if they are sufficient.
    pub(crate) fn note_default(
        &self,
        secret: &str,
        source: Option<IpAddr>,
        access: AclAccess,
        missing: impl Fn(&TokenPermissions) -> Option<(AclResource, String)>,
    ) -> bool {
        let (Some(defaults @ AclDefaults { allow: true, .. }), Some(report)) =
            (self.defaults, self.default_report.get())
        else {
            return false;
        };
        let deny = AclDefaults {
            allow: false,
            ..defaults
        };
        let by_rules = self.permissions_with(secret, deny);
        let TokenPermissions::Token(authorizer) = &by_rules else {
            return false;
        };
        let Some((resource, name)) = missing(&by_rules) else {
            return false;
        };
        // Do not report access that an explicit rule already denies.
        if missing(&self.permissions(secret)).is_some() {
            return false;
        }
        report(&DefaultPermission {
            authorizer: &**authorizer,
            resource,
            name: &name,
            access,
            source,
        });
        true
    }

    fn permissions_with(&self, secret: &str, defaults: AclDefaults) -> TokenPermissions {
        let hash = match secret {
            "" => Vec::new(),
            secret => secret_hash(secret).to_vec(),
        };
        let key = (hash, defaults.allow);
        let state = self.published.load();
        let version = version_of(&state);
        if let Some(authorizer) = self.compiled(version, &key) {
            let is_valid = authorizer
                .token()
                .is_some_and(|token| !self.has_expired(token));
            return if is_valid {
                TokenPermissions::Token(authorizer)
            } else {
                TokenPermissions::UnknownToken
            };
        }
        let Some(token) = self.resolve_in(&state, &key.0) else {
            return TokenPermissions::UnknownToken;
        };
        let authorizer = Arc::new(TokenAuthorizer::sharing(token, defaults, &self.policies));
        self.keep(version, key, authorizer.clone());
        TokenPermissions::Token(authorizer)
    }

    /// Resolves the token with the given secret hash, or the anonymous token if the hash is empty. Returns `None` if
    /// the token does not exist or has expired.
    pub(crate) fn resolve(&self, secret_hash: &[u8]) -> Option<v1::AclResolvedToken> {
        self.resolve_in(&self.published.load(), secret_hash)
    }

    fn resolve_in(&self, state: &CatalogState, secret_hash: &[u8]) -> Option<v1::AclResolvedToken> {
        let token = state.resolve_token(secret_hash, &self.datacenter);
        if let Some(token) = token.filter(|token| !self.has_expired(token)) {
            return Some(token);
        }
        // No token can be resolved until the leader has created the ACL tables. With a default policy of allow, treat
        // unknown tokens as anonymous until then, so that ACLs can be enabled with a rolling restart.
        let is_open = self.defaults.is_none_or(|defaults| defaults.allow);
        let is_anonymous = secret_hash.is_empty() || (is_open && !state.acl_initialized());
        is_anonymous.then(|| v1::AclResolvedToken {
            accessor_id: ANONYMOUS_ACCESSOR.to_owned(),
            index: state.acl_index(),
            ..v1::AclResolvedToken::default()
        })
    }

    fn has_expired(&self, token: &v1::AclResolvedToken) -> bool {
        token.expires_millis != 0 && token.expires_millis <= self.clock.wall().get()
    }

    fn compiled(&self, version: AclVersion, key: &AuthorizerKey) -> Option<Arc<TokenAuthorizer>> {
        let compiled = self.compiled.lock();
        let by_key = (compiled.version == version).then_some(&compiled.by_key)?;
        by_key.get(key).cloned()
    }

    fn keep(&self, version: AclVersion, key: AuthorizerKey, authorizer: Arc<TokenAuthorizer>) {
        let mut compiled = self.compiled.lock();
        if compiled.version != version || compiled.by_key.len() >= AUTHORIZERS_MAX {
            *compiled = CompiledAuthorizers {
                version,
                ..CompiledAuthorizers::default()
            };
        }
        compiled.by_key.insert(key, authorizer);
    }
}

fn version_of(state: &CatalogState) -> AclVersion {
    (state.restore_epoch(), state.acl_index())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use weft_catalog::{CLUSTER_VERSION_MAX, Catalog};
    use weft_proto::ids::UnixMillis;
    use weft_proto::v1::acl_command::Op;
    use weft_proto::v1::stamped::Command;

    use super::*;

    #[derive(Default)]
    struct WallClock(AtomicU64);

    impl Clock for WallClock {
        fn monotonic(&self) -> Duration {
            Duration::ZERO
        }

        fn wall(&self) -> UnixMillis {
            UnixMillis(self.0.load(Ordering::SeqCst))
        }
    }

    /// Returns the published state after applying these ACL commands.
    fn published(ops: Vec<Op>) -> Arc<PublishedState> {
        let mut catalog = Catalog::new();
        let version = v1::ClusterVersion {
            version: CLUSTER_VERSION_MAX,
        };
        let ops = ops.into_iter().map(|op| {
            Command::Acl(v1::AclCommand {
                secret: Default::default(),
                op: Some(op),
                update: false,
            })
        });
        let commands = std::iter::once(Command::ClusterVersion(version)).chain(ops);
        for command in commands {
            catalog.apply_accepted(command);
        }
        Arc::new(PublishedState::new(catalog.publish().0))
    }

    fn reader(
        published: &Arc<PublishedState>,
        allow: bool,
    ) -> (TokenPermissionReader, Arc<WallClock>) {
        let defaults = AclDefaults {
            allow,
            key_list_policy: false,
        };
        let clock = Arc::new(WallClock::default());
        let published = published.clone();
        let datacenter = "dc1".to_owned();
        let reader =
            TokenPermissionReader::new(Some(defaults), datacenter, published, clock.clone());
        (reader, clock)
    }

    #[test]
    fn expired_token_is_treated_as_unknown() {
        let token = v1::AclToken {
            accessor_id: "aaaaaaaa-2222-4333-8444-555555555555".into(),
            secret_hash: secret_hash("secret").to_vec().into(),
            expires_millis: 1_000,
            ..v1::AclToken::default()
        };
        let first = Op::Initialize(v1::AclInitialize {
            tokens: vec![token],
        });
        let (reader, clock) = reader(&published(vec![first]), false);
        let may_write = |secret: &str| {
            let permissions = reader.permissions(secret);
            permissions.allows(AclResource::Service, "web", AclAccess::Write)
        };
        assert!(!reader.permissions("secret").is_unknown());
        assert!(!may_write("secret"), "it has no policy");
        assert!(!reader.permissions("").is_unknown() && !may_write(""));
        assert!(reader.permissions("another").is_unknown());
        clock.0.store(1_000, Ordering::SeqCst);
        assert!(reader.permissions("secret").is_unknown());
        assert!(reader.resolve(&secret_hash("secret")).is_none());
    }

    #[test]
    fn token_is_rejected_before_acl_init_only_if_default_is_deny() {
        let published = published(Vec::new());
        for allow in [true, false] {
            let (reader, _) = reader(&published, allow);
            let permissions = reader.permissions("of a server that was restarted first");
            assert_eq!(permissions.is_unknown(), !allow);
            let may_write = permissions.allows(AclResource::Service, "web", AclAccess::Write);
            assert_eq!(may_write, allow);
        }
    }

    #[test]
    fn access_allowed_only_by_default_policy_is_reported() {
        let of_web = v1::AclServiceIdentity {
            service_name: "web".into(),
            ..v1::AclServiceIdentity::default()
        };
        let token = v1::AclToken {
            accessor_id: "aaaaaaaa-2222-4333-8444-555555555555".into(),
            secret_hash: secret_hash("of-web").to_vec().into(),
            service_identities: vec![of_web],
            ..v1::AclToken::default()
        };
        let first = Op::Initialize(v1::AclInitialize {
            tokens: vec![token],
        });
        let published = published(vec![first]);
        for allow in [true, false] {
            let (reader, _) = reader(&published, allow);
            let reports = Arc::new(Mutex::new(Vec::new()));
            let list = reports.clone();
            reader.attach_default_report(move |used| {
                let accessor = used.authorizer.token().map(|token| &*token.accessor_id);
                let accessor = accessor.unwrap_or_default();
                list.lock().push(format!("{accessor} {}", used.name));
            });
            let write = |secret, service: &str| {
                reader.note_default(secret, None, AclAccess::Write, |permissions| {
                    let may = permissions.allows(AclResource::Service, service, AclAccess::Write);
                    (!may).then(|| (AclResource::Service, service.to_owned()))
                })
            };
            assert!(!write("of-web", "web"), "a rule gives it");
            assert!(
                !write("another", "web"),
                "an unknown token has no permission"
            );
            assert!(!write("of-web", "db"), "a rule gives no more than reading");
            assert_eq!(write("", "web"), allow);
            let expected = [format!("{ANONYMOUS_ACCESSOR} web")];
            let expected = if allow { &expected[..] } else { &[] };
            assert_eq!(*reports.lock(), expected);
        }
    }
}
