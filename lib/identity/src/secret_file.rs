//! Reads and writes files in the data directory that contain a secret.
//!
//! Files are written with mode 0600, and are encrypted if a sealing key is configured. Re-encryption never overwrites a
//! file that cannot be decrypted.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::files::{self, FileError, PRIVATE_FILE};
use crate::sealing::{self, SealingError, SealingKey};
use crate::secret::Secret;

/// A file that contains a secret.
///
/// The file name is authenticated along with the contents. The file can therefore be moved to another directory, but
/// cannot be substituted for a different file.
#[derive(Clone, Debug)]
pub struct SecretFile {
    path: PathBuf,
    key: SealingKey,
}

/// Error returned when a secret file cannot be read or written. The file is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{path} {problem}")]
    Sealing { path: String, problem: SealingError },
}

impl SecretFile {
    #[must_use]
    pub fn new(path: PathBuf, key: &SealingKey) -> Self {
        Self {
            path,
            key: key.clone(),
        }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the file, decrypting it if necessary. Returns `None` if the file does not exist.
    pub fn read(&self) -> Result<Option<Secret<Vec<u8>>>, SecretFileError> {
        let Some(stored) = self.stored()? else {
            return Ok(None);
        };
        let opened = self.key.open(&self.purpose(), stored.reveal());
        opened.map(Some).map_err(|problem| self.failed(problem))
    }

    /// Replaces the file atomically.
    pub fn write(&self, content: &[u8]) -> Result<(), SecretFileError> {
        let sealed = self.key.seal(&self.purpose(), content);
        let sealed = sealed.map_err(|problem| self.failed(problem))?;
        Ok(files::write(&self.path, &sealed, PRIVATE_FILE)?)
    }

    /// Rewrites the file if it is not stored with the current key, for example if it is plaintext or uses an older key.
    ///
    /// Call this only after validating the contents, because an encrypted file cannot be fixed by hand.
    pub fn update(&self) -> Result<(), SecretFileError> {
        let stored = self.stored()?;
        if stored.is_none_or(|stored| !self.key.is_outdated(stored.reveal())) {
            return Ok(());
        }
        match self.read()? {
            Some(content) => self.write(content.reveal()),
            None => Ok(()),
        }
    }

    /// Returns `true` if the file exists and is not encrypted.
    #[must_use]
    pub fn is_clear_text(&self) -> bool {
        let stored = self.stored().ok().flatten();
        stored.is_some_and(|stored| !sealing::is_sealed(stored.reveal()))
    }

    fn stored(&self) -> Result<Option<Secret<Vec<u8>>>, FileError> {
        match files::read(&self.path) {
            Ok(stored) => Ok(Some(Secret::new(stored))),
            Err(error) if error.cause.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn purpose(&self) -> String {
        let name = self.path.file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    fn failed(&self, problem: SealingError) -> SecretFileError {
        SecretFileError::Sealing {
            path: self.path.display().to_string(),
            problem,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes `text` to a key file and loads it.
    fn key(root: &Path, text: &str) -> SealingKey {
        let path = root.join("key");
        let data_dir = root.join("data");
        files::create_directory(&data_dir, 0o700).unwrap();
        files::write(&path, text.as_bytes(), PRIVATE_FILE).unwrap();
        SealingKey::load(&path, &data_dir).unwrap()
    }

    fn content(file: &SecretFile) -> Vec<u8> {
        file.read().unwrap().unwrap().reveal().clone()
    }

    #[test]
    fn plaintext_file_is_readable_and_encrypted_on_update() {
        let root = tempfile::tempdir().unwrap();
        let old = "o".repeat(32);
        let new = "n".repeat(32);
        let path = root.path().join("data/tokens.json");
        let open = |key: &SealingKey| SecretFile::new(path.clone(), key);
        let plain = open(&SealingKey::none());
        let sealed = open(&key(root.path(), &old));
        assert!(sealed.read().unwrap().is_none());
        sealed.update().unwrap();
        assert!(!sealed.is_clear_text());
        plain.write(b"the secret").unwrap();
        weft_base::platform::set_mode(&path, 0o644).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"the secret");

        assert_eq!(content(&sealed), b"the secret");
        assert!(sealed.is_clear_text());
        sealed.update().unwrap();
        assert!(!plain.is_clear_text());
        let bytes = std::fs::read(&path).unwrap();
        assert!(!bytes.windows(6).any(|window| window == b"secret"));
        let mode = weft_base::platform::file_mode(&path).unwrap();
        assert_eq!(
            (mode & 0o777, content(&sealed)),
            (0o600, b"the secret".to_vec())
        );
        sealed.update().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), bytes, "it is up to date");

        // Rotate to a new key, then disable encryption.
        open(&key(root.path(), &format!("{new}\n{old}")))
            .update()
            .unwrap();
        assert_eq!(content(&open(&key(root.path(), &new))), b"the secret");
        open(&key(root.path(), &format!("none\n{new}")))
            .update()
            .unwrap();
        assert_eq!(content(&plain), b"the secret");
    }

    #[test]
    fn undecryptable_file_is_reported_and_not_overwritten() {
        let root = tempfile::tempdir().unwrap();
        let ours = key(root.path(), &"o".repeat(32));
        let path = root.path().join("data/tokens.json");
        SecretFile::new(path.clone(), &ours).write(b"x").unwrap();
        let stored = std::fs::read(&path).unwrap();
        let other = key(root.path(), &"n".repeat(32));
        for (key, expected) in [
            (&other, "a key that is not in sealing_key_file"),
            (&SealingKey::none(), "this agent has no key for it"),
        ] {
            let file = SecretFile::new(path.clone(), key);
            for error in [file.read().unwrap_err(), file.update().unwrap_err()] {
                let error = error.to_string();
                assert!(error.contains("data/tokens.json is encrypted"), "{error}");
                assert!(error.contains(expected), "{error}");
            }
        }
        let renamed = root.path().join("data/keys.json");
        std::fs::copy(&path, &renamed).unwrap();
        assert!(SecretFile::new(renamed, &ours).read().is_err());
        // Simulate a file truncated by a full disk.
        std::fs::write(&path, &stored[..stored.len() - 1]).unwrap();
        let error = SecretFile::new(path.clone(), &ours).read().unwrap_err();
        assert!(error.to_string().contains("damaged"), "{error}");
        assert_eq!(std::fs::read(&path).unwrap(), stored[..stored.len() - 1]);
    }
}
