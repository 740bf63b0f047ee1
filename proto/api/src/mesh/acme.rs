//! Responses of `/v1/acme/`.

use serde::Deserialize;

/// A certificate in `/v1/acme/certificates`. Times are in RFC 3339 format, or empty if they do not apply.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AcmeCertificateStatusEntry {
    pub name: String,
    pub hostnames: Vec<String>,
    /// URL of the CA's ACME directory.
    pub directory: String,
    pub state: String,
    pub valid_before: String,
    pub renewal_at: String,
    /// Reason ID of the last failure, or empty if there was no failure.
    pub reason: String,
    pub message: String,
    pub failures: u32,
    pub next_attempt: String,
}
