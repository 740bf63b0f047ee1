//! The keyring file (`serf/local.keyring`). As in Consul, it is a JSON list of base64 keys with the primary key first.
//!
//! The file is written atomically with mode 0600, and can be encrypted with a [`KeyringCipher`]. Keys are never logged.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use zeroize::Zeroizing;

use crate::error::GossipError;
use crate::keyring::{GossipKeyring, KEYS_MAX, KeyringKey};

/// Maximum size of the keyring file, in bytes.
const FILE_MAX_BYTES: u64 = 16 << 10;

/// Encrypts the keyring file, so that a copy of it does not reveal the keys.
pub trait KeyringCipher: fmt::Debug + Send + Sync {
    /// Encrypts the file contents for storage.
    fn encrypt(&self, text: &[u8]) -> io::Result<Vec<u8>>;
    /// Decrypts the stored file contents. Plaintext, as written by Consul, is returned unchanged.
    fn decrypt(&self, stored: &[u8]) -> io::Result<Vec<u8>>;
    /// Returns `true` if `stored` is not in the format that [`Self::encrypt`] currently produces, so that the file must
    /// be rewritten.
    fn is_outdated(&self, stored: &[u8]) -> bool;
}

/// Location of the keyring file and its optional cipher.
pub(crate) struct KeyringFile {
    pub(crate) path: PathBuf,
    pub(crate) cipher: Option<Arc<dyn KeyringCipher>>,
}

impl KeyringFile {
    /// Loads the keyring, or returns `None` if the file does not exist. A valid file with outdated encryption is
    /// rewritten.
    ///
    /// Returns [`GossipError::KeyFile`] if the file cannot be read, or [`GossipError::KeyFileForm`] if it is not a list
    /// of keys.
    pub(crate) fn load(&self) -> Result<Option<GossipKeyring>, GossipError> {
        let length = match std::fs::metadata(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(self.failed("read", error)),
            Ok(meta) => meta.len(),
        };
        if length > FILE_MAX_BYTES {
            return Err(self.malformed(format!("it has {length} bytes")));
        }
        let stored = std::fs::read(&self.path).map_err(|cause| self.failed("read", cause))?;
        let stored = Zeroizing::new(stored);
        let Some(cipher) = &self.cipher else {
            return self.parse(&stored).map(Some);
        };
        let text = cipher.decrypt(&stored);
        let text = Zeroizing::new(text.map_err(|cause| self.failed("read", cause))?);
        let ring = self.parse(&text)?;
        if cipher.is_outdated(&stored) {
            self.save(&ring)?;
        }
        Ok(Some(ring))
    }

    fn parse(&self, text: &[u8]) -> Result<GossipKeyring, GossipError> {
        let malformed = |reason: &str| self.malformed(reason.to_owned());
        let text = std::str::from_utf8(text).map_err(|_| malformed("it is not text"))?;
        let keys =
            parse_string_list(text).ok_or_else(|| malformed("it is not a JSON list of keys"))?;
        let mut ring: Option<GossipKeyring> = None;
        for key in keys {
            let key = KeyringKey::parse(key).map_err(|error| malformed(&error.to_string()))?;
            match &mut ring {
                None => ring = Some(GossipKeyring::new(key)),
                Some(ring) => ring.install(key)?,
            }
        }
        ring.ok_or_else(|| malformed("it holds no key"))
    }

    /// Writes the file atomically and durably.
    ///
    /// On failure, returns [`GossipError::KeyFile`] and leaves the old file in place.
    pub(crate) fn save(&self, ring: &GossipKeyring) -> Result<(), GossipError> {
        self.write(ring)
            .map_err(|cause| self.failed("write", cause))
    }

    fn write(&self, ring: &GossipKeyring) -> io::Result<()> {
        let text = json_list(ring);
        match &self.cipher {
            Some(cipher) => self.replace(&cipher.encrypt(text.as_bytes())?),
            None => self.replace(text.as_bytes()),
        }
    }

    fn replace(&self, content: &[u8]) -> io::Result<()> {
        let directory = self.path.parent().unwrap_or(Path::new("."));
        std::fs::create_dir_all(directory)?;
        weft_base::durable_file::write(&self.path, content)
    }

    fn failed(&self, action: &'static str, cause: io::Error) -> GossipError {
        GossipError::KeyFile {
            action,
            path: self.path.display().to_string(),
            cause,
        }
    }

    fn malformed(&self, reason: String) -> GossipError {
        GossipError::KeyFileForm {
            path: self.path.display().to_string(),
            reason,
        }
    }
}

fn json_list(ring: &GossipKeyring) -> Zeroizing<String> {
    let keys = ring
        .list()
        .iter()
        .map(|key| format!("  \"{}\"", key.reveal()));
    let keys: Vec<Zeroizing<String>> = keys.map(Zeroizing::new).collect();
    let keys: Vec<&str> = keys.iter().map(|key| key.as_str()).collect();
    Zeroizing::new(format!("[\n{}\n]\n", keys.join(",\n")))
}

/// Parses a JSON list of strings. Escape sequences are not supported, because base64 never needs them.
fn parse_string_list(text: &str) -> Option<Vec<&str>> {
    let inside = text.trim().strip_prefix('[')?.strip_suffix(']')?.trim();
    if inside.is_empty() {
        return Some(Vec::new());
    }
    let words = inside.split(',').take(KEYS_MAX + 1);
    words
        .map(|word| word.trim().strip_prefix('"')?.strip_suffix('"'))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

    fn clear(path: PathBuf) -> KeyringFile {
        KeyringFile { path, cipher: None }
    }

    #[test]
    fn keyring_file_round_trips_and_has_mode_0600() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("serf/local.keyring");
        let file = clear(path.clone());
        assert!(file.load().unwrap().is_none());
        let mut ring = GossipKeyring::new(KeyringKey::generate().unwrap());
        ring.install(KeyringKey::generate().unwrap()).unwrap();
        file.save(&ring).unwrap();
        assert_eq!(file.load().unwrap(), Some(ring.clone()));
        let mode = weft_base::platform::file_mode(&path).unwrap();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::write(path.with_file_name(".local.keyring.new"), "left behind").unwrap();
        file.save(&ring).unwrap();
        let names: Vec<_> = std::fs::read_dir(path.parent().unwrap()).unwrap().collect();
        assert_eq!(names.len(), 1, "nothing is left aside");
    }

    #[test]
    fn malformed_file_error_contains_path_but_no_key() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("local.keyring");
        let file = clear(path.clone());
        let cases = [
            "",
            "[]",
            "{}",
            "[\"x\"]",
            &format!("[\"{KEY}\""),
            &format!("[\"{KEY}\", \"c2hvcnQ=\"]"),
        ];
        for text in cases {
            std::fs::write(&path, text).unwrap();
            let error = file.load().unwrap_err();
            assert_eq!(error.reason(), "gossip.key_file_form", "{text:?}");
            let error = error.to_string();
            assert!(
                error.contains("local.keyring") && !error.contains(KEY),
                "{error}"
            );
        }
        std::fs::write(&path, format!("[\"{KEY}\"]")).unwrap();
        assert_eq!(file.load().unwrap().unwrap().list().len(), 1);
    }

    /// Fake cipher that prepends a version byte and flips one bit of every byte.
    #[derive(Debug)]
    struct TestCipher(u8);

    impl KeyringCipher for TestCipher {
        fn encrypt(&self, text: &[u8]) -> io::Result<Vec<u8>> {
            let changed = text.iter().map(|byte| byte ^ 0x80);
            Ok([self.0].into_iter().chain(changed).collect())
        }

        fn decrypt(&self, stored: &[u8]) -> io::Result<Vec<u8>> {
            match stored {
                [b'[', ..] => Ok(stored.to_vec()),
                [version, text @ ..] if *version <= self.0 => {
                    Ok(text.iter().map(|byte| byte ^ 0x80).collect())
                }
                _ => Err(io::Error::other("another key")),
            }
        }

        fn is_outdated(&self, stored: &[u8]) -> bool {
            stored.first() != Some(&self.0)
        }
    }

    #[test]
    fn plaintext_consul_keyring_is_encrypted_on_load() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("local.keyring");
        let file = |version: u8| KeyringFile {
            path: path.clone(),
            cipher: Some(Arc::new(TestCipher(version))),
        };
        // A malformed file must remain in plaintext, so that an operator can fix it.
        let damaged = format!("[\"{KEY}\",]");
        std::fs::write(&path, &damaged).unwrap();
        assert!(file(1).load().is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), damaged);

        std::fs::write(&path, format!("[\"{KEY}\"]")).unwrap();
        for version in [1, 1, 2] {
            let ring = file(version).load().unwrap().unwrap();
            assert_eq!(ring.primary().reveal(), KEY);
            let stored = std::fs::read(&path).unwrap();
            assert_eq!(stored[0], version);
            assert!(!stored.windows(4).any(|window| window == b"AQEB"));
        }
        // An undecryptable file must not be reported as malformed, because that error advises deleting the file, which
        // would lose the keys.
        let error = file(1).load().unwrap_err();
        assert_eq!(error.reason(), "gossip.key_file");
        assert_eq!(std::fs::read(&path).unwrap()[0], 2);
    }
}
