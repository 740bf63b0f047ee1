//! Stores token secrets so that they can be read back (`acl.readable_secrets`, ADR 32).
//!
//! Each secret is encrypted with a single cluster key before it reaches the log, and only that key is encrypted for
//! each server. Adding a server therefore takes one write, regardless of the number of tokens. The HTTP API authorizes
//! reads of secrets.

use std::time::Duration;

use weft_catalog::TOKEN_SECRETS_MIN_VERSION;
use weft_catalog::acl::{ANONYMOUS_ACCESSOR, ANONYMOUS_SECRET};
use weft_identity::{SealedText, SealingKey, Secret};
use weft_proto::v1::{self, acl_command::Op, stamped::Command};

use crate::server_core::ServerCore;

const KEY_PURPOSE: &str = "secrets of tokens";
/// Maximum time that an ACL bootstrap waits for the leader to initialize ACLs and create the encryption key.
const KEY_WAIT: Duration = Duration::from_secs(2);
const KEY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl ServerCore {
    /// Returns the command that updates the stored key to match the configuration and the current servers, or `None` if
    /// it is up to date.
    pub(crate) fn secrets_key_change(&self) -> Option<Command> {
        let state = self.state();
        let stored = state.acl_secrets_key();
        let configured = self.config.acl.readable_secrets;
        let is_wanted = configured.unwrap_or(!stored.is_empty() || !state.acl_initialized());
        if state.cluster_version() < TOKEN_SECRETS_MIN_VERSION || (!is_wanted && stored.is_empty())
        {
            return None;
        }
        let sealed = if is_wanted {
            self.key_sealed_again(stored)?
        } else {
            String::new()
        };
        let key = v1::AclSecretsKey {
            sealed,
            only_new: configured.is_none() && stored.is_empty(),
        };
        Some(Command::Acl(v1::AclCommand {
            op: Some(Op::SecretsKey(key)),
            ..v1::AclCommand::default()
        }))
    }

    /// Encrypts the key for the current servers. Returns `None` if it is up to date or only another server can decrypt
    /// it.
    fn key_sealed_again(&self, stored: &str) -> Option<String> {
        let recipients = self.seal_recipients();
        if recipients.is_empty() || self.is_sealed_for_all(stored) {
            return None;
        }
        let is_reachable =
            |sealed: SealedText| recipients.iter().any(|key| sealed.has_copy_for(key));
        let key = if SealedText::parse(stored).is_some_and(is_reachable) {
            self.open_secret(KEY_PURPOSE, stored)?
        } else {
            // Generate a new key, because there is no key yet or the restored key was encrypted for different servers.
            Secret::new(hex::encode(weft_identity::enrolment::new_secret()?))
        };
        self.seal_secret(KEY_PURPOSE, key.reveal()).ok()
    }

    fn opened_secrets_key(&self) -> Option<SealingKey> {
        let state = self.state();
        let stored =
            Some(state.acl_secrets_key()).filter(|stored| SealedText::is_sealed(stored))?;
        let mut opened = self.secrets_key.lock();
        if opened.as_ref().is_none_or(|(sealed, _)| sealed != stored) {
            let key = SealingKey::parse(self.open_secret(KEY_PURPOSE, stored)?.reveal()).ok()?;
            *opened = Some((stored.to_owned(), key));
        }
        opened.as_ref().map(|(_, key)| key.clone())
    }

    /// Removes the plaintext secret from a command. If secrets are stored, adds the encrypted secret to the command's
    /// token.
    pub(crate) async fn seal_token_secret(&self, command: &mut v1::AclCommand) {
        let secret = Secret::new(std::mem::take(&mut command.secret));
        let token = match &mut command.op {
            Some(Op::TokenSet(token)) => token,
            Some(Op::Bootstrap(v1::AclBootstrap {
                token: Some(token), ..
            })) => {
                let deadline = self.clock.monotonic() + KEY_WAIT;
                while !self.state().acl_initialized() && self.clock.monotonic() < deadline {
                    tokio::time::sleep(KEY_CHECK_INTERVAL).await;
                }
                token
            }
            _ => return,
        };
        self.add_sealed_secret(token, secret.reveal());
    }

    pub(crate) fn add_sealed_secret(&self, token: &mut v1::AclToken, secret: &str) {
        let sealed = self
            .opened_secrets_key()
            .and_then(|key| key.seal(&purpose(token), secret.as_bytes()).ok());
        token.sealed_secret = sealed.unwrap_or_default().into();
    }

    /// Decrypts a token's secret. Returns `None` if the secret is not stored or this server cannot decrypt it.
    pub(crate) fn token_secret(&self, token: &v1::AclToken) -> Option<Secret<String>> {
        if token.accessor_id == ANONYMOUS_ACCESSOR {
            return self
                .opened_secrets_key()
                .map(|_| Secret::new(ANONYMOUS_SECRET.to_owned()));
        }
        if token.sealed_secret.is_empty() {
            return None;
        }
        let opened = self
            .opened_secrets_key()?
            .open(&purpose(token), &token.sealed_secret)
            .ok()?;
        String::from_utf8(opened.reveal().clone())
            .ok()
            .map(Secret::new)
    }
}

fn purpose(token: &v1::AclToken) -> String {
    format!("token {}", token.accessor_id)
}
