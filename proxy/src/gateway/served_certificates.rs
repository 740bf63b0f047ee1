//! Diagnostics that explain why a client might reject a listener's certificates.
//!
//! Each chain is described once per configuration. This module does not select or verify certificates.

use rustls_pki_types::CertificateDer;
use weft_identity::certificate::CertificateFields;

/// Maximum number of DNS names from a certificate to include in an error message.
const NAMES_SHOWN: usize = 3;

/// The certificates of a listener.
#[derive(Debug, Default)]
pub struct ServedCertificates(Vec<ServedChain>);

#[derive(Debug)]
struct ServedChain {
    /// The config entry that provided the chain, such as `inline-certificate shop`.
    source: String,
    names: Vec<String>,
    /// Description of the chain, such as "is self-signed". Appended to `source` to form a sentence.
    description: String,
}

impl ServedCertificates {
    pub(crate) fn add(&mut self, source: &str, chain: &[CertificateDer<'_>]) {
        let chain: Vec<_> = chain.iter().filter_map(CertificateFields::read).collect();
        let Some((leaf, intermediates)) = chain.split_first() else {
            return;
        };
        let issuer = &leaf.issuer;
        let description = if leaf.subject == *issuer {
            "is self-signed".to_owned()
        } else if intermediates.iter().any(|one| one.subject == *issuer) {
            let root = &intermediates.last().unwrap_or(leaf).issuer;
            format!("has a chain that ends at \"{root}\"")
        } else {
            format!("has no intermediate certificate for its issuer \"{issuer}\"")
        };
        self.0.push(ServedChain {
            source: source.to_owned(),
            names: leaf.dns_names.clone(),
            description,
        });
    }

    /// Returns an error message if no certificate is valid for the client's SNI.
    pub(crate) fn name_mismatch(&self, server_name: &str) -> Option<String> {
        let first = self
            .0
            .first()
            .filter(|_| !server_name.is_empty() && self.valid_for(server_name).is_none())?;
        let names = match first.names.len() {
            0 => "no DNS name".to_owned(),
            count => first.names[..count.min(NAMES_SHOWN)].join(", "),
        };
        Some(format!(
            "the client asked for {server_name}, but {} is valid for {names}",
            first.source
        ))
    }

    /// Describes the certificate chain served for `server_name`.
    pub(crate) fn describe(&self, server_name: &str) -> Option<String> {
        let chain = self.valid_for(server_name).or(self.0.first())?;
        Some(format!("{} {}", chain.source, chain.description))
    }

    /// Returns the chain that is valid for `server_name`. A wildcard matches exactly one label (RFC 9525 §6.3).
    fn valid_for(&self, server_name: &str) -> Option<&ServedChain> {
        let parent = server_name.split_once('.').map(|(_, parent)| parent);
        let exact = |chain: &&ServedChain| chain.names.iter().any(|name| name == server_name);
        let wildcard = |chain: &&ServedChain| {
            parent.is_some()
                && chain
                    .names
                    .iter()
                    .any(|name| name.strip_prefix("*.") == parent)
        };
        self.0
            .iter()
            .find(exact)
            .or_else(|| self.0.iter().find(wildcard))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair};

    use super::*;

    fn certificate(subject: &str, issuer: &str) -> CertificateDer<'static> {
        let params = |name: &str| {
            let mut params = CertificateParams::new(["*.shop.example".to_owned()]).unwrap();
            params.distinguished_name.push(DnType::CommonName, name);
            params
        };
        let issuer = Issuer::new(params(issuer), KeyPair::generate().unwrap());
        params(subject)
            .signed_by(&KeyPair::generate().unwrap(), &issuer)
            .unwrap()
            .into()
    }

    fn served(chain: &[(&str, &str)]) -> ServedCertificates {
        let chain: Vec<_> = chain
            .iter()
            .map(|(subject, issuer)| certificate(subject, issuer))
            .collect();
        let mut served = ServedCertificates::default();
        served.add("inline-certificate shop", &chain);
        served
    }

    #[test]
    fn chain_description_reports_missing_or_wrong_intermediate() {
        let missing = "no intermediate certificate for its issuer \"CN=middle\"";
        for (chain, expected) in [
            (&[("leaf", "leaf")][..], "is self-signed"),
            (&[("leaf", "middle")], missing),
            (&[("leaf", "middle"), ("old", "root")], missing),
            (
                &[("leaf", "middle"), ("middle", "root")],
                "ends at \"CN=root\"",
            ),
        ] {
            let text = served(chain).describe("").unwrap();
            assert!(text.ends_with(expected), "{text}");
        }
    }

    #[test]
    fn wildcard_certificate_matches_exactly_one_label() {
        let served = served(&[("leaf", "root")]);
        for (name, is_valid) in [
            ("", true),
            ("www.shop.example", true),
            ("shop.example", false),
            ("a.b.shop.example", false),
        ] {
            assert_eq!(served.name_mismatch(name).is_none(), is_valid, "{name}");
        }
    }
}
