//! Remembers which client certificates the servers have refused, for times when they cannot be reached.

use std::collections::BTreeSet;

use http::StatusCode;
use parking_lot::Mutex;
use weft_catalog::REVOKED_NODES_MAX;

/// The keys of the certificates that servers have refused.
#[derive(Default)]
pub(crate) struct RefusedCertificates(Mutex<BTreeSet<Vec<u8>>>);

impl RefusedCertificates {
    /// Returns whether the certificate is refused. `status`: of the servers' response, if there is one.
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
    fn refusal_outlasts_an_outage_but_not_an_undo() {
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
