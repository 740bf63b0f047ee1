//! Encrypts secrets on disk with a key stored outside the data directory, so that a copy of the directory does not
//! reveal them.
//!
//! This module reads the key file (`sealing_key_file`) and defines the format of sealed data. It never writes keys, and
//! never modifies data that it cannot decrypt.
//!
//! Sealed data consists of a version line, the key id, a nonce and the AES-256-GCM ciphertext. The secret's purpose is
//! authenticated as associated data, which prevents one secret from being substituted for another.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use weft_base::platform;

use crate::files::{self, FileError};
use crate::secret::Secret;

/// Prefix of sealed data in all format versions. Plaintext is PEM or JSON, so it never starts with this prefix.
const SEALED_PREFIX: &[u8] = b"weft sealed ";
/// Header of sealed data in the current format version.
const HEADER: &[u8] = b"weft sealed 1\n";
const KEY_ID_BYTES: usize = 32;
/// HKDF parameters, for domain separation from other uses of the same key material.
const SALT: &[u8] = b"weft sealing key 1";
const CIPHER_INFO: &[&[u8]] = &[b"cipher"];
const KEY_ID_INFO: &[&[u8]] = &[b"key id"];

/// Maximum number of keys in a key file.
const KEYS_MAX: usize = 16;
/// Minimum length of a key in the key file, in characters.
const LINE_MIN_CHARS: usize = 32;
/// If the key file starts with this line, encryption is disabled and its keys are used only for decryption.
const DISABLE_ENCRYPTION_LINE: &str = "none";

/// The keys used to encrypt secrets on disk. Clones share the keys. The default value contains no keys.
#[derive(Clone, Default)]
pub struct SealingKey {
    /// The keys, in the order in which they appear in the key file.
    keys: Arc<[Arc<DerivedKey>]>,
    /// If true, secrets are encrypted with the first key. If false, they are stored in plaintext.
    encrypts: bool,
}

struct DerivedKey {
    id: [u8; KEY_ID_BYTES],
    cipher: LessSafeKey,
}

/// Error returned when the key file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SealingKeyError {
    #[error("sealing_key_file cannot be used")]
    File(#[from] FileError),
    /// The file has an insecure location or permissions, or contains no valid key.
    #[error("sealing_key_file: {path} {problem}")]
    Unusable { path: String, problem: String },
}

impl SealingKeyError {
    /// Returns the stable reason id for this error.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        "sealing.key_file"
    }
}

/// Error returned when a secret cannot be decrypted or encrypted. The message is worded to follow the file's path. The
/// file is left unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealingError {
    #[error(
        "is encrypted, but this agent has no key for it; set sealing_key_file to the file with the key that was used before"
    )]
    NoKey,
    #[error(
        "is encrypted with a key that is not in sealing_key_file: either that key was replaced, or data_dir comes from another machine; add the key that was used before to the file, in a line below the current one"
    )]
    OtherKey,
    #[error(
        "is encrypted but damaged, or has the content of another file; restore it from a backup"
    )]
    Damaged,
    #[error("was encrypted by a newer version of weft; start that version")]
    Version,
    #[error("cannot be encrypted, because the system's random number generator failed")]
    Randomness,
}

impl SealingError {
    /// Returns the stable reason id for this error.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::NoKey => "sealing.no_key",
            Self::OtherKey => "sealing.other_key",
            Self::Damaged => "sealing.damaged",
            Self::Version => "sealing.version",
            Self::Randomness => "sealing.randomness",
        }
    }
}

impl SealingKey {
    /// Creates an instance with no keys, which stores secrets in plaintext and cannot read encrypted secrets.
    #[must_use]
    pub fn none() -> Self {
        Self::default()
    }

    /// Loads a key file.
    ///
    /// The file contains one key per line, either as 32 bytes in base64 or hex, or as any string of at least 32
    /// characters. The first key is used for encryption, and all keys are used for decryption. If the first line is
    /// `none`, secrets are written in plaintext.
    ///
    /// Fails with [`SealingKeyError`] if the file is invalid, is inside `data_dir`, or is readable by other users.
    pub fn load(path: &Path, data_dir: &Path) -> Result<Self, SealingKeyError> {
        let unusable = |problem| SealingKeyError::Unusable {
            path: path.display().to_string(),
            problem,
        };
        if let Some(problem) = key_file_exposure(path, data_dir)? {
            return Err(unusable(problem));
        }
        let bytes = Secret::new(files::read(path)?);
        let text = std::str::from_utf8(bytes.reveal());
        let text = text
            .map_err(|_| unusable("is not a text file; `weft keygen` prints a key".to_owned()))?;
        Self::parse(text).map_err(unusable)
    }

    /// Parses the contents of a key file.
    ///
    /// On failure, returns a description of the problem.
    pub fn parse(text: &str) -> Result<Self, String> {
        // Some editors start UTF-8 files with a byte-order mark.
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let mut lines = lines
            .enumerate()
            .filter(|(_, line)| !line.is_empty())
            .peekable();
        let encrypts = lines
            .next_if(|(_, line)| *line == DISABLE_ENCRYPTION_LINE)
            .is_none();
        let mut keys = Vec::new();
        for (at, line) in lines {
            if line.chars().count() < LINE_MIN_CHARS {
                let line = at + 1;
                return Err(format!(
                    "has no valid key in line {line}: a key has at least {LINE_MIN_CHARS} characters; `weft keygen` prints one"
                ));
            }
            if keys.len() == KEYS_MAX {
                return Err(format!("has more than {KEYS_MAX} keys; remove old ones"));
            }
            keys.push(Arc::new(DerivedKey::new(key_material(line).reveal())));
        }
        if encrypts && keys.is_empty() {
            return Err("is empty; `weft keygen` prints a key for it".to_owned());
        }
        Ok(Self {
            keys: keys.into(),
            encrypts,
        })
    }

    /// Creates a key list with `material` as the encryption key, followed by the keys from `file`, which are used only
    /// for decryption. If the key file starts with `none`, encryption remains disabled.
    #[must_use]
    pub fn before_file(material: &[u8], file: Option<&Self>) -> Self {
        let others = file.iter().flat_map(|file| file.keys.iter().cloned());
        let first = Arc::new(DerivedKey::new(material));
        Self {
            keys: std::iter::once(first).chain(others).collect(),
            encrypts: file.is_none_or(|file| file.encrypts),
        }
    }

    /// Returns `true` if secrets are encrypted rather than stored in plaintext.
    #[must_use]
    pub const fn encrypts(&self) -> bool {
        self.encrypts
    }

    fn current(&self) -> Option<&DerivedKey> {
        self.keys.first().map(Arc::as_ref).filter(|_| self.encrypts)
    }

    /// Encrypts `secret` for storage, or returns it unchanged if encryption is disabled. [`Self::open`] requires the
    /// same `purpose`.
    ///
    /// Fails with [`SealingError::Randomness`] if no nonce can be generated.
    pub fn seal(&self, purpose: &str, secret: &[u8]) -> Result<Vec<u8>, SealingError> {
        let Some(key) = self.current() else {
            return Ok(secret.to_vec());
        };
        let mut nonce = [0_u8; NONCE_LEN];
        aws_lc_rs::rand::fill(&mut nonce).map_err(|_| SealingError::Randomness)?;
        let mut body = secret.to_vec();
        key.cipher
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                key.authenticated(purpose),
                &mut body,
            )
            .map_err(|_| SealingError::Randomness)?;
        Ok([HEADER, &key.id, &nonce, &body].concat())
    }

    /// Decrypts `stored`. Plaintext, as written by Consul and earlier versions, is returned unchanged.
    ///
    /// Can fail with any [`SealingError`] except [`SealingError::Randomness`].
    pub fn open(&self, purpose: &str, stored: &[u8]) -> Result<Secret<Vec<u8>>, SealingError> {
        if !is_sealed(stored) {
            return Ok(Secret::new(stored.to_vec()));
        }
        let rest = match stored.strip_prefix(HEADER) {
            Some(rest) => rest,
            None if stored.len() < HEADER.len() => return Err(SealingError::Damaged),
            None => return Err(SealingError::Version),
        };
        let (id, rest) = rest
            .split_first_chunk::<KEY_ID_BYTES>()
            .ok_or(SealingError::Damaged)?;
        let (nonce, body) = rest
            .split_first_chunk::<NONCE_LEN>()
            .ok_or(SealingError::Damaged)?;
        if self.keys.is_empty() {
            return Err(SealingError::NoKey);
        }
        let key = self.keys.iter().find(|key| key.id == *id);
        let key = key.ok_or(SealingError::OtherKey)?;
        let mut body = Secret::new(body.to_vec());
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let length = key
            .cipher
            .open_in_place(nonce, key.authenticated(purpose), body.reveal_mut())
            .map_err(|_| SealingError::Damaged)?
            .len();
        body.reveal_mut().truncate(length);
        Ok(body)
    }

    /// Returns `true` if `stored` should be rewritten because it does not match the current settings. That is the case
    /// if it is not encrypted with the current key, or if it is encrypted while encryption is disabled.
    #[must_use]
    pub fn is_outdated(&self, stored: &[u8]) -> bool {
        match self.current() {
            Some(key) => {
                let sealed = stored.strip_prefix(HEADER);
                !sealed.is_some_and(|sealed| sealed.starts_with(&key.id))
            }
            None => is_sealed(stored),
        }
    }
}

impl fmt::Debug for SealingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SealingKey")
            .field("keys", &self.keys.len())
            .field("encrypts", &self.encrypts)
            .finish()
    }
}

impl DerivedKey {
    fn new(material: &[u8]) -> Self {
        Self::derive(material).expect("HKDF-SHA-256 can derive up to 8,160 bytes")
    }

    fn derive(material: &[u8]) -> Result<Self, Unspecified> {
        let derived = Salt::new(HKDF_SHA256, SALT).extract(material);
        let cipher = UnboundKey::from(derived.expand(CIPHER_INFO, &AES_256_GCM)?);
        let mut id = [0; KEY_ID_BYTES];
        derived.expand(KEY_ID_INFO, HKDF_SHA256)?.fill(&mut id)?;
        Ok(Self {
            id,
            cipher: LessSafeKey::new(cipher),
        })
    }

    fn authenticated(&self, purpose: &str) -> Aad<Vec<u8>> {
        Aad::from([HEADER, &self.id, purpose.as_bytes()].concat())
    }
}

/// Generates random key material for [`SealingKey::before_file`].
///
/// Fails with [`SealingError::Randomness`] if the random number generator fails.
pub fn random_material() -> Result<Secret<Vec<u8>>, SealingError> {
    let mut material = Secret::new(vec![0; 32]);
    aws_lc_rs::rand::fill(material.reveal_mut()).map_err(|_| SealingError::Randomness)?;
    Ok(material)
}

/// Returns `true` if `stored` is encrypted, with any key or format version.
pub(crate) fn is_sealed(stored: &[u8]) -> bool {
    stored.starts_with(SEALED_PREFIX)
}

/// Returns the key material for a line of the key file. Uses the decoded bytes if the line is 32 bytes in hex or
/// base64, and the raw line otherwise.
fn key_material(line: &str) -> Secret<Vec<u8>> {
    let decoded = hex::decode(line)
        .ok()
        .or_else(|| STANDARD.decode(line).ok());
    let decoded = decoded.filter(|bytes| bytes.len() == 32);
    Secret::new(decoded.unwrap_or_else(|| line.as_bytes().to_vec()))
}

/// Checks the location and permissions of the key file at `path`. Returns a description of the problem, or `None` if
/// the file is adequately protected.
fn key_file_exposure(path: &Path, data_dir: &Path) -> Result<Option<String>, FileError> {
    let unreadable = |cause| FileError::new("read", path, cause);
    let key_file = path.canonicalize().map_err(unreadable)?;
    let data_dir = match data_dir.canonicalize() {
        Ok(real) => Some(real),
        // The data directory does not exist before the first start.
        Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => None,
        Err(cause) => return Err(FileError::new("read", data_dir, cause)),
    };
    if data_dir
        .as_ref()
        .is_some_and(|data_dir| key_file.starts_with(data_dir))
    {
        let problem = "is in data_dir, so that every copy of that directory contains the key for its secrets; move it elsewhere";
        return Ok(Some(problem.to_owned()));
    }
    platform::secret_exposure(path, data_dir.as_deref()).map_err(unreadable)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
    const OTHER: &str = "correct horse battery staple, 7 times";

    fn key(text: &str) -> SealingKey {
        SealingKey::parse(text).unwrap()
    }

    fn opened(key: &SealingKey, stored: &[u8]) -> Result<Vec<u8>, SealingError> {
        key.open("tokens", stored)
            .map(|secret| secret.reveal().clone())
    }

    #[test]
    fn decryption_requires_matching_key_and_purpose() {
        let ours = key(KEY);
        let [sealed, again] = [0, 1].map(|_| ours.seal("tokens", b"the secret").unwrap());
        assert_ne!(sealed, again);
        assert!(!sealed.windows(6).any(|window| window == b"secret"));
        assert_eq!(opened(&ours, &sealed).unwrap(), b"the secret");
        let other = key(OTHER).seal("tokens", b"x").unwrap();
        assert_eq!(opened(&ours, &other), Err(SealingError::OtherKey));
        let none = SealingKey::none();
        assert_eq!(opened(&none, &sealed), Err(SealingError::NoKey));
        let foreign = ours.open("keyring", &sealed).unwrap_err();
        assert_eq!(foreign, SealingError::Damaged);
        let newer = b"weft sealed 2\nand so on";
        assert_eq!(opened(&ours, newer), Err(SealingError::Version));
        assert_eq!(ours.seal("empty", b"").unwrap().len(), sealed.len() - 10);
        assert!(!format!("{ours:?}").contains("AQEB"));
    }

    #[test]
    fn modified_or_truncated_data_does_not_decrypt() {
        let ours = key(KEY);
        let sealed = ours.seal("tokens", b"the secret").unwrap();
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            for stored in [&changed[..], &sealed[..at]] {
                let found = opened(&ours, stored);
                // If the prefix is corrupted, the data is returned as plaintext and is later rejected by the caller's
                // parser.
                let is_refused = found.is_err() || found.as_deref() == Ok(stored);
                assert!(is_refused, "{at}");
                assert!(
                    at < SEALED_PREFIX.len() || opened(&ours, stored).is_err(),
                    "{at}"
                );
            }
        }
    }

    #[test]
    fn hex_and_base64_encodings_yield_same_key() {
        let sealed = key(KEY).seal("tokens", b"x").unwrap();
        let hex = "01".repeat(32);
        for same in [
            &hex,
            &format!("\u{feff}{KEY}\r\n"),
            &format!("\n  {KEY}  \n\n"),
        ] {
            assert_eq!(opened(&key(same), &sealed).unwrap(), b"x", "{same:?}");
        }
    }

    #[test]
    fn first_key_encrypts_and_all_keys_decrypt() {
        let old = key(OTHER).seal("tokens", b"x").unwrap();
        let both = key(&format!("{KEY}\n{OTHER}\n"));
        assert_eq!(opened(&both, &old).unwrap(), b"x");
        assert!(both.is_outdated(&old) && both.is_outdated(b"x"));
        let new = both.seal("tokens", b"x").unwrap();
        assert!(!both.is_outdated(&new));
        assert_eq!(opened(&key(KEY), &new).unwrap(), b"x");

        let off = key(&format!("none\n{KEY}"));
        assert_eq!(opened(&off, &new).unwrap(), b"x");
        assert_eq!(off.seal("tokens", b"x").unwrap(), b"x");
        assert!(off.is_outdated(&new) && !off.is_outdated(b"x"));
        assert!(both.encrypts() && !off.encrypts() && !key("none").encrypts());
    }

    #[test]
    fn invalid_key_file_is_rejected_with_helpful_message() {
        let many = format!("{KEY}\n").repeat(KEYS_MAX + 1);
        for (text, expected) in [
            ("", "is empty; `weft keygen`"),
            ("\n \n", "is empty"),
            ("hunter2", "line 1: a key has at least 32 characters"),
            (&*format!("{KEY}\n\nnone"), "line 3"),
            (&*many, "more than 16 keys"),
        ] {
            let error = SealingKey::parse(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
            assert!(
                !error.contains("hunter2") && !error.contains(KEY),
                "{error}"
            );
        }
    }

    #[test]
    fn key_file_must_be_private_and_outside_data_directory() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("data");
        std::fs::create_dir(&data_dir).unwrap();
        let outside = root.path().join("key");
        let inside = data_dir.join("key");
        let linked = root.path().join("linked");
        platform::create_symlink(&inside, &linked).unwrap();
        let load = |path: &Path, mode: u32| {
            std::fs::write(path, KEY).unwrap();
            platform::set_mode(path, mode).unwrap();
            SealingKey::load(path, &data_dir).map_err(|error| error.to_string())
        };
        assert!(load(&outside, 0o600).unwrap().encrypts());
        for mode in [0o604, 0o620, 0o644, 0o660] {
            let error = load(&outside, mode).unwrap_err();
            assert!(error.contains("run chmod 600"), "{error}");
        }
        for path in [&inside, &linked] {
            let error = load(path, 0o600).unwrap_err();
            assert!(error.contains("move it elsewhere"), "{error}");
        }
        let missing = SealingKey::load(&root.path().join("missing"), &data_dir).unwrap_err();
        assert!(matches!(missing, SealingKeyError::File(_)), "{missing}");
        std::fs::write(&outside, [0xff; 32]).unwrap();
        platform::set_mode(&outside, 0o400).unwrap();
        let binary = SealingKey::load(&outside, &data_dir).unwrap_err();
        assert!(binary.to_string().contains("not a text file"), "{binary}");
    }

    #[test]
    fn external_key_encrypts_and_file_keys_only_decrypt() {
        let old = key(KEY).seal("a", b"secret").unwrap();
        let both = SealingKey::before_file(b"from elsewhere", Some(&key(KEY)));
        assert!(both.is_outdated(&old));
        assert_eq!(both.open("a", &old).unwrap().reveal(), b"secret");
        let new = both.seal("a", b"secret").unwrap();
        assert_eq!(
            key(KEY).open("a", &new).unwrap_err(),
            SealingError::OtherKey
        );
        let leaving = SealingKey::before_file(b"from elsewhere", Some(&key("none")));
        assert_eq!(leaving.open("a", &new).unwrap().reveal(), b"secret");
        assert_eq!(leaving.seal("a", b"secret").unwrap(), b"secret");
        assert!(SealingKey::before_file(b"from elsewhere", None).encrypts());
    }
}
