//! Validates mesh leaf certificates issued by an external CA.
//!
//! Checks that an issued certificate matches what was requested. This module does not contact the external CA.

use std::collections::BTreeSet;
use std::time::Duration;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use weft_base::saturating_millis;
use weft_proto::ids::UnixMillis;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::authority::{SignedLeafCertificate, colon_hex, root_facts};
use super::spiffe::SpiffeId;
use super::verify::{PeerRole, TrustBundle, check_form, check_purpose};
use crate::certificate::CertificateFields;
use crate::pki::{BACKDATED, certificates_pem};

/// Maximum number of seconds by which the external CA's clock may be ahead. A revocation cutoff can miss certificates
/// signed up to this long before it.
const AHEAD_SECONDS_MAX: i64 = 60;
/// Margin between the start of a new issuer's validity and the start of its certificates' validity, in case the CA's
/// clock is behind.
const ISSUER_START_MARGIN: Duration = Duration::from_secs(2);

/// The expected contents of a requested leaf certificate.
#[derive(Clone, Copy, Debug)]
pub struct WantedLeaf<'a> {
    pub id: &'a SpiffeId,
    /// Expected DNS and IP SANs.
    pub host_names: &'a [String],
    /// DER-encoded `SubjectPublicKeyInfo`.
    pub public_key: &'a [u8],
    pub lifetime: Duration,
}

/// Error returned when a certificate issued by an external CA fails validation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IssuedLeafError {
    #[error("it is not what was requested: {0}")]
    Differs(String),
    #[error("its chain does not lead to the mesh's root: {0}")]
    Issuer(String),
}

impl WantedLeaf<'_> {
    /// Checks that the leaf of `chain` (PEM, leaf first) matches the request and chains to `root`. The returned
    /// certificate includes the full chain.
    ///
    /// Returns an [`IssuedLeafError`] if either check fails.
    pub fn check_issued(
        &self,
        chain: &str,
        root: &str,
        now: UnixMillis,
    ) -> Result<SignedLeafCertificate, IssuedLeafError> {
        let unreadable = || IssuedLeafError::Differs("it is no certificate".to_owned());
        let issuer = split_certificates(chain).into_iter().nth(1);
        let backdated = issuer.map_or(BACKDATED, |issuer| backdating(&issuer, now));
        let chain = certificates(chain);
        let leaf = chain.first().ok_or_else(unreadable)?;
        let (_, parsed) = X509Certificate::from_der(leaf).map_err(|_| unreadable())?;
        let fields = CertificateFields::read(leaf).ok_or_else(unreadable)?;
        self.check_names(&fields)
            .and_then(|()| self.check_key_and_purpose(&parsed))
            .and_then(|()| self.check_validity(&fields, backdated, now))
            .map_err(IssuedLeafError::Differs)?;
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let algorithms = provider.signature_verification_algorithms.all;
        TrustBundle::new(self.id.trust_domain().clone(), [root])
            .and_then(|roots| roots.check_chain(&chain, PeerRole::Server, now, algorithms))
            .map_err(|why| IssuedLeafError::Issuer(why.to_string()))?;
        Ok(SignedLeafCertificate {
            certificate: certificates_pem(&chain),
            serial: colon_hex(parsed.raw_serial()),
            // Report the start time as if the certificate had the standard backdating, because agents schedule renewal
            // from it.
            not_before: fields.not_before - (BACKDATED - backdated).as_secs().cast_signed(),
            not_after: fields.not_after,
        })
    }

    fn check_names(&self, fields: &CertificateFields) -> Result<(), String> {
        if fields.uris != [self.id.to_string()] {
            return Err(format!("it is for {:?}, not for {}", fields.uris, self.id));
        }
        let normal = |name: &String| match name.parse::<std::net::IpAddr>() {
            Ok(address) => address.to_string(),
            Err(_) => name.to_ascii_lowercase(),
        };
        let wanted: BTreeSet<String> = self.host_names.iter().map(normal).collect();
        let addresses = fields.addresses.iter().map(ToString::to_string);
        let found: BTreeSet<String> = addresses.chain(fields.dns_names.clone()).collect();
        if found == wanted {
            Ok(())
        } else {
            Err(format!("it has the host names {found:?}, not {wanted:?}"))
        }
    }

    fn check_key_and_purpose(&self, leaf: &X509Certificate<'_>) -> Result<(), String> {
        if leaf.public_key().raw != self.public_key {
            return Err("it is for another key".to_owned());
        }
        let is_of_agent = matches!(self.id, SpiffeId::Agent { .. });
        check_form(leaf)
            .and_then(|()| check_purpose(leaf, PeerRole::Server))
            .map_err(|why| why.to_string())?;
        match check_purpose(leaf, PeerRole::Client) {
            // An agent's certificate must not allow client auth, or Envoy would accept it as a mesh client certificate.
            Ok(()) if is_of_agent => Err("a client could use an agent's certificate".to_owned()),
            Err(why) if !is_of_agent => Err(why.to_string()),
            _ => Ok(()),
        }
    }

    /// Checks the validity period. The start must be accurate, because revocation cutoffs and renewals infer the
    /// signing time from it.
    fn check_validity(
        &self,
        fields: &CertificateFields,
        backdated: Duration,
        now: UnixMillis,
    ) -> Result<(), String> {
        let seconds = |span: Duration| i64::try_from(span.as_secs()).unwrap_or(i64::MAX);
        let now = seconds(Duration::from_millis(now.get()));
        let ahead = fields.not_before + seconds(backdated) - now;
        if !(-seconds(BACKDATED)..=AHEAD_SECONDS_MAX).contains(&ahead) {
            return Err(format!(
                "its validity does not begin {} s ago, but {ahead} s later than that: compare the clocks",
                backdated.as_secs()
            ));
        }
        match fields.not_after - now - seconds(self.lifetime) {
            excess if excess > AHEAD_SECONDS_MAX => {
                Err(format!("it is valid for {excess} s too long"))
            }
            _ => Ok(()),
        }
    }
}

/// Returns how far to backdate a certificate from `issuer` (PEM). This is [`BACKDATED`], or less if the issuer itself
/// became valid more recently.
///
/// Vault does not sign certificates that become valid before their issuer, and by default it backdates its roots by
/// only 30 s.
#[must_use]
pub fn backdating(issuer: &str, now: UnixMillis) -> Duration {
    let age = Duration::from_secs(now.get() / 1_000).saturating_sub(start_of(issuer));
    if age < BACKDATED {
        // Use at least one second, because Vault treats zero as a request for its default.
        age.saturating_sub(ISSUER_START_MARGIN)
            .max(Duration::from_secs(1))
    } else {
        BACKDATED
    }
}

/// Returns a revocation cutoff that covers every certificate signed by `issuer` (PEM) up to `now`. The cutoff can be
/// later than `now`, because certificates with reduced [`backdating`] appear newer than they are.
///
/// If the issuer is still signing with reduced backdating, returns the remaining duration of that period as the error.
pub fn cut_off_time(issuer: &str, now: UnixMillis) -> Result<UnixMillis, Duration> {
    let end = start_of(issuer) + BACKDATED;
    let now = Duration::from_millis(now.get());
    if now < end {
        return Err(end - now);
    }
    // Add one second, because certificate timestamps have one-second resolution.
    let time = now.max(end + ISSUER_START_MARGIN + Duration::from_secs(1));
    Ok(UnixMillis(saturating_millis(time)))
}

/// Returns the start of a certificate's validity period, as a duration since the Unix epoch.
fn start_of(certificate: &str) -> Duration {
    let start = root_facts(certificate).and_then(|facts| u64::try_from(facts.not_before).ok());
    Duration::from_secs(start.unwrap_or_default())
}

fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    let all = CertificateDer::pem_slice_iter(pem.as_bytes());
    all.map_while(Result::ok).collect()
}

/// Splits a PEM bundle into individual PEM certificates.
#[must_use]
pub fn split_certificates(pem: &str) -> Vec<String> {
    let all = certificates(pem).into_iter();
    all.map(|der| certificates_pem(&[der])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::{Authority, TrustDomain};
    use crate::pki::create_key;

    const HOUR: Duration = Duration::from_secs(3_600);
    const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

    #[test]
    fn new_issuer_reduces_backdating_and_delays_cutoff() {
        let domain = TrustDomain::parse("11111111-2222-3333-4444-555555555555.consul").unwrap();
        let issuer = Authority::create(&domain, HOUR, NOW).unwrap().certificate;
        let at_age = |seconds: u64| UnixMillis(NOW.get() - 300_000 + seconds * 1_000);
        for (age, backdated, cut_off) in [
            (0, 1, Err(300)),
            (30, 28, Err(270)),
            (299, 297, Err(1)),
            (300, 300, Ok(303)),
            (900, 300, Ok(900)),
        ] {
            assert_eq!(backdating(&issuer, at_age(age)).as_secs(), backdated);
            assert_eq!(
                cut_off_time(&issuer, at_age(age)),
                cut_off.map(at_age).map_err(Duration::from_secs)
            );
        }
    }

    #[test]
    fn issued_certificate_must_match_request() {
        let domain = TrustDomain::parse("11111111-2222-3333-4444-555555555555.consul").unwrap();
        let [ours, other] = [(); 2].map(|()| {
            let pems = Authority::create(&domain, HOUR * 100, NOW).unwrap();
            Authority::load(&pems, &domain, NOW).unwrap()
        });
        let [web, db] = ["web", "db"].map(|name| SpiffeId::service(&domain, "dc1", name).unwrap());
        let [key, other_key] = [(); 2].map(|()| create_key().unwrap().1);
        let names = ["Shop.example".to_owned(), "10.0.0.1".to_owned()];
        let wanted = WantedLeaf {
            id: &web,
            host_names: &names,
            public_key: &key,
            lifetime: HOUR,
        };
        let check = |signer: &Authority, leaf: WantedLeaf<'_>, at: UnixMillis| {
            let signed = signer
                .sign_gateway_leaf(leaf.id, leaf.host_names, leaf.public_key, leaf.lifetime, at)
                .unwrap();
            let checked = wanted.check_issued(&signed.certificate, ours.certificate(), NOW);
            checked.map(|checked| assert_eq!(checked.serial, signed.serial))
        };
        assert_eq!(check(&ours, wanted, NOW), Ok(()));
        let later = UnixMillis(NOW.get() + 270_000);
        for (signer, leaf, at, expected) in [
            (&ours, WantedLeaf { id: &db, ..wanted }, NOW, "svc/db"),
            (
                &ours,
                WantedLeaf {
                    host_names: &names[..1],
                    ..wanted
                },
                NOW,
                "host names",
            ),
            (
                &ours,
                WantedLeaf {
                    public_key: &other_key,
                    ..wanted
                },
                NOW,
                "another key",
            ),
            (
                &ours,
                WantedLeaf {
                    lifetime: HOUR * 2,
                    ..wanted
                },
                NOW,
                "too long",
            ),
            (&ours, wanted, later, "compare the clocks"),
            (&other, wanted, NOW, "does not lead to the mesh's root"),
        ] {
            let refusal = check(signer, leaf, at).unwrap_err().to_string();
            assert!(refusal.contains(expected), "{refusal}");
        }
        assert!(wanted.check_issued("", ours.certificate(), NOW).is_err());
    }
}
