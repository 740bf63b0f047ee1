//! The ACL tokens that an agent uses for its outgoing requests.
//!
//! Stores a token for each [`TokenSlot`] and applies the fallbacks between slots. Tokens set through the API take
//! precedence over configured tokens. Tokens are not validated here.
//!
//! See `acl.tokens` and "Update ACL tokens" (agent API) in the Consul docs.

use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use weft_catalog::acl::secret_hash;
use weft_config::runtime::AclTokensConfig;
use weft_identity::SecretFile;

use super::cache::TokenKey;
use super::saved_tokens::SavedTokens;
use super::token_slot::TokenSlot;

const SLOTS: usize = TokenSlot::ALL.len();

/// The agent's tokens, set either in the configuration or through the API.
pub(crate) struct AgentTokens {
    in_effect: ArcSwap<EffectiveTokens>,
    sources: Mutex<TokenSources>,
    /// File in which tokens set through the API are persisted. If `None`, they are lost when the agent stops.
    file: Option<SecretFile>,
}

/// Token secrets indexed by slot. An empty string indicates that no token is set.
type SlotSecrets = [Arc<str>; SLOTS];

#[derive(Default)]
struct TokenSources {
    configured: SlotSecrets,
    /// Tokens set through the API, which override the configuration. An empty string marks a token removed through the
    /// API.
    set_by_api: [Option<Arc<str>>; SLOTS],
    /// Machine token, used to register services unless a dedicated registration token is set.
    machine: Arc<str>,
    /// Whether local programs may use the machine token.
    shares_machine: bool,
}

struct EffectiveTokens {
    secrets: SlotSecrets,
    recovery_hash: TokenKey,
}

impl AgentTokens {
    /// Creates an instance with no tokens.
    pub(crate) fn none() -> Self {
        Self::new(TokenSources::default(), None)
    }

    /// Loads the tokens from the configuration and from `file`. If the file cannot be read, logs the error and uses
    /// only the configured tokens.
    pub(crate) fn open(configured: &AclTokensConfig, file: Option<SecretFile>) -> Self {
        let mut sources = TokenSources::default();
        match file.as_ref().map(SavedTokens::read).transpose() {
            Ok(saved) => {
                let saved = saved.unwrap_or_default();
                sources.set_by_api = TokenSlot::ALL.map(|slot| saved.secret(slot).map(Arc::from));
                // Encrypt the file if necessary, because Consul or an earlier version may have written it in plaintext.
                if let Some(Err(error)) = file.as_ref().map(SecretFile::update) {
                    tracing::error!(reason = "acl.tokens_file", %error, "cannot encrypt the saved tokens of this agent");
                }
            }
            Err(error) => {
                tracing::error!(reason = "acl.tokens_file", %error, "cannot use the saved tokens of this agent; only the tokens in the configuration are in effect");
            }
        }
        sources.configure(configured);
        Self::new(sources, file)
    }

    fn new(sources: TokenSources, file: Option<SecretFile>) -> Self {
        Self {
            in_effect: ArcSwap::from_pointee(sources.effective()),
            sources: Mutex::new(sources),
            file,
        }
    }

    /// Replaces the configured tokens. Tokens set through the API remain in effect.
    pub(crate) fn reload(&self, configured: &AclTokensConfig) {
        let mut sources = self.sources.lock();
        sources.configure(configured);
        self.in_effect.store(Arc::new(sources.effective()));
    }

    pub(crate) fn set_machine_token(&self, secret: &str, is_shared: bool) {
        let mut sources = self.sources.lock();
        sources.machine = Arc::from(secret);
        sources.shares_machine = is_shared;
        self.in_effect.store(Arc::new(sources.effective()));
    }

    pub(crate) fn is_shared_machine_token(&self, secret: &str) -> bool {
        let sources = self.sources.lock();
        sources.shares_machine && *sources.machine == *secret
    }

    /// Sets or removes a token, and persists the change if a tokens file is configured.
    ///
    /// If persisting fails, the change still takes effect, but is lost when the agent stops.
    pub(crate) fn set(&self, slot: TokenSlot, secret: &str) -> io::Result<()> {
        // Hold the lock until the file is written, so that concurrent changes reach the file in order.
        let mut sources = self.sources.lock();
        sources.set_by_api[slot as usize] = Some(Arc::from(secret));
        self.in_effect.store(Arc::new(sources.effective()));
        let Some(file) = &self.file else {
            return Ok(());
        };
        let mut saved = SavedTokens::read(file)?;
        saved.set(slot, secret);
        saved.write(file)
    }

    pub(crate) fn secret(&self, slot: TokenSlot) -> Arc<str> {
        Arc::clone(&self.in_effect.load().secrets[slot as usize])
    }

    /// Returns `true` if `key` identifies the agent recovery token.
    pub(crate) fn is_agent_recovery(&self, key: &TokenKey) -> bool {
        match (key, &self.in_effect.load().recovery_hash) {
            (Some(presented), Some(own)) => is_equal_in_constant_time(presented, own),
            _ => false,
        }
    }
}

impl TokenSources {
    fn configure(&mut self, tokens: &AclTokensConfig) {
        self.configured = TokenSlot::ALL.map(|slot| {
            let secret = match slot {
                TokenSlot::Default => &tokens.default,
                TokenSlot::Agent => &tokens.agent,
                TokenSlot::AgentRecovery => &tokens.agent_recovery,
                TokenSlot::ConfigFileServiceRegistration => {
                    &tokens.config_file_service_registration
                }
                TokenSlot::Replication => &tokens.replication,
                TokenSlot::Dns => &tokens.dns,
            };
            let secret = secret.as_ref().map(|secret| secret.reveal().as_str());
            Arc::from(secret.unwrap_or_default())
        });
        for slot in TokenSlot::ALL {
            let configured = &self.configured[slot as usize];
            let set_by_api = self.set_by_api[slot as usize].as_ref();
            if !configured.is_empty() && set_by_api.is_some_and(|secret| secret != configured) {
                tracing::warn!(
                    token.slot = slot.key(),
                    "this token is set both in the configuration and by the API; the token set by the API is in effect"
                );
            }
        }
    }

    fn effective(&self) -> EffectiveTokens {
        let own = |slot: TokenSlot| {
            let set_by_api = self.set_by_api[slot as usize].as_ref();
            let configured = &self.configured[slot as usize];
            let uses_machine =
                configured.is_empty() && slot == TokenSlot::ConfigFileServiceRegistration;
            set_by_api.unwrap_or(if uses_machine {
                &self.machine
            } else {
                configured
            })
        };
        let secrets = TokenSlot::ALL.map(|slot| {
            let is_missing = own(slot).is_empty() && slot.falls_back_to_default();
            let source = if is_missing { TokenSlot::Default } else { slot };
            Arc::clone(own(source))
        });
        let recovery = own(TokenSlot::AgentRecovery);
        EffectiveTokens {
            secrets,
            recovery_hash: (!recovery.is_empty()).then(|| secret_hash(recovery)),
        }
    }
}

/// Compares two hashes in constant time, regardless of where they first differ.
fn is_equal_in_constant_time(left: &[u8; 32], right: &[u8; 32]) -> bool {
    let pairs = left.iter().zip(right);
    pairs.fold(0_u8, |difference, (left, right)| {
        difference | (left ^ right)
    }) == 0
}
