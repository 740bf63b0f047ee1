//! Follows the ACL token that came with an agent's join token.
//!
//! Owns: noticing that the servers have cleaned it up, and that it has begun to allow services.
//! Never: replaces its secret. The servers restore the token with the same one, so that saved registrations stay valid.

use std::time::Duration;

use tokio::sync::Notify;
use weft_acl::{AccessControl, TokenError};
use weft_catalog::machine::GATEWAY_TEMPLATE;
use weft_config::{ConfigSources, MachineFacts};
use weft_identity::Secret;
use weft_proto::v1;

use super::IdentityFiles;

/// The pause between two checks doubles from the first value to the second, so that a machine returns soon after its start.
const FIRST_CHECK_PAUSE: Duration = Duration::from_millis(250);
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// Whether programs on the machine may register its services without a token, once it may run any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalRegistration {
    Allowed,
    /// The operator has set `acl.local_registration = false`.
    Forbidden,
}

impl LocalRegistration {
    /// What these sources would result in if the join token had named services.
    #[must_use]
    pub fn of(sources: &ConfigSources, machine: &MachineFacts) -> Self {
        let is_allowed = || {
            let mut settings: serde_json::Value =
                serde_json::from_str(sources.enrolled.as_ref()?.reveal()).ok()?;
            settings
                .get_mut("acl")?
                .as_object_mut()?
                .insert("local_registration".to_owned(), true.into());
            let sources = ConfigSources {
                enrolled: Some(Secret::new(settings.to_string())),
                ..sources.clone()
            };
            Some(
                weft_config::load(&sources, machine)
                    .ok()?
                    .acl
                    .local_registration,
            )
        };
        if is_allowed() == Some(true) {
            Self::Allowed
        } else {
            Self::Forbidden
        }
    }
}

/// The ACL token that came with the join token.
pub(super) struct MachineToken {
    /// Empty: there is none.
    pub(super) secret: Secret<String>,
    /// Notified when the servers do not know the token.
    pub(super) missing: Notify,
}

impl MachineToken {
    pub(super) fn read(files: &IdentityFiles) -> Self {
        // The start has read the same file, and has reported its errors.
        let secret = || {
            let settings: serde_json::Value =
                serde_json::from_slice(files.settings.read().ok()??.reveal()).ok()?;
            Some(settings.pointer("/acl/tokens/agent")?.as_str()?.to_owned())
        };
        Self {
            secret: Secret::new(secret().unwrap_or_default()),
            missing: Notify::new(),
        }
    }

    /// Runs for ever if there is a token.
    pub(super) async fn follow(&self, access: &AccessControl, local: LocalRegistration) {
        let secret = self.secret.reveal();
        let mut pause = FIRST_CHECK_PAUSE;
        if secret.is_empty() {
            return;
        }
        loop {
            let resolved = match access.current_authorizer(secret).await {
                Err(TokenError::Unavailable(_)) => access.authorizer(secret).await,
                resolved => resolved,
            };
            match resolved {
                Ok(authorizer) if authorizer.token().is_some_and(names_services) => {
                    access.set_machine_token(secret, local == LocalRegistration::Allowed)
                }
                Err(TokenError::Unknown) => self.missing.notify_waiters(),
                _ => {}
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(CHECK_INTERVAL);
        }
    }
}

/// Policies and roles do not count: an operator has not added them for the programs on this machine.
fn names_services(token: &v1::AclResolvedToken) -> bool {
    token.sources.iter().any(|source| {
        source.role.is_empty()
            && (source.name.starts_with("service identity ")
                || source.name.contains(GATEWAY_TEMPLATE))
    })
}
