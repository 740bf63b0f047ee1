//! Parses X.509 certificates into a plain struct.

use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use rustls_pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// OID of the certificate extension that carries an agent's `MachineGrant`.
///
/// OIDs under 1.2.840.113556.1.8000.2554 are derived from a random UUID and need no registration. Unlike UUID-based
/// OIDs under 2.25, their components are small enough for all TLS libraries.
pub(crate) const GRANT_OID: &[u64] = &[
    1, 2, 840, 113_556, 1, 8_000, 2_554, 2_964, 22_332, 33_915, 18_285, 48_513, 7_461_916,
    11_842_204,
];

/// Fields parsed from a peer's certificate. The certificate must be verified separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFields {
    /// Common name of the subject; empty if there is none.
    pub common_name: String,
    /// Distinguished names, such as `O=Example, CN=Example CA`.
    pub subject: String,
    pub issuer: String,
    /// DNS SANs, in lowercase.
    pub dns_names: Vec<String>,
    pub addresses: Vec<IpAddr>,
    /// All URI SANs, including the SPIFFE id.
    pub uris: Vec<String>,
    /// SHA-256 of the DER-encoded certificate, as 64 hex digits.
    pub fingerprint: String,
    /// SHA-256 of the DER-encoded `SubjectPublicKeyInfo`.
    pub key_hash: Vec<u8>,
    /// Start of the validity period, in Unix seconds.
    pub not_before: i64,
    /// End of the validity period (inclusive), in Unix seconds.
    pub not_after: i64,
    /// The encoded `MachineGrant` from an agent's certificate. Empty if the certificate has no grant.
    pub grant: Vec<u8>,
}

impl CertificateFields {
    /// Parses a certificate. Returns `None` if it is not valid X.509.
    #[must_use]
    pub fn read(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let common_name = certificate
            .subject()
            .iter_common_name()
            .next()
            .and_then(|n| n.as_str().ok());
        let mut facts = Self {
            common_name: common_name.unwrap_or_default().to_owned(),
            subject: certificate.subject().to_string(),
            issuer: certificate.issuer().to_string(),
            dns_names: Vec::new(),
            addresses: Vec::new(),
            uris: Vec::new(),
            fingerprint: hex::encode(digest(&SHA256, der)),
            key_hash: digest(&SHA256, certificate.public_key().raw)
                .as_ref()
                .to_vec(),
            not_before: certificate.validity().not_before.timestamp(),
            not_after: certificate.validity().not_after.timestamp(),
            grant: grant(&certificate).unwrap_or_default(),
        };
        let names = certificate.subject_alternative_name().ok().flatten();
        for name in names
            .map(|extension| &extension.value.general_names)
            .into_iter()
            .flatten()
        {
            match name {
                GeneralName::DNSName(name) => facts.dns_names.push(name.to_ascii_lowercase()),
                GeneralName::URI(uri) => facts.uris.push((*uri).to_owned()),
                GeneralName::IPAddress(bytes) => facts.addresses.extend(address(bytes)),
                _ => {}
            }
        }
        Some(facts)
    }

    /// Parses the first certificate in a PEM file. Returns `None` if the file contains no valid certificate.
    #[must_use]
    pub fn read_pem(pem: &[u8]) -> Option<Self> {
        use rustls_pki_types::pem::PemObject as _;
        Self::read(&CertificateDer::from_pem_slice(pem).ok()?)
    }

    /// Returns `true` if the certificate has expired.
    #[must_use]
    pub fn is_expired(&self, now: weft_proto::ids::UnixMillis) -> bool {
        i64::try_from(now.get() / 1_000).unwrap_or(i64::MAX) > self.not_after
    }

    /// Returns the node name and datacenter of a certificate issued for a join token. Both are parsed from the DNS name
    /// `<node>.client.<dc>.<domain>`.
    #[must_use]
    pub fn agent_node(&self, domain: &str) -> Option<(&str, &str)> {
        let suffix = format!(".{}", domain.trim_matches('.').to_ascii_lowercase());
        self.dns_names.iter().find_map(|name| {
            let (rest, datacenter) = name.strip_suffix(&suffix)?.rsplit_once('.')?;
            let node = rest.strip_suffix(".client").filter(|node| *node != "*")?;
            Some((node, datacenter))
        })
    }

    /// Returns `true` if this is a server certificate for `datacenter`, meaning that it has the DNS name
    /// `server.<dc>.<domain>` or the wildcard `*.<dc>.<domain>`.
    #[must_use]
    pub fn is_server(&self, datacenter: &str, domain: &str) -> bool {
        self.server_datacenters(domain)
            .contains(&datacenter.to_ascii_lowercase())
            || self.dns_names.contains(&server_name(datacenter, domain))
    }

    /// Returns the datacenters for which this is a server certificate, based on its `server.<dc>.<domain>` DNS names.
    #[must_use]
    pub fn server_datacenters(&self, domain: &str) -> Vec<String> {
        let names = self.dns_names.iter();
        names
            .filter_map(|name| server_datacenter(name, domain))
            .map(str::to_owned)
            .collect()
    }
}

/// Extracts the datacenter from `server.<dc>.<domain>` or `*.<dc>.<domain>`. Returns `None` for any other name. `name`
/// must be lowercase.
pub(crate) fn server_datacenter<'n>(name: &'n str, domain: &str) -> Option<&'n str> {
    let domain = domain.trim_matches('.').to_ascii_lowercase();
    let datacenter = name
        .strip_prefix("server.")
        .or_else(|| name.strip_prefix("*."))?
        .strip_suffix(&domain)?
        .strip_suffix('.')?;
    (!datacenter.is_empty() && !datacenter.contains('.')).then_some(datacenter)
}

/// Returns `server.<dc>.<domain>`, in lowercase and without a trailing dot.
#[must_use]
pub fn server_name(datacenter: &str, domain: &str) -> String {
    format!("server.{datacenter}.{}", domain.trim_matches('.')).to_ascii_lowercase()
}

fn grant(certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    let oid = x509_parser::der_parser::Oid::from(GRANT_OID).ok()?;
    let extension = certificate.get_extension_unique(&oid).ok()??;
    let (_, content) = <&[u8]>::from_der(extension.value).ok()?;
    Some(content.to_vec())
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datacenter_is_parsed_only_from_server_or_wildcard_names() {
        for (name, datacenter) in [
            ("server.dc2.consul", Some("dc2")),
            ("*.dc2.consul", Some("dc2")),
            ("*.consul", None),
            ("server.dc2.eu.consul", None),
            ("server.dc2.weft", None),
            ("server.consul", None),
            ("client.dc2.consul", None),
            ("server.dc2.notconsul", None),
        ] {
            assert_eq!(server_datacenter(name, "Consul."), datacenter, "{name}");
        }
    }
}
