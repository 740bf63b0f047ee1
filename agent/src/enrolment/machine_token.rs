//! Monitors the ACL token that the agent received during enrolment.
//!
//! Detects when the servers have garbage-collected the token, and when the token gains permissions for services. The
//! secret never changes: the servers restore the token with the same secret, so that saved registrations remain valid.

use std::time::Duration;

use tokio::sync::Notify;
use weft_acl::{AccessControl, TokenError};
use weft_catalog::acl::docker_host::is_docker_host;
use weft_catalog::machine::GATEWAY_TEMPLATE;
use weft_config::{ConfigSources, MachineFacts};
use weft_identity::Secret;
use weft_proto::v1;

use super::IdentityFiles;

/// Initial delay between token checks. The delay doubles up to `CHECK_INTERVAL`, so that a deleted token is restored
/// soon after startup.
const FIRST_CHECK_PAUSE: Duration = Duration::from_millis(250);
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// Controls whether local applications may register the machine's services without a token, once the machine is allowed
/// to run services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalRegistration {
    Allowed,
    /// The operator has set `acl.local_registration = false`.
    Forbidden,
}

impl LocalRegistration {
    /// Determines the setting that `sources` would produce if the join token had granted services.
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

/// The ACL token received during enrolment.
pub(super) struct MachineToken {
    /// Token secret, or an empty string if there is no token.
    pub(super) secret: Secret<String>,
    /// Notified when the servers report that the token does not exist.
    pub(super) missing: Notify,
}

impl MachineToken {
    pub(super) fn read(files: &IdentityFiles) -> Self {
        // Errors are ignored here, because this file was already read during startup and any errors were reported then.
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

    /// Checks the token periodically and never returns. If there is no token, returns immediately.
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
                Ok(authorizer) if authorizer.token().is_some_and(is_docker_host) => {
                    access.set_machine_token(secret, false)
                }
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

/// Returns `true` if the token directly has a service identity or a gateway template. Policies and roles are ignored,
/// because an operator did not attach them for use by local applications.
fn names_services(token: &v1::AclResolvedToken) -> bool {
    token.sources.iter().any(|source| {
        source.role.is_empty()
            && (source.name.starts_with("service identity ")
                || source.name.contains(GATEWAY_TEMPLATE))
    })
}
