//! Stores leaf certificates and keys on disk, with one encrypted file (0600) per certificate.
//!
//! The agent's encryption key (0600) is stored in the same directory, and is itself encrypted if a sealing key is
//! configured. A file that cannot be decrypted is ignored, and the certificate is requested again.

use std::fs;
use std::path::{Path, PathBuf};

use prost::Message;
use sha2::{Digest as _, Sha256};
use weft_identity::files::{self, FileError, PRIVATE_DIRECTORY, PRIVATE_FILE};
use weft_identity::server_key::{ServerKey, ServerKeyError};
use weft_identity::{SealingKey, Secret, SecretFile, ca};

use super::leaf::{LEAVES_MAX, LeafWithKey};

/// On-disk format of a leaf certificate file.
#[derive(Clone, PartialEq, Message)]
struct StoredLeaf {
    #[prost(string, tag = "1")]
    service: String,
    #[prost(string, tag = "2")]
    key_sec1: String,
    #[prost(string, tag = "3")]
    chain: String,
    #[prost(string, tag = "4")]
    serial: String,
    #[prost(string, tag = "5")]
    uri: String,
    #[prost(int64, tag = "6")]
    not_before: i64,
    #[prost(int64, tag = "7")]
    not_after: i64,
    #[prost(uint64, tag = "8")]
    index: u64,
    #[prost(string, tag = "9")]
    root_id: String,
    #[prost(message, repeated, tag = "10")]
    gateway_keys: Vec<StoredGatewayKey>,
}

/// A private key of an `inline-certificate`.
#[derive(Clone, PartialEq, Message)]
struct StoredGatewayKey {
    #[prost(string, tag = "1")]
    certificate: String,
    #[prost(string, tag = "2")]
    key: String,
}

/// Encryption context. Prevents a file encrypted for another purpose from being decrypted as a leaf certificate.
const SEAL_CONTEXT: &[u8] = b"weft leaf 1";

pub(super) struct LeafStore {
    dir: PathBuf,
    key: ServerKey,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SaveError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Seal(#[from] ca::SealError),
}

fn stored_keys(leaf: &LeafWithKey) -> Vec<StoredGatewayKey> {
    let keys = leaf.gateway_keys.iter();
    let keys = keys.filter_map(|(certificate, key)| {
        Some(StoredGatewayKey {
            certificate: certificate.clone(),
            key: key.as_ref().ok()?.reveal().clone(),
        })
    });
    keys.collect()
}

impl LeafStore {
    pub(super) fn open(dir: &Path, sealing: &SealingKey) -> Result<Self, ServerKeyError> {
        files::create_directory(dir, PRIVATE_DIRECTORY)?;
        let key_file = SecretFile::new(dir.join("sealing-key.pem"), sealing);
        Ok(Self {
            key: ServerKey::at(&key_file)?,
            dir: dir.to_owned(),
        })
    }

    pub(super) fn load(&self) -> Vec<(String, LeafWithKey)> {
        let Ok(files) = fs::read_dir(&self.dir) else {
            return Vec::new();
        };
        let paths = files.filter_map(|file| Some(file.ok()?.path()));
        let leaves = paths.filter(|path| path.extension().is_some_and(|kind| kind == "leaf"));
        leaves
            .take(LEAVES_MAX)
            .filter_map(|path| self.read(&path))
            .collect()
    }

    fn read(&self, path: &Path) -> Option<(String, LeafWithKey)> {
        let opened = files::read(path)
            .ok()
            .and_then(|sealed| self.key.open(SEAL_CONTEXT, &sealed).ok());
        let kept = opened.and_then(|plain| StoredLeaf::decode(plain.reveal().as_slice()).ok());
        let Some(kept) = kept else {
            tracing::warn!(file = %path.display(), "cannot decrypt a stored leaf certificate; requesting a new one");
            return None;
        };
        let leaf = LeafWithKey {
            key_sec1: Secret::new(kept.key_sec1),
            chain: kept.chain,
            serial: kept.serial,
            uri: kept.uri,
            not_before: kept.not_before,
            not_after: kept.not_after,
            index: kept.index,
            root_id: kept.root_id,
            gateway_keys: kept
                .gateway_keys
                .into_iter()
                .map(|stored| (stored.certificate, Ok(Secret::new(stored.key))))
                .collect(),
        };
        Some((kept.service, leaf))
    }

    pub(super) fn save(&self, service: &str, leaf: &LeafWithKey) -> Result<(), SaveError> {
        let mut kept = StoredLeaf {
            service: service.to_owned(),
            key_sec1: leaf.key_sec1.reveal().clone(),
            chain: leaf.chain.clone(),
            serial: leaf.serial.clone(),
            uri: leaf.uri.clone(),
            not_before: leaf.not_before,
            not_after: leaf.not_after,
            index: leaf.index,
            root_id: leaf.root_id.clone(),
            gateway_keys: stored_keys(leaf),
        };
        let plain = Secret::new(kept.encode_to_vec());
        let keys = kept.gateway_keys.iter_mut().map(|stored| &mut stored.key);
        for key in keys.chain([&mut kept.key_sec1]) {
            drop(Secret::new(std::mem::take(key)));
        }
        let sealed = ca::seal(self.key.public_key(), SEAL_CONTEXT, plain.reveal())?;
        Ok(files::write(&self.path(service), &sealed, PRIVATE_FILE)?)
    }

    pub(super) fn remove(&self, service: &str) {
        if let Err(why) = fs::remove_file(self.path(service)) {
            tracing::debug!(error = %why, "cannot delete a stored leaf certificate");
        }
    }

    fn path(&self, service: &str) -> PathBuf {
        let name = hex::encode(Sha256::digest(service.as_bytes()));
        self.dir.join(format!("{}.leaf", &name[..32]))
    }
}
