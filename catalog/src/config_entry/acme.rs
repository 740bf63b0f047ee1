//! The `acme-certificate` config entry: a gateway certificate that the servers obtain from a public CA.
//!
//! Defines the entry's fields, validation and secret redaction. The leader orders the certificate. This kind does not
//! exist in Consul.
//!
//! See RFC 8555 (ACME).

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::v1;

use super::ConfigEntryError;
use super::form::{ComputedField, form};
use super::gateway_certificate::HIDDEN;

/// Maximum number of `acme-certificate` entries.
pub const ACME_CERTIFICATES_MAX: usize = 1_024;
/// Maximum size of the state of one certificate in bytes.
pub const ACME_STATE_BYTES_MAX: usize = 256 << 10;
/// Default ACME directory URL (Let's Encrypt).
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Maximum number of host names in a certificate. Matches the limit of Let's Encrypt.
const HOSTNAMES_MAX: usize = 100;
/// Maximum length of a host name (RFC 1035 §2.3.4).
const HOSTNAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

form! {
    /// The config entry `acme-certificate`.
    AcmeCertificate {
        hostnames: Vec<String> = "Hostnames" always,
        /// URL of the certificate authority's directory.
        directory: String = "Directory" always,
        /// `mailto:` addresses at which the CA may contact the account owner.
        contacts: Vec<String> = "Contacts",
        external_account: Option<ExternalAccount> = "EAB",
        /// Certificate profile to request from the CA, such as `shortlived`. If empty, the CA's default profile is
        /// used.
        profile: String = "Profile",
        /// Path, on the servers, of the CA bundle used to verify the ACME directory. Defaults to the system trust
        /// store.
        directory_ca_file: String = "DirectoryCAFile",
        /// Inline PEM alternative to `DirectoryCAFile`.
        directory_ca: String = "DirectoryCA",
        status: ComputedField = "Status",
        meta: BTreeMap<String, String> = "Meta",
    }
}

form! {
    /// External account binding, which links the ACME account to an existing account with the CA (RFC 8555 §7.3.4).
    /// Some CAs require it.
    ExternalAccount {
        key_id: String = "KeyID" always,
        /// The HMAC key, base64url-encoded as provided by the CA.
        hmac_key: String = "HMACKey" always,
    }
}

impl AcmeCertificate {
    pub(crate) fn normalise(&mut self) {
        let mut seen = BTreeSet::new();
        for hostname in &mut self.hostnames {
            hostname.make_ascii_lowercase();
        }
        self.hostnames
            .retain(|hostname| seen.insert(hostname.clone()));
        if self.directory.is_empty() {
            LETS_ENCRYPT.clone_into(&mut self.directory);
        }
        for contact in &mut self.contacts {
            if contact.contains('@') && !contact.contains(':') {
                *contact = format!("mailto:{contact}");
            }
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigEntryError> {
        let refuse = |why: String| Err(ConfigEntryError::invalid(why));
        if self.hostnames.is_empty() || self.hostnames.len() > HOSTNAMES_MAX {
            return refuse(format!(
                "Hostnames: a certificate is for 1 to {HOSTNAMES_MAX} host names, not {}",
                self.hostnames.len()
            ));
        }
        for hostname in &self.hostnames {
            if let Some(why) = hostname_error(hostname) {
                return refuse(format!("Hostnames: {hostname:?} {why}"));
            }
        }
        let host = self.directory.strip_prefix("https://");
        let is_plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
        if !host.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/') && is_plain(rest)) {
            return refuse(format!(
                "Directory: {:?} is not the https:// URL of a certificate authority's directory",
                self.directory
            ));
        }
        for contact in &self.contacts {
            let address = contact.strip_prefix("mailto:");
            if !address.is_some_and(|address| address.contains('@') && is_plain(address)) {
                return refuse(format!(
                    "Contacts: {contact:?} is not an address such as mailto:ops@example.com"
                ));
            }
        }
        if let Some(external) = &self.external_account {
            external.validate()?;
        }
        if !self.directory_ca.is_empty() && !self.directory_ca_file.is_empty() {
            return refuse("DirectoryCA and DirectoryCAFile are mutually exclusive".to_owned());
        }
        if !self.directory_ca.is_empty() && !self.directory_ca.contains("-----BEGIN CERTIFICATE") {
            return refuse(
                "DirectoryCA is not PEM text with a CERTIFICATE: for a path, use DirectoryCAFile"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Returns a copy for API responses, with the external account's HMAC key redacted.
    pub(crate) fn without_key(&self) -> Self {
        let hidden = |external: &ExternalAccount| ExternalAccount {
            hmac_key: HIDDEN.to_owned(),
            ..external.clone()
        };
        Self {
            external_account: self.external_account.as_ref().map(hidden),
            ..self.clone()
        }
    }
}

impl ExternalAccount {
    fn validate(&self) -> Result<(), ConfigEntryError> {
        let refuse = |why: &str| Err(ConfigEntryError::invalid(format!("EAB.{why}")));
        if self.key_id.is_empty() {
            return refuse("KeyID is required: the certificate authority shows it with the key");
        }
        if self.hmac_key == HIDDEN {
            return refuse(
                "HMACKey is the placeholder that weft shows for a hidden key: set the actual key",
            );
        }
        let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"-_+/=".contains(&byte);
        if self.hmac_key.is_empty() || !self.hmac_key.bytes().all(is_base64) {
            return refuse("HMACKey is not a key in base64url, as certificate authorities show it");
        }
        Ok(())
    }
}

/// Returns a copy of the state without the encrypted keys, which only servers can decrypt.
pub(crate) fn without_sealed_keys(state: &v1::AcmeState) -> v1::AcmeState {
    let mut state = state.clone();
    if let Some(account) = &mut state.account {
        account.credentials.clear();
    }
    if let Some(order) = &mut state.order {
        order.keys.clear();
    }
    if let Some(certificate) = &mut state.certificate {
        certificate.keys.clear();
    }
    state
}

/// Returns the reason why a certificate cannot be issued for `hostname`, or `None` if the name is valid. The reason is
/// phrased to follow the host name in an error message.
fn hostname_error(hostname: &str) -> Option<&'static str> {
    if hostname.contains('*') {
        return Some(
            "is a wildcard, which needs a change in the DNS: list the host names, or use file-system-certificate",
        );
    }
    if hostname.parse::<std::net::IpAddr>().is_ok() {
        return Some("is an address: a certificate is for host names");
    }
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(is_allowed)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    if hostname.len() > HOSTNAME_BYTES_MAX || !hostname.split('.').all(is_label) {
        return Some("is not a host name such as api.example.com");
    }
    (!hostname.contains('.')).then_some("has no domain: certificate authorities need one")
}
