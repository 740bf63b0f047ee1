//! Formats the caller's identity for applications, as an `x-forwarded-client-cert` element or as header variables.
//!
//! Uses Envoy's format. Whether a received header is trusted is decided elsewhere. See `x-forwarded-client-cert` in the
//! Envoy docs, "HTTP header manipulation".

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls_pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use weft_identity::CertificateFields;
use weft_identity::ca::SpiffeId;

/// Number of Base64 characters per PEM line.
const PEM_LINE: usize = 64;

/// Fields of the verified certificate of a client outside the mesh, formatted as header values.
#[derive(Debug)]
pub struct ClientCertificate {
    /// Percent-encoded PEM.
    pub pem: String,
    /// Hex-encoded SHA-256 fingerprint.
    pub fingerprint: String,
    /// Comma-separated URI SANs. `dns_names` uses the same format.
    pub uris: String,
    pub dns_names: String,
    /// Client identity: the first URI SAN, falling back to the first DNS SAN, and then to `CN=` followed by the common
    /// name.
    pub principal: String,
}

impl ClientCertificate {
    #[must_use]
    pub fn new(certificate: &CertificateDer<'_>) -> Self {
        let names = CertificateFields::read(certificate)
            .map(|fields| (fields.uris, fields.dns_names, fields.common_name));
        let (uris, dns_names, common_name) = names.unwrap_or_default();
        // Certificate names are often chosen by the client, so drop names with characters that could terminate a header
        // or list item.
        let list = |mut names: Vec<String>| {
            names.retain(|name| {
                name.bytes()
                    .all(|byte| byte.is_ascii_graphic() && byte != b',')
            });
            names.join(",")
        };
        let uris = list(uris);
        let dns_names = list(dns_names);
        let principal = match uris
            .split(',')
            .chain(dns_names.split(','))
            .find(|name| !name.is_empty())
        {
            Some(name) => name.to_owned(),
            // Ignore a common name that would be trimmed or truncated in a header, because it could then be mistaken
            // for a different name.
            None if common_name.is_empty()
                || common_name.trim() != common_name
                || common_name.contains(char::is_control) =>
            {
                String::new()
            }
            None => format!("CN={common_name}"),
        };
        Self {
            principal,
            pem: pem(std::slice::from_ref(certificate)),
            fingerprint: hex::encode(Sha256::digest(certificate)),
            uris,
            dns_names,
        }
    }
}

/// Formats an `x-forwarded-client-cert` element. `by` is the destination service, and `chain` is the caller's
/// certificate chain, leaf first.
#[must_use]
pub fn element(by: &SpiffeId, chain: &[CertificateDer<'_>], caller: &SpiffeId) -> String {
    let mut out = format!("By={by}");
    if let Some(own) = chain.first() {
        // Writing to a String cannot fail.
        let _ = write!(out, ";Hash={}", hex::encode(Sha256::digest(own)));
        let own = pem(std::slice::from_ref(own));
        let _ = write!(out, ";Cert=\"{own}\";Chain=\"{}\"", pem(chain));
    }
    let _ = write!(out, ";Subject=\"\";URI={caller}");
    out
}

/// Encodes a certificate chain as PEM, percent-encoding everything except letters, digits and dashes.
fn pem(chain: &[CertificateDer<'_>]) -> String {
    let mut out = String::new();
    for certificate in chain {
        out.push_str("-----BEGIN%20CERTIFICATE-----%0A");
        let text = STANDARD.encode(certificate);
        for (at, letter) in text.chars().enumerate() {
            if at > 0 && at % PEM_LINE == 0 {
                out.push_str("%0A");
            }
            match letter {
                '+' => out.push_str("%2B"),
                '/' => out.push_str("%2F"),
                '=' => out.push_str("%3D"),
                letter => out.push(letter),
            }
        }
        out.push_str("%0A-----END%20CERTIFICATE-----%0A");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xfcc_element_contains_caller_identity_and_certificate() {
        let id = |name: &str| {
            SpiffeId::parse(&format!(
                "spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/{name}"
            ))
            .unwrap()
        };
        let bytes: Vec<u8> = (0..50).map(|n| n * 5 + 3).collect();
        let chain = [CertificateDer::from(bytes)];
        let element = element(&id("db"), &chain, &id("web"));
        let parts: Vec<&str> = element.split(';').collect();
        assert!(parts[0].starts_with("By=spiffe://") && parts[0].ends_with("/svc/db"));
        assert_eq!(parts[1].len(), "Hash=".len() + 64);
        assert!(parts[2].starts_with("Cert=\"-----BEGIN%20CERTIFICATE-----%0A"));
        assert!(parts[2].ends_with("%0A-----END%20CERTIFICATE-----%0A\""));
        assert!(parts[5].ends_with("/svc/web"));
        let is_escaped = |letter: char| letter.is_ascii_alphanumeric() || "-%\"=".contains(letter);
        assert!(parts[2].chars().all(is_escaped), "{}", parts[2]);
    }
}
