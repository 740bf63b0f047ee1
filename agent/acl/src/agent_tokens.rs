//! The tokens that an agent uses for its own requests.
//!
//! Owns: the slots of `acl.tokens`, their fallbacks, and which of two sources wins.
//! Never: checks whether a token exists or what it permits.
//! Source: Consul docs, `acl.tokens` and "Update ACL tokens" of the agent API.

use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use weft_catalog::acl::secret_hash;
use weft_config::runtime::AclTokensConfig;
use weft_identity::SecretFile;

use super::cache::TokenKey;
use super::saved_tokens::SavedTokens;

const SLOTS: usize = TokenSlot::ALL.len();

/// Purpose of one of the agent's own tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenSlot {
    /// Requests without a token.
    Default,
    /// The agent's own requests, such as the registration of its node. Falls back to the default token.
    Agent,
    /// Access to this agent while no server responds.
    AgentRecovery,
    /// Services and checks from configuration files. Falls back to the default token.
    ConfigFileServiceRegistration,
    /// Replication from the primary datacenter.
    Replication,
    /// DNS queries. Falls back to the default token.
    Dns,
}

impl TokenSlot {
    /// All slots, in the order of their discriminants.
    pub(crate) const ALL: [Self; 6] = [
        Self::Default,
        Self::Agent,
        Self::AgentRecovery,
        Self::ConfigFileServiceRegistration,
        Self::Replication,
        Self::Dns,
    ];

    /// The slot that `/v1/agent/token/NAME` names, with the older names that Consul accepts.
    #[must_use]
    pub fn from_path(name: &str) -> Option<Self> {
        Some(match name {
            "default" | "acl_token" => Self::Default,
            "agent" | "acl_agent_token" => Self::Agent,
            "agent_recovery" | "agent_master" | "acl_agent_master_token" => Self::AgentRecovery,
            "config_file_service_registration" => Self::ConfigFileServiceRegistration,
            "replication" | "acl_replication_token" => Self::Replication,
            "dns" | "dns_token" => Self::Dns,
            _ => return None,
        })
    }

    /// Key in `acl.tokens` and in the tokens file.
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Agent => "agent",
            Self::AgentRecovery => "agent_recovery",
            Self::ConfigFileServiceRegistration => "config_file_service_registration",
            Self::Replication => "replication",
            Self::Dns => "dns",
        }
    }

    const fn falls_back_to_default(self) -> bool {
        matches!(
            self,
            Self::Agent | Self::ConfigFileServiceRegistration | Self::Dns
        )
    }
}

/// The agent's own tokens, from its configuration and from its API.
pub(crate) struct AgentTokens {
    in_effect: ArcSwap<EffectiveTokens>,
    sources: Mutex<TokenSources>,
    /// Where tokens that the API sets are saved; `None`: they last until the agent stops.
    file: Option<SecretFile>,
}

/// Secrets by slot; empty: none.
type SlotSecrets = [Arc<str>; SLOTS];

#[derive(Default)]
struct TokenSources {
    configured: SlotSecrets,
    /// These win over the configuration. An empty one was removed by the API.
    set_by_api: [Option<Arc<str>>; SLOTS],
    /// Registers services if no other token is set for that.
    machine: Arc<str>,
    /// Whether programs on this machine may use `machine`.
    shares_machine: bool,
}

struct EffectiveTokens {
    secrets: SlotSecrets,
    recovery_hash: TokenKey,
}

impl AgentTokens {
    /// No tokens.
    pub(crate) fn none() -> Self {
        Self::new(TokenSources::default(), None)
    }

    /// Tokens of the configuration, and those that `file` has. If it cannot be read, they are missing, and the log has
    /// the reason.
    pub(crate) fn open(configured: &AclTokensConfig, file: Option<SecretFile>) -> Self {
        let mut sources = TokenSources::default();
        match file.as_ref().map(SavedTokens::read).transpose() {
            Ok(saved) => {
                let saved = saved.unwrap_or_default();
                sources.set_by_api = TokenSlot::ALL.map(|slot| saved.secret(slot).map(Arc::from));
                // The tokens of an earlier version, or of Consul, may be in clear text.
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

    /// Replaces the tokens of the configuration. Those that the API has set stay in effect.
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

    /// Sets or removes a token, and saves it if there is a file.
    ///
    /// After an error the token is in effect, but only until the agent stops.
    pub(crate) fn set(&self, slot: TokenSlot, secret: &str) -> io::Result<()> {
        // Locked until the file is written, so that the last change is also the last in the file.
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

    /// Whether this is the token for access without servers.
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

/// Compares all bytes, so that the time does not depend on the first difference.
fn is_equal_in_constant_time(left: &[u8; 32], right: &[u8; 32]) -> bool {
    let pairs = left.iter().zip(right);
    pairs.fold(0_u8, |difference, (left, right)| {
        difference | (left ^ right)
    }) == 0
}
