//! Types and limits for leaf certificates, including [`LeafWithKey`] and [`LeafError`].

use std::collections::BTreeMap;
use std::time::Duration;

use weft_identity::Secret;

/// Maximum number of services for which an agent keeps leaf certificates.
pub const LEAVES_MAX: usize = 1_024;
/// Maximum backoff after a failed renewal.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Number of seconds by which the CA backdates `not_before`, to tolerate slow clocks.
pub(super) const BACKDATED_SECONDS: i64 = 300;

/// An error from obtaining a leaf certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeafError {
    /// The CA refused to sign.
    #[error("{text}")]
    Refused {
        /// HTTP status code of the CA's response.
        status: u16,
        reason: String,
        /// Error message from the CA.
        text: String,
    },
    /// No server could be reached, and there is no valid cached certificate.
    #[error("no server can be reached to sign a leaf certificate: {0}")]
    Unreachable(String),
    /// Generating the private key failed.
    #[error("cannot generate a private key: the system's random number generator failed")]
    Key,
    /// The agent already holds [`LEAVES_MAX`] certificates.
    #[error("this agent already keeps leaf certificates of {LEAVES_MAX} services, the maximum")]
    TooMany,
}

impl LeafError {
    /// Returns the stable reason ID.
    #[must_use]
    pub fn reason(&self) -> &str {
        match self {
            Self::Refused { reason, .. } => reason,
            Self::Unreachable(_) => "leaf.unreachable",
            Self::Key => "leaf.key",
            Self::TooMany => "leaf.too_many",
        }
    }

    /// Returns `true` if the request's ACL token lacked the required permission.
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
    /// SPIFFE ID of the service.
    pub uri: String,
    /// Start of the validity period, in Unix seconds.
    pub not_before: i64,
    /// End of the validity period (inclusive), in Unix seconds.
    pub not_after: i64,
    /// Index that increases with every new leaf certificate for the service.
    pub index: u64,
    /// ID of the CA root that the certificate chains up to.
    pub root_id: String,
    /// Private keys of the `inline-certificate` entries that the service serves. Only set for gateways.
    pub gateway_keys: GatewayKeys,
}

/// Maps the lowercase name of a config entry to its private key, or to an error message if the key is unavailable.
pub type GatewayKeys = BTreeMap<String, Result<Secret<String>, String>>;

impl LeafWithKey {
    /// Returns the number of seconds between signing and expiry.
    pub(super) fn lifetime_seconds(&self) -> i64 {
        self.not_after.saturating_sub(self.issued()).max(1)
    }

    /// Returns the signing time in Unix seconds.
    pub(super) fn issued(&self) -> i64 {
        self.not_before.saturating_add(BACKDATED_SECONDS)
    }

    /// Returns the signing time in Unix milliseconds.
    pub(super) fn issued_millis(&self) -> u64 {
        let seconds = u64::try_from(self.issued()).unwrap_or_default();
        seconds.saturating_mul(1_000)
    }
}

/// Returns the time, in Unix milliseconds, of the revocation cut-off that invalidates `leaf`. Returns `None` if no
/// cut-off applies.
pub(super) fn cut_off_millis(leaf: &LeafWithKey, ca: &weft_proto::v1::MeshCa) -> Option<u64> {
    let cut_offs = ca.cut_offs.iter().filter(|cut| cut.spiffe_id == leaf.uri);
    let latest = cut_offs.map(|cut| cut.not_issued_before_millis).max();
    latest.filter(|at| *at >= leaf.issued_millis())
}
