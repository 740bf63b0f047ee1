//! Reads and writes `acl-tokens.json`, which stores tokens set through the API in the format used by Consul agents.
//!
//! Unknown keys in the file are preserved, and an unreadable file is never overwritten. Secrets are never logged.

use std::error::Error as _;
use std::fmt::Display;
use std::io::{self, ErrorKind};

use serde_json::{Map, Value};
use weft_identity::secret_file::SecretFileError;
use weft_identity::{Secret, SecretFile};

use super::token_slot::TokenSlot;

/// Key that Consul versions before 1.11 used for the recovery token.
const OLD_RECOVERY_KEY: &str = "agent_master";

/// Contents of a tokens file.
#[derive(Default)]
pub(crate) struct SavedTokens(Map<String, Value>);

impl SavedTokens {
    /// Reads a tokens file. A missing or empty file yields no tokens.
    ///
    /// Error messages include the file's path but never its contents.
    pub(crate) fn read(file: &SecretFile) -> io::Result<Self> {
        let Some(content) = file.read().map_err(into_io_error)? else {
            return Ok(Self::default());
        };
        let text = weft_config::read_text_from(content.reveal().as_slice());
        let text = text.map_err(|error| invalid(file, error))?;
        // Some editors start UTF-8 files with a byte-order mark, which JSON does not allow.
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.is_empty() {
            return Ok(Self::default());
        }
        match serde_json::from_str::<Value>(text) {
            Ok(Value::Object(tokens)) => Self::checked(tokens, file),
            Ok(_) => Err(invalid(file, "it is not a JSON object")),
            Err(error) => Err(invalid(file, error)),
        }
    }

    fn checked(tokens: Map<String, Value>, file: &SecretFile) -> io::Result<Self> {
        let is_secret = |value: &Value| value.is_string() || value.is_null();
        let keys = TokenSlot::ALL.map(TokenSlot::key);
        for key in keys.into_iter().chain([OLD_RECOVERY_KEY]) {
            if !tokens.get(key).is_none_or(is_secret) {
                return Err(invalid(file, format!("`{key}` is not a string")));
            }
        }
        Ok(Self(tokens))
    }

    /// Returns the saved token for `slot`, if any, with surrounding whitespace trimmed.
    pub(crate) fn secret(&self, slot: TokenSlot) -> Option<&str> {
        let saved = |key: &str| {
            let secret = self.0.get(key)?.as_str()?.trim();
            (!secret.is_empty()).then_some(secret)
        };
        match slot {
            TokenSlot::AgentRecovery => saved(slot.key()).or_else(|| saved(OLD_RECOVERY_KEY)),
            _ => saved(slot.key()),
        }
    }

    /// Sets the token for `slot`. An empty secret removes the token.
    pub(crate) fn set(&mut self, slot: TokenSlot, secret: &str) {
        if slot == TokenSlot::AgentRecovery {
            self.0.remove(OLD_RECOVERY_KEY);
        }
        if secret.is_empty() {
            self.0.remove(slot.key());
        } else {
            self.0.insert(slot.key().to_owned(), secret.into());
        }
    }

    /// Replaces the file atomically. Only the user that weft runs as can read it.
    pub(crate) fn write(&self, file: &SecretFile) -> io::Result<()> {
        let text = Secret::new(serde_json::to_vec(&self.0)?);
        file.write(text.reveal()).map_err(into_io_error)
    }
}

fn into_io_error(error: SecretFileError) -> io::Error {
    match error.source() {
        Some(cause) => io::Error::other(format!("{error} ({cause})")),
        None => io::Error::other(error),
    }
}

fn invalid(file: &SecretFile, why: impl Display) -> io::Error {
    let path = file.path().display();
    let message =
        format!("{path} is invalid: {why}; correct it, or delete it and set the tokens again");
    io::Error::new(ErrorKind::InvalidData, message)
}
