//! Secrets in the replicated state that only the servers can decrypt, as text.
//!
//! Owns: the format: a mark, then the secret for each server. Each copy is sealed for that server's own key, as the key of
//! the mesh's CA is (ADR 21).
//! Never: knows which servers there are, or who may read a secret.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::ca::{self, SealError};
use crate::secret::Secret;
use crate::server_key::ServerKey;

/// Beginning of every sealed text.
const MARK: &str = "weft sealed for servers 1";
/// Between the public key of a server and the secret that is sealed for it.
const SEPARATOR: char = ':';

/// A secret, sealed once for each server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealedText {
    /// Public keys, each with the secret that is sealed for it.
    copies: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Purpose of the private key of an `inline-certificate`. Names of config entries have no case.
#[must_use]
pub fn certificate_purpose(name: &str) -> String {
    format!("inline-certificate {}", name.to_ascii_lowercase())
}

impl SealedText {
    /// Whether a text was made by this module.
    #[must_use]
    pub fn is_sealed(text: &str) -> bool {
        text.starts_with(MARK)
    }

    /// Seals `secret` for the holders of these public keys (uncompressed points of P-256). [`Self::open`] needs the same
    /// `purpose`, so that one secret cannot take the place of another.
    ///
    /// Errors: [`SealError::PublicKey`], [`SealError::Randomness`].
    pub fn seal(recipients: &[&[u8]], purpose: &str, secret: &str) -> Result<Self, SealError> {
        let copies = recipients.iter().map(|public_key| {
            let sealed = ca::seal(public_key, purpose.as_bytes(), secret.as_bytes())?;
            Ok((public_key.to_vec(), sealed))
        });
        let copies = copies.collect::<Result<_, SealError>>()?;
        Ok(Self { copies })
    }

    /// Reads what [`fmt::Display`] has written; `None`: the text is not sealed, or damaged.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let copies = text.strip_prefix(MARK)?.split_ascii_whitespace();
        let copies = copies.map(|copy| {
            let (public_key, sealed) = copy.split_once(SEPARATOR)?;
            let decoded = [public_key, sealed].map(|part| STANDARD.decode(part).ok());
            let [public_key, sealed] = decoded;
            Some((public_key?, sealed?))
        });
        let copies = copies.collect::<Option<_>>()?;
        Some(Self { copies })
    }

    /// Whether exactly the holders of these public keys can open it.
    #[must_use]
    pub fn is_for(&self, recipients: &[&[u8]]) -> bool {
        let is_recipient = |copy: &(Vec<u8>, Vec<u8>)| recipients.contains(&copy.0.as_slice());
        self.copies.len() == recipients.len() && self.copies.iter().all(is_recipient)
    }

    /// Whether the holder of this public key can open it.
    #[must_use]
    pub fn has_copy_for(&self, public_key: &[u8]) -> bool {
        self.copies.iter().any(|(holder, _)| holder == public_key)
    }

    /// Decrypts the secret with a server's own key.
    ///
    /// Errors: [`SealError::Unopenable`] if it is sealed for other servers, or for another purpose.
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
        f.write_str(MARK)?;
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
    fn only_the_recipients_open_a_sealed_text() {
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
    fn other_texts_are_not_sealed() {
        for text in ["", "-----BEGIN PRIVATE KEY-----", "weft sealed 1\nx"] {
            assert!(!SealedText::is_sealed(text) && SealedText::parse(text).is_none());
        }
        for damaged in [" AA==", " AA==:?", " ?:AA=="] {
            assert_eq!(SealedText::parse(&format!("{MARK}{damaged}")), None);
        }
    }
}
