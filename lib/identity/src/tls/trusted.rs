//! Verifies certificates against operator-configured roots.
//!
//! In addition to normal webpki validation, accepts two cases that Go and OpenSSL allow: a certificate that is itself a
//! trusted root, and an X.509 v1 certificate signed directly by a trusted root. In every case, the certificate's key is
//! either trusted or certified by a trusted key. Mesh certificates are verified elsewhere.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::CertificateFields;
use crate::handshake_signatures::{is_signed_by, verify_handshake_signatures};

/// Verifies a server's certificate chain and checks it against the dialed name.
#[derive(Debug)]
pub struct TrustedServers {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    /// If not empty, the certificate must have one of these names instead of the dialed name.
    accepted_names: Vec<AlternativeName>,
}

/// A subject alternative name that identifies a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AlternativeName {
    /// A host name. A certificate with a matching wildcard is valid for the name.
    Hostname(String),
    Uri(String),
}

impl AlternativeName {
    fn is_in(&self, certificate: &CertificateDer<'_>) -> bool {
        let fields = || CertificateFields::read(certificate);
        match self {
            Self::Uri(uri) => fields().is_some_and(|fields| fields.uris.contains(uri)),
            Self::Hostname(name) => match ServerName::try_from(name.as_str()) {
                Ok(name) => verify_name(certificate, &name).is_ok(),
                // A wildcard is not a server name, and matches only the same wildcard.
                Err(_) => fields().is_some_and(|fields| fields.dns_names.contains(name)),
            },
        }
    }
}

impl TrustedServers {
    #[must_use]
    pub fn new(roots: Arc<RootCertStore>, provider: &CryptoProvider) -> Self {
        Self {
            roots,
            algorithms: provider.signature_verification_algorithms,
            accepted_names: Vec::new(),
        }
    }

    /// Accepts a certificate that has any of `names`, instead of the dialed name. An empty list changes nothing.
    #[must_use]
    pub fn accepting(mut self, names: Vec<AlternativeName>) -> Self {
        self.accepted_names = names;
        self
    }

    /// Verifies the certificate chain without checking the server name.
    pub(crate) fn verify_chain(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let usual = ParsedCertificate::try_from(own).and_then(|own| {
            verify_server_cert_signed_by_trust_anchor(
                &own,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )
        });
        usual.or_else(|why| {
            verify_directly(own, KeyPurpose::Server, &self.roots, &self.algorithms, now)
                .unwrap_or(Err(why))
        })
    }
}

/// Checks that an already verified certificate is valid for `name`. X.509 v1 certificates have no SANs, so they always
/// fail this check.
pub(super) fn verify_name(own: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
    let own = ParsedCertificate::try_from(own).map_err(|_| CertificateError::NotValidForName)?;
    verify_server_name(&own, name)
}

impl ServerCertVerifier for TrustedServers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialled: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_chain(end_entity, intermediates, now)?;
        let names = &self.accepted_names;
        if names.is_empty() {
            verify_name(end_entity, dialled)?;
        } else if !names.iter().any(|name| name.is_in(end_entity)) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    verify_handshake_signatures!(algorithms);
}

/// Verifies client certificates.
#[derive(Debug)]
pub struct TrustedClients {
    usual: Arc<dyn ClientCertVerifier>,
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    is_required: bool,
    expiry_grace: Duration,
}

impl TrustedClients {
    /// Creates a verifier. If `is_required` is false, a client certificate is optional, but is still verified when
    /// presented.
    ///
    /// # Errors
    /// Fails if `roots` is empty.
    pub fn new(
        roots: Arc<RootCertStore>,
        provider: &Arc<CryptoProvider>,
        is_required: bool,
    ) -> Result<Self, Error> {
        let usual =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        Ok(Self {
            usual: usual
                .map_err(|why| Error::General(format!("clients cannot be verified: {why}")))?,
            roots,
            algorithms: provider.signature_verification_algorithms,
            is_required,
            expiry_grace: Duration::ZERO,
        })
    }

    /// Makes the verifier accept certificates that expired at most `expiry_grace` ago, provided that the chain was
    /// valid at the time of expiry.
    pub(super) fn with_expiry_grace(self, expiry_grace: Duration) -> Self {
        Self {
            expiry_grace,
            ..self
        }
    }

    /// Returns the certificate's expiry time if it has expired but is still within the grace period.
    fn recent_expiry(&self, own: &CertificateDer<'_>, now: UnixTime) -> Option<UnixTime> {
        if self.expiry_grace.is_zero() {
            return None;
        }
        let (_, certificate) = X509Certificate::from_der(own).ok()?;
        let end = u64::try_from(certificate.validity().not_after.timestamp()).ok()?;
        (now.as_secs().checked_sub(end)? <= self.expiry_grace.as_secs())
            .then(|| UnixTime::since_unix_epoch(Duration::from_secs(end)))
    }
}

impl ClientCertVerifier for TrustedClients {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.usual.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let now = self.recent_expiry(end_entity, now).unwrap_or(now);
        self.usual
            .verify_client_cert(end_entity, intermediates, now)
            .or_else(|why| {
                verify_directly(
                    end_entity,
                    KeyPurpose::Client,
                    &self.roots,
                    &self.algorithms,
                    now,
                )
                .unwrap_or(Err(why))?;
                Ok(ClientCertVerified::assertion())
            })
    }

    verify_handshake_signatures!(algorithms);
}

#[derive(Clone, Copy)]
enum KeyPurpose {
    Server,
    Client,
}

/// Verifies a certificate that is itself a trusted root, or is X.509 v1. Returns `None` if neither case applies.
///
/// A certificate that has a trusted root's key needs no further signature, because the key's holder could sign any
/// certificate anyway. That does not hold for roots with name constraints, so those roots are left to webpki.
fn verify_directly(
    own: &CertificateDer<'_>,
    purpose: KeyPurpose,
    roots: &RootCertStore,
    algorithms: &WebPkiSupportedAlgorithms,
    now: UnixTime,
) -> Option<Result<(), Error>> {
    let (_, certificate) = X509Certificate::from_der(own).ok()?;
    let as_root = webpki::anchor_from_trusted_cert(own).ok()?;
    let is_version_1 = certificate.version().0 == 0;
    let mut unconstrained = roots
        .roots
        .iter()
        .filter(|root| root.name_constraints.is_none());
    let is_trusted = unconstrained.any(|root| {
        let has_signed = || {
            let signed = certificate.tbs_certificate.as_ref();
            let signature = &certificate.signature_value.data;
            // Compare by suffix, because the root's subject is stored without the DER tag and length that the raw
            // issuer name includes.
            certificate.issuer().as_raw().ends_with(&root.subject)
                && is_signed_by(
                    &webpki::spki_for_anchor(root),
                    algorithms.all,
                    signed,
                    signature,
                )
        };
        *root == as_root || is_version_1 && has_signed()
    });
    if is_trusted {
        Some(check_fields(&certificate, purpose, now).map_err(Error::from))
    } else {
        is_version_1.then(|| Err(CertificateError::UnknownIssuer.into()))
    }
}

fn check_fields(
    certificate: &X509Certificate<'_>,
    purpose: KeyPurpose,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    let purposes = certificate
        .extended_key_usage()
        .map_err(|_| CertificateError::BadEncoding)?;
    let is_allowed = purposes.is_none_or(|allowed| match purpose {
        KeyPurpose::Server => allowed.value.any || allowed.value.server_auth,
        KeyPurpose::Client => allowed.value.any || allowed.value.client_auth,
    });
    is_allowed
        .then_some(())
        .ok_or(CertificateError::InvalidPurpose)
}

#[cfg(test)]
mod tests;
