//! Builds keys, CSRs and challenge certificates for obtaining server certificates from public CAs over ACME.
//!
//! Callers send the requests and store the keys.
//!
//! See RFC 8555 §7.4 and RFC 8737 (`tls-alpn-01`).

use rcgen::{
    CertificateParams, CustomExtension, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::secret::Secret;

/// Associated data used when sealing the private key of an ACME certificate.
pub const KEY_PURPOSE: &str = "acme certificate key";

/// Generates an ECDSA P-256 key in PKCS#8 PEM format.
///
/// # Errors
/// Fails if the system's random number generator fails.
pub fn create_server_key() -> Result<Secret<String>, rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    Ok(Secret::new(key.serialize_pem()))
}

/// Builds a DER-encoded PKCS#10 CSR for `hostnames`, signed with the PEM private key `key`.
///
/// # Errors
/// Fails if the key or a host name is invalid.
pub fn server_request(key: &str, hostnames: &[String]) -> Result<Vec<u8>, rcgen::Error> {
    let key = KeyPair::from_pem(key)?;
    let mut params = CertificateParams::new(hostnames)?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&key)?.der().to_vec())
}

/// Creates the `tls-alpn-01` challenge certificate that proves control of `hostname` to the CA, and returns it with its
/// private key. `answer` is the SHA-256 of the key authorization. Ordinary TLS clients do not accept this certificate.
///
/// # Errors
/// Fails if the host name is invalid.
pub fn check_certificate(
    hostname: &str,
    answer: &[u8; 32],
) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new([hostname.to_owned()])?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(answer)];
    let certificate = params.self_signed(&key)?;
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    Ok((certificate.der().clone(), PrivateKeyDer::Pkcs8(key)))
}
