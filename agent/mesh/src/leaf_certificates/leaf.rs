//! A leaf certificate with its key, and why there may be none.
//!
//! Owns: [`LeafWithKey`], [`LeafError`] and the limits that apply to all of them. Never: requests or stores one.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_identity::Secret;

/// Maximum number of services for which an agent keeps leaf certificates.
pub const LEAVES_MAX: usize = 1_024;
/// Longest backoff after a failed renewal.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// The CA sets `not_before` this long before the time of signing, to tolerate clocks that are slow.
pub(super) const BACKDATED_SECONDS: i64 = 300;

/// Why there is no leaf certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeafError {
    /// The CA refused to sign.
    #[error("{text}")]
    Refused {
        /// HTTP status of the refusal.
        status: u16,
        reason: String,
        /// Explanation by the CA.
        text: String,
    },
    /// No server could be reached, and no earlier certificate is valid.
    #[error("no server can be reached to sign a leaf certificate: {0}")]
    Unreachable(String),
    /// Generating the private key failed.
    #[error("cannot generate a private key: the system's random number generator failed")]
    Key,
    /// The agent already keeps [`LEAVES_MAX`] certificates.
    #[error("this agent already keeps leaf certificates of {LEAVES_MAX} services, the maximum")]
    TooMany,
}

impl LeafError {
    /// The stable reason id.
    #[must_use]
    pub fn reason(&self) -> &str {
        match self {
            Self::Refused { reason, .. } => reason,
            Self::Unreachable(_) => "leaf.unreachable",
            Self::Key => "leaf.key",
            Self::TooMany => "leaf.too_many",
        }
    }

    /// Whether the ACL token of the request lacked a permission.
    pub(super) fn is_denied(&self) -> bool {
        matches!(self, Self::Refused { status: 403, .. })
    }
}

/// A leaf certificate with its private key.
#[derive(Clone, Debug)]
pub struct LeafWithKey {
    /// Private key in PEM format, as `EC PRIVATE KEY` (SEC 1).
    pub key_sec1: Secret<String>,
    /// Certificate chain in PEM format: the leaf certificate, then cross-signed intermediates.
    pub chain: String,
    /// Serial number in the format `aa:bb:…`.
    pub serial: String,
    /// SPIFFE id of the service.
    pub uri: String,
    /// First second in which it is valid, Unix time.
    pub not_before: i64,
    /// Last second in which it is valid, Unix time.
    pub not_after: i64,
    /// Increases with every new leaf certificate of the service.
    pub index: u64,
    /// Id of the CA root that it chains up to.
    pub root_id: String,
    /// For gateways: the private keys of the `inline-certificate` entries that they serve.
    pub gateway_keys: GatewayKeys,
}

/// Private keys by the name of their config entry in lowercase, or why there is none.
pub type GatewayKeys = BTreeMap<String, Result<Secret<String>, String>>;

impl LeafWithKey {
    /// Time between signing and expiry.
    pub(super) fn lifetime_seconds(&self) -> i64 {
        self.not_after.saturating_sub(self.issued()).max(1)
    }

    /// When it was signed, in Unix time.
    pub(super) fn issued(&self) -> i64 {
        self.not_before.saturating_add(BACKDATED_SECONDS)
    }

    /// When it was signed, in Unix milliseconds.
    pub(super) fn issued_millis(&self) -> u64 {
        let seconds = u64::try_from(self.issued()).unwrap_or_default();
        seconds.saturating_mul(1_000)
    }
}

/// The time of the cut-off that makes the certificate invalid, in Unix milliseconds; `None`: it is valid.
pub(super) fn cut_off_millis(leaf: &LeafWithKey, ca: &weft_proto::v1::MeshCa) -> Option<u64> {
    let cut_offs = ca.cut_offs.iter().filter(|cut| cut.spiffe_id == leaf.uri);
    let latest = cut_offs.map(|cut| cut.not_issued_before_millis).max();
    latest.filter(|at| *at >= leaf.issued_millis())
}
