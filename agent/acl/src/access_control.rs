//! [`AccessControl`] resolves the ACL tokens of incoming requests and provides the tokens for the agent's outgoing
//! requests.
//!
//! It works with ACLs enabled or disabled, and defines the permissions of the agent's recovery token. It does not deny
//! requests itself: callers enforce permissions with the returned [`Authorizer`].

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::registry::Registry;
use weft_catalog::acl::{
    ANONYMOUS_SECRET, AclAccess, AclDefaults, AclResource, AllowAll, Authorizer, TokenAuthorizer,
    secret_hash,
};
use weft_cluster::TokenDirectory;
use weft_config::runtime::{AclDownPolicy, AclTokensConfig};
use weft_identity::{Secret, SecretFile};
use weft_proto::clock::Clock;
use weft_proto::v1;

use super::agent_tokens::AgentTokens;
use super::cache::TokenKey;
use super::metrics::AclMetrics;
use super::report::{DefaultAllowed, DefaultAllowedRequest, DefaultPolicyReport};
use super::resolver::{ResolverSettings, TokenResolver};
use super::token_error::TokenError;
use super::token_slot::TokenSlot;
use crate::stored_tokens;

/// Interval at which the token cache is written to disk if it has changed.
const STORE_INTERVAL: Duration = Duration::from_secs(2);

/// Settings for [`AccessControl`], taken from the `acl` section of the configuration.
pub struct AccessSettings {
    pub enabled: bool,
    pub defaults: AclDefaults,
    pub down_policy: AclDownPolicy,
    /// How long a client agent caches a resolved token. This is the minimum of the token, policy and role TTLs.
    pub ttl: Duration,
    pub tokens: AclTokensConfig,
    /// The `acl-tokens.json` file. Set only if tokens set through the API should persist across restarts.
    pub tokens_file: Option<SecretFile>,
    pub datacenter: String,
    pub node_name: String,
}

/// Access control state of an agent. Clones share the same state.
#[derive(Clone)]
pub struct AccessControl {
    state: Arc<AccessState>,
}

struct AccessState {
    defaults: AclDefaults,
    tokens: AgentTokens,
    /// Fallback token for connecting to the servers. See [`AccessControl::offer_token`].
    offered_token: parking_lot::Mutex<Option<Secret<String>>>,
    allow_all: Arc<dyn Authorizer>,
    /// `None` if ACLs are disabled, in which case every request is allowed.
    checks: Option<TokenChecks>,
}

/// State that exists only if ACLs are enabled.
struct TokenChecks {
    resolver: Arc<TokenResolver>,
    agent_recovery: Arc<dyn Authorizer>,
    /// Secret, cache key and permissions of the diagnostics token. See [`AccessControl::diagnostics_secret`].
    diagnostics: (Arc<str>, TokenKey, Arc<dyn Authorizer>),
    clock: Arc<dyn Clock>,
    report: DefaultPolicyReport,
    metrics: AclMetrics,
}

impl AccessControl {
    /// Creates an instance with ACLs disabled and no agent tokens.
    #[must_use]
    pub fn disabled() -> Self {
        let defaults = AclDefaults {
            allow: true,
            key_list_policy: false,
        };
        Self::new(defaults, AgentTokens::none(), None)
    }

    /// Creates an instance and reads the tokens file, if configured. Agent tokens are loaded even if ACLs are disabled
    /// locally, because the servers may still require them.
    #[must_use]
    pub fn open(
        settings: AccessSettings,
        directory: Arc<dyn TokenDirectory>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let tokens = AgentTokens::open(&settings.tokens, settings.tokens_file);
        let defaults = settings.defaults;
        if !settings.enabled {
            return Self::new(defaults, tokens, None);
        }
        let metrics = AclMetrics::default();
        let resolver = TokenResolver::new(
            ResolverSettings {
                defaults,
                down_policy: settings.down_policy,
                ttl: settings.ttl,
            },
            directory,
            Arc::clone(&clock),
            metrics.clone(),
        );
        let secret = weft_proto::ids::new_uuid();
        let checks = TokenChecks {
            diagnostics: (
                secret.as_str().into(),
                key_of(&secret),
                diagnostics_authorizer(defaults),
            ),
            resolver: Arc::new(resolver),
            agent_recovery: agent_recovery_authorizer(&settings.node_name, defaults),
            clock,
            report: DefaultPolicyReport::default(),
            metrics,
        };
        Self::new(defaults, tokens, Some(checks))
    }

    fn new(defaults: AclDefaults, tokens: AgentTokens, checks: Option<TokenChecks>) -> Self {
        let state = AccessState {
            defaults,
            tokens,
            offered_token: parking_lot::Mutex::default(),
            allow_all: Arc::new(AllowAll),
            checks,
        };
        Self {
            state: Arc::new(state),
        }
    }

    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.state.checks.is_some()
    }

    /// Returns the defaults that apply when none of a token's rules match.
    #[must_use]
    pub fn defaults(&self) -> AclDefaults {
        self.state.defaults
    }

    /// Resolves a token secret to its permissions. An empty secret selects the anonymous token. Cached results are
    /// returned without a round trip.
    ///
    /// Fails with [`TokenError::Unknown`] if the token does not exist or has expired. Fails with
    /// [`TokenError::Unavailable`] if no server could be queried and `acl.down_policy` does not allow the request.
    pub async fn authorizer(&self, secret: &str) -> Result<Arc<dyn Authorizer>, TokenError> {
        let Some(checks) = &self.state.checks else {
            return Ok(Arc::clone(&self.state.allow_all));
        };
        let key = key_of(secret);
        if self.state.tokens.is_agent_recovery(&key) {
            return Ok(Arc::clone(&checks.agent_recovery));
        }
        if key == checks.diagnostics.1 {
            return Ok(Arc::clone(&checks.diagnostics.2));
        }
        checks.resolver.authorizer(key).await
    }

    /// Like [`Self::authorizer`], but bypasses the cache, so that a deleted token is detected immediately.
    pub async fn current_authorizer(
        &self,
        secret: &str,
    ) -> Result<Arc<dyn Authorizer>, TokenError> {
        match &self.state.checks {
            Some(checks) => checks.resolver.current_authorizer(key_of(secret)).await,
            None => Ok(Arc::clone(&self.state.allow_all)),
        }
    }

    /// Returns the token secret that diagnostics use to read the local agent's API.
    ///
    /// Diagnostics must work even if the agent's tokens have been deleted or no server is reachable. The secret exists
    /// only in the memory of this process, and other agents do not accept it.
    #[must_use]
    pub fn diagnostics_secret(&self) -> Arc<str> {
        self.state
            .checks
            .as_ref()
            .map(|checks| Arc::clone(&checks.diagnostics.0))
            .unwrap_or_default()
    }

    /// Returns the permissions for a token secret if they are available without waiting.
    ///
    /// Returns `None` if the token is not cached, its cache entry is stale, or the token does not exist. In that case,
    /// call [`Self::authorizer`].
    #[must_use]
    pub fn known_authorizer(&self, secret: &str) -> Option<Arc<dyn Authorizer>> {
        let Some(checks) = &self.state.checks else {
            return Some(Arc::clone(&self.state.allow_all));
        };
        let key = key_of(secret);
        if self.state.tokens.is_agent_recovery(&key) {
            return Some(Arc::clone(&checks.agent_recovery));
        }
        if key == checks.diagnostics.1 {
            return Some(Arc::clone(&checks.diagnostics.2));
        }
        checks.resolver.cached_authorizer(key)
    }

    /// Like [`Self::authorizer`], but looks up the token by the SHA-256 hash of its secret. Client agents receive only
    /// this hash for the token of a prepared query.
    pub async fn authorizer_by_hash(
        &self,
        secret_hash: [u8; 32],
    ) -> Result<Arc<dyn Authorizer>, TokenError> {
        match &self.state.checks {
            Some(checks) => checks.resolver.authorizer(Some(secret_hash)).await,
            None => Ok(Arc::clone(&self.state.allow_all)),
        }
    }

    /// Like [`Self::authorizer_by_hash`], but returns `None` if the permissions are not available without waiting.
    #[must_use]
    pub fn known_authorizer_by_hash(&self, secret_hash: [u8; 32]) -> Option<Arc<dyn Authorizer>> {
        match &self.state.checks {
            Some(checks) => checks.resolver.cached_authorizer(Some(secret_hash)),
            None => Some(Arc::clone(&self.state.allow_all)),
        }
    }

    /// Returns the agent's token for `slot`, applying the fallbacks described in [`TokenSlot`]. Returns an empty string
    /// if no token is set.
    #[must_use]
    pub fn token(&self, slot: TokenSlot) -> Arc<str> {
        self.state.tokens.secret(slot)
    }

    /// Sets the agent's token for `slot`. An empty secret removes the token. If a tokens file is configured, blocks
    /// until the file is written.
    ///
    /// Fails if the file cannot be read or written, with the path in the error message. The token still takes effect in
    /// that case, but is lost when the agent stops.
    pub fn set_token(&self, slot: TokenSlot, secret: &str) -> Result<(), io::Error> {
        self.state.offered_token.lock().take();
        self.state.tokens.set(slot, secret)
    }

    /// Sets the machine token, which is used to register services unless a dedicated registration token is set. An
    /// empty secret removes the token.
    ///
    /// If `is_shared` is true, the token is also used for registrations by local programs that send no token.
    pub fn set_machine_token(&self, secret: &str, is_shared: bool) {
        self.state.tokens.set_machine_token(secret, is_shared);
    }

    /// Returns `true` if `secret` is the machine token and [`Self::set_machine_token`] has shared it with local
    /// programs.
    #[must_use]
    pub fn is_shared_machine_token(&self, secret: &str) -> bool {
        self.state.tokens.is_shared_machine_token(secret)
    }

    /// Sets a fallback token that the agent may use to connect if the servers reject the agent token. The fallback
    /// token is used only for connecting.
    pub fn offer_token(&self, secret: Secret<String>) {
        *self.state.offered_token.lock() = Some(secret);
    }

    /// Returns the fallback token set by [`Self::offer_token`]. It is cleared when any agent token is set.
    #[must_use]
    pub fn offered_token(&self) -> Option<Secret<String>> {
        self.state.offered_token.lock().clone()
    }

    /// Records a request that was allowed only by the default policy. See [`Self::report`].
    ///
    /// This method takes a lock, so call it once per request and resource type rather than once per list item.
    pub fn note_default(
        &self,
        authorizer: &dyn Authorizer,
        resource: AclResource,
        name: &[u8],
        access: AclAccess,
        source: Option<IpAddr>,
    ) {
        let Some(checks) = &self.state.checks else {
            return;
        };
        // Skip tokens that no server could resolve. They have no accessor id, and their rules may well grant the
        // permission.
        let token = authorizer.token();
        let Some(token) = token.filter(|token| !token.accessor_id.is_empty()) else {
            return;
        };
        checks.metrics.default_allowed.inc();
        let request = DefaultAllowedRequest {
            token,
            source,
            resource: resource.as_str(),
            access: access.as_str(),
            name,
        };
        checks.report.note(&request, checks.clock.wall());
    }

    /// Counts a request that was denied because its token lacks a permission. Call it once per response.
    pub fn note_denied(&self, resource: AclResource, access: AclAccess) {
        if let Some(checks) = &self.state.checks {
            checks.metrics.count_denied(resource, access);
        }
    }

    /// Returns the requests since agent startup that `default_policy = "deny"` would have denied, most frequent first.
    #[must_use]
    pub fn report(&self) -> Vec<DefaultAllowed> {
        let checks = self.state.checks.as_ref();
        checks.map_or_else(Vec::new, |checks| checks.report.entries())
    }

    /// Registers the `weft_acl_…` metrics. Does nothing if ACLs are disabled.
    pub fn register_metrics(&self, registry: &mut Registry) {
        if let Some(checks) = &self.state.checks {
            checks.metrics.register(registry);
        }
    }

    /// Loads the permissions written by [`Self::store_cache`]. They are treated as cache entries with an expired TTL.
    pub fn load_cache(&self, file: &SecretFile) {
        let Some(checks) = &self.state.checks else {
            return;
        };
        match file.read() {
            Ok(content) => {
                for (key, token) in content
                    .iter()
                    .flat_map(|content| stored_tokens::decode(content.reveal()))
                {
                    checks.resolver.restore(key, token);
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot read the stored permissions of tokens; they are fetched from the servers again")
            }
        }
    }

    /// Writes the cached permissions to `file` whenever they change. When `stop` resolves, writes any remaining changes
    /// and returns.
    pub async fn store_cache(self, file: SecretFile, stop: impl Future<Output = ()>) {
        let Some(checks) = &self.state.checks else {
            return;
        };
        let summary = |known: &[(TokenKey, Arc<TokenAuthorizer>)]| {
            let tokens = known.iter();
            tokens
                .map(|(key, token)| (*key, token.fingerprint()))
                .collect::<Vec<_>>()
        };
        let mut stop = std::pin::pin!(stop);
        let mut has_warned = false;
        let mut written = summary(&checks.resolver.cache.known());
        loop {
            let is_stopped =
                tokio::time::timeout(checks.clock.until_tick(STORE_INTERVAL), &mut stop)
                    .await
                    .is_ok();
            let known = checks.resolver.cache.known();
            let current = summary(&known);
            let file = file.clone();
            if current != written {
                match tokio::task::spawn_blocking(move || {
                    file.write(&stored_tokens::encode(&known))
                })
                .await
                {
                    Ok(Err(error)) if !std::mem::replace(&mut has_warned, true) => {
                        tracing::warn!(%error, "cannot store the permissions of tokens; after a restart without servers they will be missing")
                    }
                    Ok(Ok(())) => {
                        written = current;
                        has_warned = false;
                    }
                    _ => {}
                }
            }
            if is_stopped {
                return;
            }
        }
    }

    /// Returns `true` if `secret` belongs to one of the agent's tokens or to a cached token.
    #[must_use]
    pub fn is_known_secret(&self, secret: &str) -> bool {
        let is_cached = |checks: &TokenChecks| {
            checks
                .resolver
                .cache
                .get(&Some(secret_hash(secret)), checks.clock.monotonic())
                .is_some_and(|token| token.authorizer.is_some())
        };
        TokenSlot::ALL
            .iter()
            .any(|slot| *self.token(*slot) == *secret)
            || self.state.checks.as_ref().is_some_and(is_cached)
    }

    /// Clears the permission cache. Called when the state on the servers has been replaced.
    pub fn clear_cache(&self) {
        if let Some(checks) = &self.state.checks {
            checks.resolver.cache.clear();
        }
    }

    /// Returns the index of the last change to the ACL tables. Returns `None` on client agents or if ACLs are disabled.
    #[must_use]
    pub fn acl_index(&self) -> Option<u64> {
        self.state.checks.as_ref()?.resolver.directory.acl_index()
    }

    /// Reloads the tokens from `acl.tokens`. Tokens set through the API remain in effect.
    pub fn reload(&self, tokens: &AclTokensConfig) {
        self.state.tokens.reload(tokens);
    }
}

/// Returns the cache key for a secret. The anonymous token uses the key `None`, which avoids hashing for requests
/// without a token.
fn key_of(secret: &str) -> TokenKey {
    let is_anonymous = secret.is_empty() || secret == ANONYMOUS_SECRET;
    (!is_anonymous).then(|| secret_hash(secret))
}

/// Builds the authorizer for `acl.tokens.agent_recovery`, which has write access to this agent and read access to all
/// nodes. Everything else is denied, regardless of the default policy.
fn agent_recovery_authorizer(node_name: &str, defaults: AclDefaults) -> Arc<dyn Authorizer> {
    let agent = v1::AclRule {
        resource: v1::AclRuleResource::Agent.into(),
        label: node_name.to_owned(),
        access: v1::AclRuleAccess::Write.into(),
        ..Default::default()
    };
    let nodes = v1::AclRule {
        resource: v1::AclRuleResource::Node.into(),
        prefix: true,
        access: v1::AclRuleAccess::Read.into(),
        ..Default::default()
    };
    let source = v1::AclRuleSource {
        name: "acl.tokens.agent_recovery".to_owned(),
        rules: vec![agent, nodes],
        ..Default::default()
    };
    let token = v1::AclResolvedToken {
        accessor_id: format!("agent-recovery:{node_name}"),
        description: "Agent recovery token".to_owned(),
        sources: vec![source],
        ..Default::default()
    };
    let deny = AclDefaults {
        allow: false,
        ..defaults
    };
    Arc::new(TokenAuthorizer::new(Arc::new(token), deny))
}

/// Builds the authorizer for diagnostics, which has read access to everything except KV values.
fn diagnostics_authorizer(defaults: AclDefaults) -> Arc<dyn Authorizer> {
    use v1::AclRuleResource as Resource;
    let rule = |resource: Resource, prefix| v1::AclRule {
        resource: resource.into(),
        prefix,
        access: v1::AclRuleAccess::Read.into(),
        ..Default::default()
    };
    let named = [
        Resource::Agent,
        Resource::Node,
        Resource::Service,
        Resource::Session,
    ]
    .map(|resource| rule(resource, true));
    let whole = [Resource::Operator, Resource::Acl].map(|resource| rule(resource, false));
    let namespaces = v1::AclRule {
        namespace_prefix: true,
        ..rule(Resource::NamespacedService, true)
    };
    let source = v1::AclRuleSource {
        name: "diagnostics".to_owned(),
        rules: named.into_iter().chain(whole).chain([namespaces]).collect(),
        ..Default::default()
    };
    let token = v1::AclResolvedToken {
        accessor_id: "diagnostics".to_owned(),
        sources: vec![source],
        ..Default::default()
    };
    Arc::new(TokenAuthorizer::new(
        Arc::new(token),
        AclDefaults {
            allow: false,
            ..defaults
        },
    ))
}
