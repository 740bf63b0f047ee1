//! Fields and validation of the `inline-certificate` and `file-system-certificate` config entries.
//!
//! The certificates themselves are not parsed here.

use std::collections::BTreeMap;

use super::ConfigEntryError;
use super::form::form;

/// Placeholder that replaces a private key in API responses.
pub(crate) const HIDDEN: &str = "hidden: weft keeps private keys to itself";

form! {
    /// The config entries `inline-certificate` and `file-system-certificate`.
    GatewayCertificate {
        certificate: String = "Certificate" always,
        private_key: String = "PrivateKey" always,
        meta: BTreeMap<String, String> = "Meta",
    }
}

impl GatewayCertificate {
    /// Returns a copy for API responses, with the private key redacted.
    pub(crate) fn without_key(&self) -> Self {
        Self {
            private_key: HIDDEN.to_owned(),
            ..self.clone()
        }
    }

    pub(crate) fn validate_inline(&self) -> Result<(), ConfigEntryError> {
        if self.private_key == HIDDEN {
            return Err(ConfigEntryError::invalid(
                "PrivateKey is the placeholder that weft shows for a hidden key: set the actual key",
            ));
        }
        for (name, text, label) in [
            ("Certificate", &self.certificate, "CERTIFICATE-----"),
            ("PrivateKey", &self.private_key, "PRIVATE KEY-----"),
        ] {
            let header = text
                .lines()
                .any(|line| line.starts_with("-----BEGIN ") && line.trim_end().ends_with(label));
            if !header {
                return Err(ConfigEntryError::invalid(format!(
                    "failed to parse {name} PEM: no line \"-----BEGIN … {label}\""
                )));
            }
        }
        Ok(())
    }

    /// Validates a `file-system-certificate`. `PrivateKey` is optional, because CA certificates used for `FrontendTLS`
    /// do not need a key.
    pub(crate) fn validate_files(&self) -> Result<(), ConfigEntryError> {
        if self.certificate.is_empty() {
            return Err(ConfigEntryError::invalid(
                "Certificate is required: a path on the gateway's host",
            ));
        }
        for (name, path) in [
            ("Certificate", &self.certificate),
            ("PrivateKey", &self.private_key),
        ] {
            if path.contains("-----BEGIN") {
                return Err(ConfigEntryError::invalid(format!(
                    "{name} is the path of a file: use inline-certificate for PEM text"
                )));
            }
        }
        Ok(())
    }
}
