//! The checksum of snapshots.
//!
//! Owns: the choice of the library. On a CPU without SHA instructions, aws-lc uses vector instructions and `sha2` does not.

use aws_lc_rs::digest::{Context, SHA256};

pub(crate) type Sha256Digest = [u8; 32];

/// SHA-256 of bytes that arrive in pieces.
pub(crate) struct SnapshotChecksum(Context);

impl SnapshotChecksum {
    pub(crate) fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The checksum of the bytes so far.
    pub(crate) fn digest(&self) -> Sha256Digest {
        let digest = self.0.clone().finish();
        digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}
