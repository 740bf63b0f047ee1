//! Handshake signature verification shared by all rustls certificate verifiers.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::{CertificateError, DigitallySignedStruct, Error};
use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use webpki::RawPublicKeyEntity;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Implements the handshake signature methods of `ServerCertVerifier` or `ClientCertVerifier`. These check that the
/// peer holds the private key for its certificate. `$algorithms` is the field that contains the accepted algorithms.
macro_rules! verify_handshake_signatures {
    ($($algorithms:ident).+) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &rustls_pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            $crate::handshake_signatures::verify_tls12(message, cert, signed, &self.$($algorithms).+)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &rustls_pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            $crate::handshake_signatures::verify_tls13(message, cert, signed, &self.$($algorithms).+)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.$($algorithms).+.supported_schemes()
        }
    };
}

pub(crate) use verify_handshake_signatures;

pub(crate) fn verify_tls12(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    supported: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    verify_tls12_signature(message, certificate, signed, supported).or_else(|why| {
        let key = key_of_version_1(certificate).ok_or(why)?;
        let mut schemes = supported.mapping.iter();
        let is_signed = schemes.any(|(scheme, algorithms)| {
            *scheme == signed.scheme && is_signed_by(&key, algorithms, message, signed.signature())
        });
        is_signed
            .then(HandshakeSignatureValid::assertion)
            .ok_or_else(|| CertificateError::BadSignature.into())
    })
}

pub(crate) fn verify_tls13(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    supported: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    verify_tls13_signature(message, certificate, signed, supported).or_else(|why| {
        let key = key_of_version_1(certificate).ok_or(why)?;
        verify_tls13_signature_with_raw_key(message, &key, signed, supported)
    })
}

/// Returns the public key of an X.509 v1 certificate, which webpki cannot parse. Returns `None` for any other version.
pub(crate) fn key_of_version_1(certificate: &[u8]) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    (certificate.version().0 == 0).then(|| certificate.public_key().raw.to_vec().into())
}

/// Returns `true` if `signature` is a valid signature of `message` by `key`, using any of `algorithms`.
pub(crate) fn is_signed_by(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    RawPublicKeyEntity::try_from(key).is_ok_and(|key| {
        algorithms
            .iter()
            .any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}
