//! String encoding for secrets in the replicated state that only the servers can decrypt.
//!
//! The string consists of a fixed prefix followed by one copy of the secret per server. Each copy is encrypted to that
//! server's key, using the same scheme as for the mesh CA's key (ADR 21). Callers choose the recipients and enforce
//! access control.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::ca::{self, SealError};
use crate::secret::Secret;
use crate::server_key::ServerKey;

/// Prefix of every sealed string.
const SEALED_PREFIX: &str = "weft sealed for servers 1";
/// Separates a server's public key from the ciphertext for that server.
const SEPARATOR: char = ':';

/// A secret that is encrypted separately for each server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealedText {
    /// Pairs of a recipient's public key and the ciphertext for that recipient.
    copies: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Returns the purpose string used to seal the private key of an `inline-certificate`. The name is lowercased because
/// config entry names are case-insensitive.
#[must_use]
pub fn certificate_purpose(name: &str) -> String {
    format!("inline-certificate {}", name.to_ascii_lowercase())
}

impl SealedText {
    /// Returns `true` if `text` starts with the prefix of a sealed string.
    #[must_use]
    pub fn is_sealed(text: &str) -> bool {
        text.starts_with(SEALED_PREFIX)
    }

    /// Encrypts `secret` to each of `recipients` (uncompressed P-256 points). [`Self::open`] requires the same
    /// `purpose`, which prevents one secret from being substituted for another.
    ///
    /// Fails with [`SealError::PublicKey`] or [`SealError::Randomness`].
    pub fn seal(recipients: &[&[u8]], purpose: &str, secret: &str) -> Result<Self, SealError> {
        let copies = recipients.iter().map(|public_key| {
            let sealed = ca::seal(public_key, purpose.as_bytes(), secret.as_bytes())?;
            Ok((public_key.to_vec(), sealed))
        });
        let copies = copies.collect::<Result<_, SealError>>()?;
        Ok(Self { copies })
    }

    /// Parses the string produced by [`fmt::Display`]. Returns `None` if `text` is not a sealed string or is corrupt.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let copies = text.strip_prefix(SEALED_PREFIX)?.split_ascii_whitespace();
        let copies = copies.map(|copy| {
            let (public_key, sealed) = copy.split_once(SEPARATOR)?;
            let decoded = [public_key, sealed].map(|part| STANDARD.decode(part).ok());
            let [public_key, sealed] = decoded;
            Some((public_key?, sealed?))
        });
        let copies = copies.collect::<Option<_>>()?;
        Some(Self { copies })
    }

    /// Returns `true` if the secret is sealed for exactly this set of public keys.
    #[must_use]
    pub fn is_for(&self, recipients: &[&[u8]]) -> bool {
        let is_recipient = |copy: &(Vec<u8>, Vec<u8>)| recipients.contains(&copy.0.as_slice());
        self.copies.len() == recipients.len() && self.copies.iter().all(is_recipient)
    }

    /// Returns `true` if `public_key` is one of the recipients.
    #[must_use]
    pub fn has_copy_for(&self, public_key: &[u8]) -> bool {
        self.copies.iter().any(|(holder, _)| holder == public_key)
    }

    /// Decrypts the secret with the local server's key.
    ///
    /// Fails with [`SealError::Unopenable`] if the secret was not sealed for this server or has a different purpose.
    pub fn open(&self, key: &ServerKey, purpose: &str) -> Result<Secret<String>, SealError> {
        let mut copies = self.copies.iter();
        let own = copies.find(|(public_key, _)| public_key == key.public_key());
        let (_, sealed) = own.ok_or(SealError::Unopenable)?;
        let opened = key.open(purpose.as_bytes(), sealed)?;
        let text = std::str::from_utf8(opened.reveal()).map_err(|_| SealError::Unopenable)?;
        Ok(Secret::new(text.to_owned()))
    }
}

impl fmt::Display for SealedText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(SEALED_PREFIX)?;
        for (public_key, sealed) in &self.copies {
            let [public_key, sealed] = [public_key, sealed].map(|part| STANDARD.encode(part));
            write!(f, " {public_key}{SEPARATOR}{sealed}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recipients_can_decrypt_sealed_text() {
        let [one, two, other] = [(); 3].map(|()| ServerKey::ephemeral().unwrap());
        let recipients = [one.public_key(), two.public_key()];
        let text = SealedText::seal(&recipients, "certificate a", "the key").unwrap();
        let text = text.to_string();
        assert!(SealedText::is_sealed(&text) && !text.contains("the key"));
        let sealed = SealedText::parse(&text).unwrap();
        assert_eq!(sealed.to_string(), text);
        for key in [&one, &two] {
            let opened = sealed.open(key, "certificate a").unwrap();
            assert_eq!(opened.reveal(), "the key");
        }
        for (key, purpose) in [(&other, "certificate a"), (&one, "certificate b")] {
            let refused = sealed.open(key, purpose).unwrap_err();
            assert_eq!(refused, SealError::Unopenable);
        }
        assert!(sealed.is_for(&[two.public_key(), one.public_key()]));
        assert!(!sealed.is_for(&recipients[..1]));
        assert!(!sealed.is_for(&[one.public_key(), other.public_key()]));
    }

    #[test]
    fn parse_rejects_unsealed_or_corrupt_text() {
        for text in ["", "-----BEGIN PRIVATE KEY-----", "weft sealed 1\nx"] {
            assert!(!SealedText::is_sealed(text) && SealedText::parse(text).is_none());
        }
        for damaged in [" AA==", " AA==:?", " ?:AA=="] {
            assert_eq!(
                SealedText::parse(&format!("{SEALED_PREFIX}{damaged}")),
                None
            );
        }
    }
}
