//! SHA-256 checksums for snapshots.
//!
//! Uses aws-lc rather than `sha2`, because aws-lc falls back to vector instructions on CPUs without SHA extensions.

use aws_lc_rs::digest::{Context, SHA256};

pub(crate) type Sha256Digest = [u8; 32];

/// Incremental SHA-256 hasher.
pub(crate) struct SnapshotChecksum(Context);

impl SnapshotChecksum {
    pub(crate) fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the checksum of all bytes hashed up to this point.
    pub(crate) fn digest(&self) -> Sha256Digest {
        let digest = self.0.clone().finish();
        digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}
