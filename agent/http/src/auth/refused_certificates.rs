//! Caches which client certificates the servers have rejected, for use while the servers are unreachable.

use std::collections::BTreeSet;

use http::StatusCode;
use parking_lot::Mutex;
use weft_catalog::REVOKED_NODES_MAX;

/// Key hashes of the certificates that the servers have rejected.
#[derive(Default)]
pub(crate) struct RefusedCertificates(Mutex<BTreeSet<Vec<u8>>>);

impl RefusedCertificates {
    /// Updates the cache and returns `true` if the certificate is rejected. `status` is the status of the server's
    /// response, or `None` if there was no response.
    pub(crate) fn update(&self, key_hash: &[u8], status: Option<StatusCode>) -> bool {
        let mut keys = self.0.lock();
        match status {
            Some(StatusCode::GONE) => {
                if keys.len() < REVOKED_NODES_MAX {
                    keys.insert(key_hash.to_vec());
                }
                true
            }
            Some(StatusCode::OK) => {
                keys.remove(key_hash);
                false
            }
            _ => keys.contains(key_hash),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_is_cached_until_server_accepts_certificate_again() {
        let refused = RefusedCertificates::default();
        for (status, expected) in [
            (None, false),
            (Some(StatusCode::GONE), true),
            (None, true),
            (Some(StatusCode::INTERNAL_SERVER_ERROR), true),
            (Some(StatusCode::OK), false),
            (None, false),
        ] {
            assert_eq!(refused.update(b"key", status), expected, "{status:?}");
        }
    }
}
