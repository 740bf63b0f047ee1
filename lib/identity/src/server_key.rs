//! The private key that a server's Raft id is bound to.
//!
//! The key is stored in `raft/server-key.pem` in the data directory. It is generated once and never replaced. Callers
//! decide what a valid signature authorizes.

use std::path::{Path, PathBuf};

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, SigningKey as _};
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;

use crate::files::{self, FileError, PRIVATE_DIRECTORY};
use crate::sealing::SealingKey;
use crate::secret::Secret;
use crate::secret_file::{SecretFile, SecretFileError};

/// Error returned when the server key cannot be loaded or created. No file was replaced.
#[derive(Debug, thiserror::Error)]
pub enum ServerKeyError {
    /// The directory cannot be created.
    #[error(transparent)]
    Directory(#[from] FileError),
    /// The file cannot be read, decrypted or written.
    #[error(transparent)]
    File(#[from] SecretFileError),
    /// The file does not contain an ECDSA P-256 key.
    #[error(
        "{path} is not a P-256 private key; restore it from a backup, or remove it: this server then joins as a new one"
    )]
    Damaged { path: String },
    /// The crypto library failed.
    #[error("cannot generate or use the server key")]
    Crypto(#[source] rcgen::Error),
}

/// A server's ECDSA P-256 key pair.
pub struct ServerKey {
    pair: KeyPair,
    path: PathBuf,
    fresh: bool,
}

impl ServerKey {
    /// Loads `raft/server-key.pem` from `data_dir`, generating the key if the file does not exist. A new file has mode
    /// 0600, is encrypted with `sealing`, and is synced before the key is used.
    ///
    /// Returns a [`ServerKeyError`] on failure. A corrupt file is never overwritten.
    pub fn load_or_create(data_dir: &Path, sealing: &SealingKey) -> Result<Self, ServerKeyError> {
        let directory = data_dir.join("raft");
        files::create_directory(&directory, PRIVATE_DIRECTORY)?;
        Self::at(&SecretFile::new(directory.join("server-key.pem"), sealing))
    }

    /// Like [`Self::load_or_create`], but never writes to disk. Returns `None` if there is no usable key.
    #[must_use]
    pub fn existing(data_dir: &Path, sealing: &SealingKey) -> Option<Self> {
        let file = SecretFile::new(data_dir.join("raft").join("server-key.pem"), sealing);
        Self::from_pem(file.read().ok()??.reveal())
    }

    /// Loads the key from `file`, generating it if the file does not exist. A new file has mode 0600 and is synced
    /// before the key is used. The parent directory must exist.
    ///
    /// Returns a [`ServerKeyError`] on failure. A corrupt file is never overwritten.
    pub fn at(file: &SecretFile) -> Result<Self, ServerKeyError> {
        let path = file.path().to_owned();
        if let Some(pem) = file.read()? {
            let damaged = || ServerKeyError::Damaged {
                path: path.display().to_string(),
            };
            let der = PrivateKeyDer::from_pem_slice(pem.reveal()).map_err(|_| damaged())?;
            let pair = KeyPair::from_der_and_sign_algo(&der, &PKCS_ECDSA_P256_SHA256)
                .map_err(|_| damaged())?;
            file.update()?;
            return Ok(Self {
                pair,
                path,
                fresh: false,
            });
        }
        let pair =
            KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(ServerKeyError::Crypto)?;
        let pem = Secret::new(pair.serialize_pem());
        file.write(pem.reveal().as_bytes())?;
        Ok(Self {
            pair,
            path,
            fresh: true,
        })
    }

    /// Parses a PEM private key. Returns `None` unless it is a P-256 key that can decrypt sealed secrets.
    #[must_use]
    pub fn from_pem(pem: &[u8]) -> Option<Self> {
        let der = PrivateKeyDer::from_pem_slice(pem).ok()?;
        let pair = KeyPair::from_der_and_sign_algo(&der, &PKCS_ECDSA_P256_SHA256).ok()?;
        let key = Self {
            pair,
            path: PathBuf::new(),
            fresh: false,
        };
        let sealed = crate::ca::seal(key.public_key(), b"", b"test").ok()?;
        key.open(b"", &sealed).is_ok().then_some(key)
    }

    /// Returns a short identifier for use in messages: the first 16 hex digits of the SHA-256 of [`Self::public_key`].
    #[must_use]
    pub fn fingerprint(&self) -> String {
        hex::encode(&crate::enrolment::secret_hash(self.public_key())[..8])
    }

    /// Generates an in-memory key for a server that has no data directory.
    ///
    /// Fails with [`ServerKeyError::Crypto`] if key generation fails.
    pub fn ephemeral() -> Result<Self, ServerKeyError> {
        Ok(Self {
            pair: KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(ServerKeyError::Crypto)?,
            path: PathBuf::new(),
            fresh: true,
        })
    }

    /// Decrypts a value that was sealed to this key. `about` must match the associated data used for sealing.
    ///
    /// Returns the same errors as [`crate::ca::open`].
    pub fn open(
        &self,
        about: &[u8],
        sealed: &[u8],
    ) -> Result<Secret<Vec<u8>>, crate::ca::SealError> {
        let key = Secret::new(self.pair.serialize_der());
        crate::ca::open(key.reveal(), about, sealed)
    }

    /// Returns `true` if the key was generated by this process.
    #[must_use]
    pub const fn is_fresh(&self) -> bool {
        self.fresh
    }

    /// Returns the public key as a 65-byte uncompressed point (SEC 1, §2.3.3).
    #[must_use]
    pub fn public_key(&self) -> &[u8] {
        self.pair.public_key_raw()
    }

    /// Signs `message` with ECDSA and SHA-256, and returns the DER-encoded signature.
    ///
    /// Fails with [`ServerKeyError::Crypto`] if the system's random number generator fails.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, ServerKeyError> {
        self.pair.sign(message).map_err(ServerKeyError::Crypto)
    }
}

impl std::fmt::Debug for ServerKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerKey")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

/// Returns `true` if `signature` is a valid signature of `message` for `public_key`. Returns `false` for malformed
/// input.
#[must_use]
pub fn verify(public_key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, public_key)
        .verify(message, signature)
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn server_key_is_created_once_and_produces_valid_signatures() {
        let root = tempfile::tempdir().unwrap();
        let load = || ServerKey::load_or_create(root.path(), &SealingKey::none());
        let first = load().unwrap();
        let again = load().unwrap();
        assert!(first.is_fresh() && !again.is_fresh());
        assert_eq!(
            (first.public_key(), first.public_key().len()),
            (again.public_key(), 65)
        );
        let mode =
            weft_base::platform::file_mode(&root.path().join("raft/server-key.pem")).unwrap();
        assert_eq!(mode & 0o777, 0o600);
        let signature = first.sign(b"join").unwrap();
        assert!(verify(again.public_key(), b"join", &signature));
        assert!(!verify(again.public_key(), b"leave", &signature));
        assert!(
            !verify(b"rubbish", b"join", &signature) && !verify(again.public_key(), b"join", b"")
        );
    }

    #[test]
    fn corrupt_key_file_is_reported_and_not_overwritten() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("raft/server-key.pem");
        files::create_directory(path.parent().unwrap(), PRIVATE_DIRECTORY).unwrap();
        std::fs::write(&path, "half a k").unwrap();
        let (_elsewhere, sealing) = sealing_key();
        // The corrupt file must remain unencrypted even with a sealing key, so that the operator can try to repair it.
        for sealing in [SealingKey::none(), sealing] {
            let error = ServerKey::load_or_create(root.path(), &sealing)
                .unwrap_err()
                .to_string();
            assert!(
                error.contains("server-key.pem") && error.contains("backup"),
                "{error}"
            );
            assert_eq!(std::fs::read_to_string(&path).unwrap(), "half a k");
        }
    }

    /// Returns a sealing key, along with the temporary directory that contains its key file.
    fn sealing_key() -> (tempfile::TempDir, SealingKey) {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("key");
        let data_dir = root.path().join("data");
        files::create_directory(&data_dir, PRIVATE_DIRECTORY).unwrap();
        files::write(&path, "k".repeat(32).as_bytes(), 0o600).unwrap();
        let key = SealingKey::load(&path, &data_dir).unwrap();
        (root, key)
    }

    #[test]
    fn existing_plaintext_key_is_preserved_and_encrypted() {
        let root = tempfile::tempdir().unwrap();
        let (_elsewhere, sealing) = sealing_key();
        let load = |sealing: &SealingKey| ServerKey::load_or_create(root.path(), sealing);
        let first = load(&SealingKey::none()).unwrap();
        let path = root.path().join("raft/server-key.pem");
        assert!(
            std::fs::read_to_string(&path)
                .unwrap()
                .contains("PRIVATE KEY")
        );
        for _ in 0..2 {
            let again = load(&sealing).unwrap();
            assert_eq!(again.public_key(), first.public_key());
            let stored = std::fs::read(&path).unwrap();
            assert!(!stored.windows(11).any(|window| window == b"PRIVATE KEY"));
        }
        // Without the sealing key, loading fails instead of generating a new server key.
        let stored = std::fs::read(&path).unwrap();
        let error = load(&SealingKey::none()).unwrap_err().to_string();
        assert!(error.contains("this agent has no key for it"), "{error}");
        assert_eq!(std::fs::read(&path).unwrap(), stored);
    }
}
