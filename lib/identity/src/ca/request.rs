//! Certificate signing requests (CSRs) for leaf certificates. The CA uses only the public key, and the signature that
//! proves possession of the private key.

use aws_lc_rs::encoding::{AsDer, EcPrivateKeyRfc5915Der};
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, UnparsedPublicKey,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256, SanType};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateSigningRequestDer, PrivateKeyDer};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_SIG_ECDSA_WITH_SHA256,
};
use x509_parser::prelude::FromDer as _;

use super::seal::SealError;
use crate::pki::pem_block;
use crate::secret::Secret;

/// Maximum size of a CSR in PEM or DER. This is about ten times the size of a typical P-256 CSR.
pub const CSR_BYTES_MAX: usize = 16 << 10;
/// Length of an uncompressed P-256 point, in bytes (SEC 1, §2.3.3).
const POINT_BYTES: usize = 65;

/// Error returned when a CSR is rejected. The sender must create a new CSR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CsrError {
    #[error("the certificate request has more than {CSR_BYTES_MAX} bytes")]
    TooLarge,
    /// The CSR is not valid PKCS#10, or has trailing data.
    #[error("the certificate request is not a PKCS#10 request in PEM or DER")]
    Malformed,
    /// The public key is not an ECDSA P-256 key.
    #[error("the certificate request is not for an ECDSA P-256 key")]
    Key,
    /// The CSR is not signed with ECDSA and SHA-256.
    #[error("the certificate request is not signed with ECDSA and SHA-256")]
    Algorithm,
    /// The signature does not match the CSR's public key, so the sender may not hold the private key.
    #[error("the certificate request is not signed by the key that it is for")]
    Signature,
}

impl CsrError {
    /// Returns the stable reason id for this error.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::TooLarge => "ca.csr.too_large",
            Self::Malformed => "ca.csr.malformed",
            Self::Key => "ca.csr.key",
            Self::Algorithm => "ca.csr.algorithm",
            Self::Signature => "ca.csr.signature",
        }
    }
}

/// Verifies a CSR's signature and returns its public key as a DER-encoded `SubjectPublicKeyInfo`. The names, extensions
/// and attributes in the CSR are ignored.
///
/// Returns a [`CsrError`] if the CSR is invalid.
pub fn csr_public_key(csr: &[u8]) -> Result<Vec<u8>, CsrError> {
    if csr.len() > CSR_BYTES_MAX {
        return Err(CsrError::TooLarge);
    }
    let der = if csr.starts_with(b"-----BEGIN") {
        CertificateSigningRequestDer::from_pem_slice(csr).map_err(|_| CsrError::Malformed)?
    } else {
        CertificateSigningRequestDer::from(csr)
    };
    let (rest, request) =
        X509CertificationRequest::from_der(&der).map_err(|_| CsrError::Malformed)?;
    if !rest.is_empty() {
        return Err(CsrError::Malformed);
    }
    let info = &request.certification_request_info;
    let key = &info.subject_pki;
    let curve = key
        .algorithm
        .parameters
        .as_ref()
        .and_then(|curve| curve.as_oid().ok());
    let point = key.subject_public_key.data.as_ref();
    if key.algorithm.algorithm != OID_KEY_TYPE_EC_PUBLIC_KEY
        || curve != Some(OID_EC_P256)
        || point.len() != POINT_BYTES
    {
        return Err(CsrError::Key);
    }
    if request.signature_algorithm.algorithm != OID_SIG_ECDSA_WITH_SHA256 {
        return Err(CsrError::Algorithm);
    }
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point)
        .verify(info.raw, &request.signature_value.data)
        .map_err(|_| CsrError::Signature)?;
    Ok(key.raw.to_vec())
}

/// Converts a CSR accepted by [`csr_public_key`] to PEM.
#[must_use]
pub fn csr_pem(csr: &[u8]) -> String {
    let der = CertificateSigningRequestDer::from_pem_slice(csr).ok();
    let der = der.filter(|_| csr.starts_with(b"-----BEGIN"));
    pem_block("CERTIFICATE REQUEST", der.as_deref().unwrap_or(csr))
}

/// Extracts the SEC 1 point from a public key returned by [`csr_public_key`]. The point can be used to encrypt a secret
/// for the requester.
#[must_use]
pub fn csr_public_point(public_key: &[u8]) -> &[u8] {
    // The point occupies the last bytes of the `SubjectPublicKeyInfo`.
    &public_key[public_key.len().saturating_sub(POINT_BYTES)..]
}

/// A new private key and a certificate request for it.
#[derive(Clone, Debug)]
pub struct KeyAndRequest {
    /// The private key in PKCS#8 PEM format.
    pub key: Secret<String>,
    /// The private key in SEC 1 PEM format (`EC PRIVATE KEY`), as returned by Consul's API.
    pub key_sec1: Secret<String>,
    /// The CSR in PKCS#10 DER format.
    pub request: Vec<u8>,
}

impl KeyAndRequest {
    /// Decrypts a value that was sealed to this request's public key.
    ///
    /// Returns the same errors as [`super::open`].
    pub fn open(&self, about: &[u8], sealed: &[u8]) -> Result<Secret<Vec<u8>>, SealError> {
        let der = PrivateKeyDer::from_pem_slice(self.key.reveal().as_bytes());
        let der = der.map_err(|_| SealError::PrivateKey)?;
        super::open(der.secret_der(), about, sealed)
    }
}

/// Generates an ECDSA P-256 key and a CSR for `uri`. The URI is used only by external CAs.
///
/// Fails if the system's random number generator fails.
pub fn create_request(uri: &str) -> Result<KeyAndRequest, rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.subject_alt_names = vec![SanType::URI(uri.try_into()?)];
    let request = params.serialize_request(&key)?;
    let pkcs8 = Secret::new(key.serialize_der());
    Ok(KeyAndRequest {
        key_sec1: sec1_of_pkcs8(pkcs8.reveal()).ok_or(rcgen::Error::CouldNotParseKeyPair)?,
        key: Secret::new(key.serialize_pem()),
        request: request.der().to_vec(),
    })
}

/// Converts a P-256 key from PKCS#8 (DER) to SEC 1 (RFC 5915, PEM).
fn sec1_of_pkcs8(pkcs8: &[u8]) -> Option<Secret<String>> {
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, pkcs8).ok()?;
    let der = AsDer::<EcPrivateKeyRfc5915Der<'_>>::as_der(&pair.private_key()).ok()?;
    Some(Secret::new(pem_block("EC PRIVATE KEY", der.as_ref())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::seal;

    #[test]
    fn secret_can_be_sealed_to_csr_public_key() {
        let [ours, other] = [(); 2].map(|()| create_request("spiffe://weft").unwrap());
        let public_key = csr_public_key(&ours.request).unwrap();
        let sealed = seal(csr_public_point(&public_key), b"shop", b"the key").unwrap();
        let opened = ours.open(b"shop", &sealed).unwrap();
        assert_eq!(opened.reveal(), b"the key");
        assert!(other.open(b"shop", &sealed).is_err() && ours.open(b"cart", &sealed).is_err());
    }
}
