//! Encryption of secrets on disk with a key that is kept elsewhere, so that a copy of the data directory does not reveal
//! them.
//!
//! Owns: the key file (`sealing_key_file`), and the format of sealed data.
//! Never: stores a key, or changes data that it cannot open.
//!
//! Format: a line with the version, the id of the key, a nonce, and the secret in AES-256-GCM. The purpose of the secret
//! is authenticated with it, so that one secret cannot take the place of another.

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

/// Beginning of sealed data of every version. Clear text begins differently: it is PEM or JSON.
const MARK: &[u8] = b"weft sealed ";
/// Beginning of sealed data of this version.
const HEADER: &[u8] = b"weft sealed 1\n";
const KEY_ID_BYTES: usize = 32;
/// HKDF parameters that separate these keys from other uses of the same text.
const SALT: &[u8] = b"weft sealing key 1";
const CIPHER_INFO: &[&[u8]] = &[b"cipher"];
const KEY_ID_INFO: &[&[u8]] = &[b"key id"];

/// Maximum number of keys in a key file.
const KEYS_MAX: usize = 16;
/// Minimum length of a line of the key file.
const LINE_MIN_CHARS: usize = 32;
/// First line of a key file that only decrypts.
const OFF: &str = "none";

/// The keys for secrets on disk. Clones share them. Default: no key.
#[derive(Clone, Default)]
pub struct SealingKey {
    /// In the order of the key file.
    keys: Arc<[Arc<DerivedKey>]>,
    /// Whether the first key encrypts. Otherwise secrets are stored in clear text.
    encrypts: bool,
}

struct DerivedKey {
    id: [u8; KEY_ID_BYTES],
    cipher: LessSafeKey,
}

/// Why the key file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SealingKeyError {
    #[error("sealing_key_file cannot be used")]
    File(#[from] FileError),
    /// The file is not protected, or has no valid key.
    #[error("sealing_key_file: {path} {problem}")]
    Unusable { path: String, problem: String },
}

impl SealingKeyError {
    /// A stable reason id.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        "sealing.key_file"
    }
}

/// Why a secret cannot be decrypted, or encrypted. Completes a sentence about its file, which was not changed.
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
    /// A stable reason id.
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
    /// No key: secrets are stored in clear text, and encrypted ones cannot be read.
    #[must_use]
    pub fn none() -> Self {
        Self::default()
    }

    /// Reads a key file. It has one key per line: 32 bytes in base64 or hexadecimal digits, or any text of at least 32
    /// characters. The first one encrypts, and all of them decrypt. If the first line is `none`, secrets are stored in
    /// clear text again.
    ///
    /// Errors: [`SealingKeyError`], also if the file is in `data_dir` or other users can read it.
    pub fn load(path: &Path, data_dir: &Path) -> Result<Self, SealingKeyError> {
        let unusable = |problem| SealingKeyError::Unusable {
            path: path.display().to_string(),
            problem,
        };
        if let Some(problem) = missing_protection(path, data_dir)? {
            return Err(unusable(problem));
        }
        let bytes = Secret::new(files::read(path)?);
        let text = std::str::from_utf8(bytes.reveal());
        let text = text
            .map_err(|_| unusable("is not a text file; `weft keygen` prints a key".to_owned()))?;
        Self::parse(text).map_err(unusable)
    }

    /// Reads the content of a key file.
    ///
    /// Errors: what is wrong with the text.
    pub fn parse(text: &str) -> Result<Self, String> {
        // Some editors begin a file in UTF-8 with a byte-order mark.
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let mut lines = lines
            .enumerate()
            .filter(|(_, line)| !line.is_empty())
            .peekable();
        let encrypts = lines.next_if(|(_, line)| *line == OFF).is_none();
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

    /// The key `material` before those of a key file, which then only decrypt. If the file begins with `none`, so does this
    /// key.
    #[must_use]
    pub fn before_file(material: &[u8], file: Option<&Self>) -> Self {
        let others = file.iter().flat_map(|file| file.keys.iter().cloned());
        let first = Arc::new(DerivedKey::new(material));
        Self {
            keys: std::iter::once(first).chain(others).collect(),
            encrypts: file.is_none_or(|file| file.encrypts),
        }
    }

    /// Whether secrets are encrypted, rather than stored in clear text.
    #[must_use]
    pub const fn encrypts(&self) -> bool {
        self.encrypts
    }

    fn current(&self) -> Option<&DerivedKey> {
        self.keys.first().map(Arc::as_ref).filter(|_| self.encrypts)
    }

    /// Returns `secret` as it is stored. [`Self::open`] needs the same `purpose`.
    ///
    /// Errors: [`SealingError::Randomness`].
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

    /// Returns the secret in `stored`. Clear text, as earlier versions and Consul store it, is returned unchanged.
    ///
    /// Errors: every [`SealingError`] but [`SealingError::Randomness`].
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

    /// Whether `stored` must be written again: it is in clear text although there is a key, or was encrypted with a key
    /// that is no longer the first one.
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

/// Random material for [`SealingKey::before_file`].
///
/// Errors: [`SealingError::Randomness`].
pub fn random_material() -> Result<Secret<Vec<u8>>, SealingError> {
    let mut material = Secret::new(vec![0; 32]);
    aws_lc_rs::rand::fill(material.reveal_mut()).map_err(|_| SealingError::Randomness)?;
    Ok(material)
}

/// Whether stored data is encrypted, by whatever version and key.
pub(crate) fn is_sealed(stored: &[u8]) -> bool {
    stored.starts_with(MARK)
}

/// The bytes that a key is derived from: those that the line encodes, otherwise its text.
fn key_material(line: &str) -> Secret<Vec<u8>> {
    let decoded = hex::decode(line)
        .ok()
        .or_else(|| STANDARD.decode(line).ok());
    let decoded = decoded.filter(|bytes| bytes.len() == 32);
    Secret::new(decoded.unwrap_or_else(|| line.as_bytes().to_vec()))
}

/// Why the key in `path` would not protect `data_dir`; `None` if it does.
fn missing_protection(path: &Path, data_dir: &Path) -> Result<Option<String>, FileError> {
    let real_path = |path: &Path| {
        path.canonicalize()
            .and_then(|real| Ok((real.metadata()?, real)))
    };
    let (access, key_file) =
        real_path(path).map_err(|cause| FileError::new("read", path, cause))?;
    let (directory, data_dir) = match real_path(data_dir) {
        Ok((directory, real)) => (Some(directory), Some(real)),
        // Before the first start.
        Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => (None, None),
        Err(cause) => return Err(FileError::new("read", data_dir, cause)),
    };
    if data_dir.is_some_and(|data_dir| key_file.starts_with(data_dir)) {
        let problem = "is in data_dir, so that every copy of that directory contains the key for its secrets; move it elsewhere";
        return Ok(Some(problem.to_owned()));
    }
    // The service can read a file of root only through its group, or through an access list, which shows as permission
    // of the group. systemd passes credentials like that (systemd.exec(5), "Credentials").
    let service_user = directory
        .as_ref()
        .map_or_else(platform::effective_user, platform::file_owner);
    let is_of_root = platform::file_owner(&access) == 0 && service_user != 0;
    let allowed = if is_of_root { 0o640 } else { 0o600 };
    let mode = platform::file_mode(&access);
    Ok((mode & 0o077 & !allowed != 0).then(|| {
        let path = path.display();
        format!("can be used by others (mode {mode:04o}); run chmod {allowed:o} {path}")
    }))
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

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
    fn a_secret_opens_only_with_its_key_and_purpose() {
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
    fn changed_and_incomplete_data_never_opens_as_the_secret() {
        let ours = key(KEY);
        let sealed = ours.seal("tokens", b"the secret").unwrap();
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            for stored in [&changed[..], &sealed[..at]] {
                let found = opened(&ours, stored);
                // Without the mark it is not recognized, and the parser of the content refuses it.
                let is_refused = found.is_err() || found.as_deref() == Ok(stored);
                assert!(is_refused, "{at}");
                assert!(at < MARK.len() || opened(&ours, stored).is_err(), "{at}");
            }
        }
    }

    #[test]
    fn a_key_is_the_same_in_every_encoding() {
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
    fn the_first_line_encrypts_and_all_lines_decrypt() {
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
    fn a_file_without_a_valid_key_is_refused_with_the_remedy() {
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
    fn a_key_file_must_be_private_and_outside_the_data_directory() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("data");
        std::fs::create_dir(&data_dir).unwrap();
        let outside = root.path().join("key");
        let inside = data_dir.join("key");
        let linked = root.path().join("linked");
        std::os::unix::fs::symlink(&inside, &linked).unwrap();
        let load = |path: &Path, mode: u32| {
            std::fs::write(path, KEY).unwrap();
            std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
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
        std::fs::set_permissions(&outside, Permissions::from_mode(0o400)).unwrap();
        let binary = SealingKey::load(&outside, &data_dir).unwrap_err();
        assert!(binary.to_string().contains("not a text file"), "{binary}");
    }

    #[test]
    fn a_key_from_elsewhere_encrypts_and_those_of_the_file_decrypt() {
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
