//! The private key that a server's Raft id is bound to.
//!
//! Owns: `raft/server-key.pem` in the data directory: created once, never replaced by another key.
//! Never: decides what a signature permits.

use std::path::{Path, PathBuf};

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, SigningKey as _};
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;

use crate::files::{self, FileError, PRIVATE_DIRECTORY};
use crate::sealing::SealingKey;
use crate::secret::Secret;
use crate::secret_file::{SecretFile, SecretFileError};

/// Why there is no usable key. No file was replaced.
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
    /// Reads `raft/server-key.pem` under `data_dir`, or creates it (mode 0600, synced before it is used). `sealing`
    /// encrypts it.
    ///
    /// Errors: [`ServerKeyError`]; a damaged file is never replaced.
    pub fn load_or_create(data_dir: &Path, sealing: &SealingKey) -> Result<Self, ServerKeyError> {
        let directory = data_dir.join("raft");
        files::create_directory(&directory, PRIVATE_DIRECTORY)?;
        Self::at(&SecretFile::new(directory.join("server-key.pem"), sealing))
    }

    /// As [`Self::load_or_create`], without writing; `None`: there is no usable key.
    #[must_use]
    pub fn existing(data_dir: &Path, sealing: &SealingKey) -> Option<Self> {
        let file = SecretFile::new(data_dir.join("raft").join("server-key.pem"), sealing);
        Self::from_pem(file.read().ok()??.reveal())
    }

    /// Reads the key in `file`, or creates it (mode 0600, synced before it is used). The directory must exist.
    ///
    /// Errors: [`ServerKeyError`]; a damaged file is never replaced.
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

    /// The key in a PEM text; `None` if that is no P-256 key with which secrets can be opened.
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

    /// Names the key in messages: the first 16 hex digits of the SHA-256 of [`Self::public_key`].
    #[must_use]
    pub fn fingerprint(&self) -> String {
        hex::encode(&crate::enrolment::secret_hash(self.public_key())[..8])
    }

    /// A key that is only kept in memory, for a server without a data directory.
    ///
    /// Errors: [`ServerKeyError::Crypto`].
    pub fn ephemeral() -> Result<Self, ServerKeyError> {
        Ok(Self {
            pair: KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(ServerKeyError::Crypto)?,
            path: PathBuf::new(),
            fresh: true,
        })
    }

    /// Decrypts a value that was sealed for this key with the same `about`.
    ///
    /// Errors: as [`crate::ca::open`].
    pub fn open(
        &self,
        about: &[u8],
        sealed: &[u8],
    ) -> Result<Secret<Vec<u8>>, crate::ca::SealError> {
        let key = Secret::new(self.pair.serialize_der());
        crate::ca::open(key.reveal(), about, sealed)
    }

    /// Whether the key was created by this process.
    #[must_use]
    pub const fn is_fresh(&self) -> bool {
        self.fresh
    }

    /// The public key: an uncompressed point, 65 bytes (SEC 1, §2.3.3).
    #[must_use]
    pub fn public_key(&self) -> &[u8] {
        self.pair.public_key_raw()
    }

    /// An ECDSA signature over SHA-256 of `message`, in DER.
    ///
    /// Errors: [`ServerKeyError::Crypto`] when the system gives no randomness.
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

/// Whether `signature` over `message` was made with the private key of `public_key`. Malformed input returns `false`.
#[must_use]
pub fn verify(public_key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, public_key)
        .verify(message, signature)
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn the_server_key_is_created_once_and_signs() {
        let root = tempfile::tempdir().unwrap();
        let load = || ServerKey::load_or_create(root.path(), &SealingKey::none());
        let first = load().unwrap();
        let again = load().unwrap();
        assert!(first.is_fresh() && !again.is_fresh());
        assert_eq!(
            (first.public_key(), first.public_key().len()),
            (again.public_key(), 65)
        );
        let mode = std::fs::metadata(root.path().join("raft/server-key.pem"))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        let signature = first.sign(b"join").unwrap();
        assert!(verify(again.public_key(), b"join", &signature));
        assert!(!verify(again.public_key(), b"leave", &signature));
        assert!(
            !verify(b"rubbish", b"join", &signature) && !verify(again.public_key(), b"join", b"")
        );
    }

    #[test]
    fn a_damaged_file_is_named_and_kept() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("raft/server-key.pem");
        files::create_directory(path.parent().unwrap(), PRIVATE_DIRECTORY).unwrap();
        std::fs::write(&path, "half a k").unwrap();
        let (_elsewhere, sealing) = sealing_key();
        // Not encrypted either: the operator may be able to repair it.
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

    /// A key from a file, and the directory of that file.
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
    fn the_key_of_an_earlier_version_stays_and_is_encrypted() {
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
        // Without the key there is no other identity either.
        let stored = std::fs::read(&path).unwrap();
        let error = load(&SealingKey::none()).unwrap_err().to_string();
        assert!(error.contains("this agent has no key for it"), "{error}");
        assert_eq!(std::fs::read(&path).unwrap(), stored);
    }
}
