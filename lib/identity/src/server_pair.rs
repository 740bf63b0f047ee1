//! Validates a certificate and private key that are presented to clients outside the mesh.
//!
//! Does not check who issued the certificate, and performs no file I/O.

use rustls::InconsistentKeys;
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::handshake_signatures::key_of_version_1;
use crate::pki::certificates_pem;

/// Error returned when a certificate and private key cannot be used by a TLS server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServerPairError {
    #[error("the certificate is not PEM text with a CERTIFICATE")]
    Certificate,
    #[error("the private key is not PEM text with an unencrypted PRIVATE KEY")]
    Key,
    #[error("the private key does not belong to the certificate")]
    Mismatch,
    #[error("the private key is of an unsupported kind: use ECDSA P-256, P-384, Ed25519 or RSA")]
    KeyKind,
}

/// Validates a PEM certificate chain (leaf first) and its PEM private key. Returns the chain with any other content
/// removed, such as a key stored in the same file.
///
/// # Errors
/// Returns a [`ServerPairError`] if the pair would make every handshake fail.
pub fn check_server_pair(chain: &str, key: &str) -> Result<String, ServerPairError> {
    let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<Vec<_>, _>>();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or(ServerPairError::Certificate)?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| ServerPairError::Key)?;
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    let text = certificates_pem(&chain);
    match certified_key(chain, key, &provider) {
        Ok(_) => Ok(text),
        Err(rustls::Error::InconsistentKeys(_)) => Err(ServerPairError::Mismatch),
        Err(rustls::Error::InvalidCertificate(_)) => Err(ServerPairError::Certificate),
        Err(_) => Err(ServerPairError::KeyKind),
    }
}

/// Like [`CertifiedKey::from_der`], but also accepts X.509 v1 certificates, leaving it to the peer to decide whether to
/// trust them.
///
/// # Errors
/// Fails if the certificate or key is malformed, or if they do not match.
pub fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, rustls::Error> {
    let Some(public) = chain.first().and_then(|own| key_of_version_1(own)) else {
        return CertifiedKey::from_der(chain, key, provider);
    };
    let key = provider.key_provider.load_private_key(key)?;
    if key.public_key() == Some(public) {
        Ok(CertifiedKey::new(chain, key))
    } else {
        Err(InconsistentKeys::KeyMismatch.into())
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::ids::UnixMillis;

    use super::*;
    use crate::pki::{self, CaRequest};

    #[test]
    fn private_key_must_match_certificate() {
        let now = UnixMillis(1_800_000_000_000);
        let [one, other] = ["one", "other"].map(|domain| {
            let made = pki::create_ca(&CaRequest::new(domain), now).unwrap();
            (made.certificate, made.key)
        });
        let certificate = one.0.as_str();
        let key = one.1.reveal().as_str();
        let both = format!("{key}{certificate}");
        for (chain, key, expected) in [
            (certificate, key, Ok(certificate.to_owned())),
            (&both, key, Ok(certificate.to_owned())),
            (
                certificate,
                other.1.reveal().as_str(),
                Err(ServerPairError::Mismatch),
            ),
            (key, key, Err(ServerPairError::Certificate)),
            ("", key, Err(ServerPairError::Certificate)),
            (certificate, certificate, Err(ServerPairError::Key)),
        ] {
            assert_eq!(check_server_pair(chain, key), expected);
        }
    }
}
