//! [`AccessControl`]: what the parts of an agent use to check tokens and to send their own.
//!
//! Owns: the two cases of disabled and enabled ACLs, and the permissions of the agent's recovery token.
//! Never: refuses a request; callers do, with the [`Authorizer`] that they get here.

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

use super::agent_tokens::{AgentTokens, TokenSlot};
use super::cache::TokenKey;
use super::metrics::AclMetrics;
use super::report::{DefaultAllowed, DefaultAllowedRequest, DefaultPolicyReport};
use super::resolver::{ResolverSettings, TokenResolver};
use super::token_error::TokenError;
use crate::stored_tokens;

/// Pause between two checks whether the stored tokens are up to date.
const STORE_INTERVAL: Duration = Duration::from_secs(2);

/// Settings of [`AccessControl`], from the section `acl` of the configuration.
pub struct AccessSettings {
    pub enabled: bool,
    pub defaults: AclDefaults,
    pub down_policy: AclDownPolicy,
    /// How long a client agent uses a resolved token: the least of token, policy and role TTL.
    pub ttl: Duration,
    pub tokens: AclTokensConfig,
    /// `acl-tokens.json`, if tokens that the API sets are to survive a restart.
    pub tokens_file: Option<SecretFile>,
    pub datacenter: String,
    pub node_name: String,
}

/// Access control of one agent. Clones share everything.
#[derive(Clone)]
pub struct AccessControl {
    state: Arc<AccessState>,
}

struct AccessState {
    defaults: AclDefaults,
    tokens: AgentTokens,
    /// See [`AccessControl::offer_token`].
    offered_token: parking_lot::Mutex<Option<Secret<String>>>,
    allow_all: Arc<dyn Authorizer>,
    /// `None`: ACLs are disabled, and every request is allowed.
    checks: Option<TokenChecks>,
}

/// Parts that exist only if ACLs are enabled.
struct TokenChecks {
    resolver: Arc<TokenResolver>,
    agent_recovery: Arc<dyn Authorizer>,
    /// Secret, its key and its permissions; see [`AccessControl::diagnostics_secret`].
    diagnostics: (Arc<str>, TokenKey, Arc<dyn Authorizer>),
    clock: Arc<dyn Clock>,
    report: DefaultPolicyReport,
    metrics: AclMetrics,
}

impl AccessControl {
    /// ACLs are disabled, and the agent has no tokens.
    #[must_use]
    pub fn disabled() -> Self {
        let defaults = AclDefaults {
            allow: true,
            key_list_policy: false,
        };
        Self::new(defaults, AgentTokens::none(), None)
    }

    /// Reads the tokens file, if there is one. An agent with disabled ACLs has tokens, too: the servers may check them.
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

    /// What applies where no rule of a token matches.
    #[must_use]
    pub fn defaults(&self) -> AclDefaults {
        self.state.defaults
    }

    /// Permissions of the token with this secret; empty: the anonymous token. A cached result costs no round trip.
    ///
    /// Errors: [`TokenError::Unknown`], also if the token has expired; [`TokenError::Unavailable`] if no server could be
    /// queried and `acl.down_policy` does not allow the request.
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

    /// As [`Self::authorizer`], but never from the cache, so that a deleted token is noticed at once.
    pub async fn current_authorizer(
        &self,
        secret: &str,
    ) -> Result<Arc<dyn Authorizer>, TokenError> {
        match &self.state.checks {
            Some(checks) => checks.resolver.current_authorizer(key_of(secret)).await,
            None => Ok(Arc::clone(&self.state.allow_all)),
        }
    }

    /// The secret with which this agent's diagnostics read its API. They must work when its tokens are gone, and without servers.
    /// It exists only in the memory of this process, and no other agent accepts it.
    #[must_use]
    pub fn diagnostics_secret(&self) -> Arc<str> {
        self.state
            .checks
            .as_ref()
            .map(|checks| Arc::clone(&checks.diagnostics.0))
            .unwrap_or_default()
    }

    /// Permissions of the token with this secret if they are known without waiting.
    ///
    /// `None`: not yet, not any more, or there is no such token; [`Self::authorizer`] has the answer.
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

    /// As [`Self::authorizer`], for the token whose secret has this SHA-256 hash: client agents know the token of a
    /// prepared query only by it.
    pub async fn authorizer_by_hash(
        &self,
        secret_hash: [u8; 32],
    ) -> Result<Arc<dyn Authorizer>, TokenError> {
        match &self.state.checks {
            Some(checks) => checks.resolver.authorizer(Some(secret_hash)).await,
            None => Ok(Arc::clone(&self.state.allow_all)),
        }
    }

    /// As [`Self::authorizer_by_hash`], if the permissions are known without waiting.
    #[must_use]
    pub fn known_authorizer_by_hash(&self, secret_hash: [u8; 32]) -> Option<Arc<dyn Authorizer>> {
        match &self.state.checks {
            Some(checks) => checks.resolver.cached_authorizer(Some(secret_hash)),
            None => Some(Arc::clone(&self.state.allow_all)),
        }
    }

    /// The agent's own token for a purpose, with the fallbacks of [`TokenSlot`]; empty: none.
    #[must_use]
    pub fn token(&self, slot: TokenSlot) -> Arc<str> {
        self.state.tokens.secret(slot)
    }

    /// Sets one of the agent's own tokens; an empty secret removes it. With a tokens file, waits for the disk.
    ///
    /// Errors: the file could not be read or written, and the message names it. The token is in effect nevertheless, but
    /// only until the agent stops.
    pub fn set_token(&self, slot: TokenSlot, secret: &str) -> Result<(), io::Error> {
        self.state.offered_token.lock().take();
        self.state.tokens.set(slot, secret)
    }

    /// Sets the token that registers services unless another one is set for that; an empty secret removes it. `is_shared`: it
    /// also does so for programs on this machine that send no token.
    pub fn set_machine_token(&self, secret: &str, is_shared: bool) {
        self.state.tokens.set_machine_token(secret, is_shared);
    }

    /// Whether [`Self::set_machine_token`] has shared this token with programs on this machine.
    #[must_use]
    pub fn is_shared_machine_token(&self, secret: &str) -> bool {
        self.state.tokens.is_shared_machine_token(secret)
    }

    /// Names a token with which the agent may connect if the servers refuse its own. It is used for nothing else.
    pub fn offer_token(&self, secret: Secret<String>) {
        *self.state.offered_token.lock() = Some(secret);
    }

    /// The token of [`Self::offer_token`], until one of the agent's own is set.
    #[must_use]
    pub fn offered_token(&self) -> Option<Secret<String>> {
        self.state.offered_token.lock().clone()
    }

    /// Counts a request that only the default policy allowed ([`Self::report`]).
    ///
    /// Takes a lock. Call it once per request and kind of resource, not for each row of a list.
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
        // A token that no server could resolve has no accessor id, and perhaps the permission.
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

    /// Requests that `default_policy = "deny"` would refuse, since the agent started; the most frequent first.
    #[must_use]
    pub fn report(&self) -> Vec<DefaultAllowed> {
        let checks = self.state.checks.as_ref();
        checks.map_or_else(Vec::new, |checks| checks.report.entries())
    }

    /// Registers the metrics `weft_acl_…`. There are none if ACLs are disabled.
    pub fn register_metrics(&self, registry: &mut Registry) {
        if let Some(checks) = &self.state.checks {
            checks.metrics.register(registry);
        }
    }

    /// Loads the permissions that [`Self::store_cache`] has written. They count as cached ones whose TTL has passed.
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

    /// Writes the cached permissions whenever they have changed, until `stop` resolves, and once more then.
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

    /// Whether this is the secret of one of the agent's own tokens, or of one in its cache.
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

    /// Forgets all cached permissions: the servers have another state.
    pub fn clear_cache(&self) {
        if let Some(checks) = &self.state.checks {
            checks.resolver.cache.clear();
        }
    }

    /// Index of the last change of the ACL tables on a server; `None` on client agents, and if ACLs are disabled.
    #[must_use]
    pub fn acl_index(&self) -> Option<u64> {
        self.state.checks.as_ref()?.resolver.directory.acl_index()
    }

    /// Applies changed `acl.tokens`. Tokens that the API has set stay in effect.
    pub fn reload(&self, tokens: &AclTokensConfig) {
        self.state.tokens.reload(tokens);
    }
}

/// The anonymous token has a key of its own, so that requests without a token need no hash.
fn key_of(secret: &str) -> TokenKey {
    let is_anonymous = secret.is_empty() || secret == ANONYMOUS_SECRET;
    (!is_anonymous).then(|| secret_hash(secret))
}

/// Permissions of `acl.tokens.agent_recovery`: everything on this agent, and reading all nodes. Anything else is denied,
/// whatever the default policy is.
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

/// May read everything except the values of keys.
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
