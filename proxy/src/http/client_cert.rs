//! Tells applications the identity of the caller: in an element of `x-forwarded-client-cert`, or by header variables.
//!
//! Owns: the format, which is Envoy's. Never: decides whether a received header is trusted.
//! Source: Envoy docs, "HTTP header manipulation", `x-forwarded-client-cert`.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls_pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use weft_identity::CertificateFields;
use weft_identity::ca::SpiffeId;

/// Length of a line in PEM.
const PEM_LINE: usize = 64;

/// The verified certificate of a client outside the mesh, as values for headers.
#[derive(Debug)]
pub struct ClientCertificate {
    /// Percent-encoded PEM.
    pub pem: String,
    /// SHA-256, in hexadecimal digits.
    pub fingerprint: String,
    /// Separated by commas, like `dns_names`.
    pub uris: String,
    pub dns_names: String,
    /// The first URI, or else the first DNS name, or else `CN=` and the common name.
    pub principal: String,
}

impl ClientCertificate {
    #[must_use]
    pub fn new(certificate: &CertificateDer<'_>) -> Self {
        let names = CertificateFields::read(certificate)
            .map(|fields| (fields.uris, fields.dns_names, fields.common_name));
        let (uris, dns_names, common_name) = names.unwrap_or_default();
        // The owner of a certificate often chooses its names, which must not end a header or a list item.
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
            // A name that a header would shorten could pass for another one.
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

/// Formats an element. `by`: the called service. `chain`: the caller's certificate chain, its own certificate first.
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

/// A certificate chain as PEM, with everything percent-encoded except letters, digits and dashes.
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
    fn a_caller_is_named_with_its_certificate() {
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
