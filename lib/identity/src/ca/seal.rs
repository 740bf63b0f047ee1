//! Public-key encryption that protects the CA's private key at rest.
//!
//! The key is sealed separately for each server, so that logs, snapshots and archives never contain it in plaintext.
//! Callers choose the contents and the recipients.
//!
//! A sealed value (ADR 21) consists of an ephemeral P-256 point, a nonce and an AES-256-GCM ciphertext. The AES key is
//! derived by ECDH with the server's key, followed by HKDF-SHA-256 with both points in the info parameter. The value's
//! purpose is authenticated as associated data.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::agreement::{self, ECDH_P256, PrivateKey, UnparsedPublicKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};

use crate::secret::Secret;

/// Length of an uncompressed P-256 point, in bytes.
const POINT_BYTES: usize = 65;
const TAG_BYTES: usize = 16;
/// HKDF info string, for domain separation.
const PURPOSE: &[u8] = b"weft sealed key 1";

/// Error returned when sealing or unsealing fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// The recipient's public key is not a P-256 point.
    #[error("the public key to seal for is not a P-256 point")]
    PublicKey,
    /// The private key is not a P-256 key.
    #[error("the private key to open with is not a P-256 key")]
    PrivateKey,
    /// The value was sealed for a different key or purpose, or has been modified.
    #[error("the sealed key cannot be opened with this server's key")]
    Unopenable,
    #[error("the system's random number generator failed")]
    Randomness,
}

/// Encrypts `plain` to `public_key`, an uncompressed P-256 point. `about` is associated data that must be passed again
/// to decrypt.
///
/// Fails with [`SealError::PublicKey`] or [`SealError::Randomness`].
pub fn seal(public_key: &[u8], about: &[u8], plain: &[u8]) -> Result<Vec<u8>, SealError> {
    let ephemeral = PrivateKey::generate(&ECDH_P256).map_err(|_| SealError::Randomness)?;
    let point = ephemeral
        .compute_public_key()
        .map_err(|_| SealError::Randomness)?;
    let mut nonce = [0_u8; NONCE_LEN];
    aws_lc_rs::rand::fill(&mut nonce).map_err(|_| SealError::Randomness)?;
    let key =
        shared(&ephemeral, public_key, [point.as_ref(), public_key]).ok_or(SealError::PublicKey)?;
    let mut body = plain.to_vec();
    key.seal_in_place_append_tag(
        Nonce::assume_unique_for_key(nonce),
        Aad::from(about),
        &mut body,
    )
    .map_err(|_| SealError::Randomness)?;
    Ok([point.as_ref(), &nonce, &body].concat())
}

/// Decrypts a sealed value with a private key in PKCS#8 DER format.
///
/// Fails with [`SealError::PrivateKey`] or [`SealError::Unopenable`].
pub fn open(private_key: &[u8], about: &[u8], sealed: &[u8]) -> Result<Secret<Vec<u8>>, SealError> {
    let own = PrivateKey::from_private_key_der(&ECDH_P256, private_key)
        .map_err(|_| SealError::PrivateKey)?;
    let public = own
        .compute_public_key()
        .map_err(|_| SealError::PrivateKey)?;
    if sealed.len() < POINT_BYTES + NONCE_LEN + TAG_BYTES {
        return Err(SealError::Unopenable);
    }
    let (point, rest) = sealed.split_at(POINT_BYTES);
    let (nonce, body) = rest.split_at(NONCE_LEN);
    let key = shared(&own, point, [point, public.as_ref()]).ok_or(SealError::Unopenable)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| SealError::Unopenable)?;
    let mut body = Secret::new(body.to_vec());
    let length = key
        .open_in_place(nonce, Aad::from(about), body.reveal_mut())
        .map_err(|_| SealError::Unopenable)?
        .len();
    body.reveal_mut().truncate(length);
    Ok(body)
}

/// Derives the shared AES key by ECDH. The key is bound to `points`, which are the ephemeral point and the recipient's
/// point, in that order.
fn shared(own: &PrivateKey, theirs: &[u8], points: [&[u8]; 2]) -> Option<LessSafeKey> {
    let theirs = UnparsedPublicKey::new(&ECDH_P256, theirs);
    let key = agreement::agree(own, theirs, (), |secret| {
        let info = [PURPOSE, points[0], points[1]];
        let bytes = Salt::new(HKDF_SHA256, &[]).extract(secret);
        let bytes = bytes.expand(&info, &AES_256_GCM).map_err(|_| ())?;
        Ok(UnboundKey::from(bytes))
    });
    key.ok().map(LessSafeKey::new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

    #[test]
    fn unsealing_requires_recipient_key_and_matching_purpose() {
        let [ours, other] = [0, 1].map(|_| KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap());
        let sealed = seal(ours.public_key_raw(), b"root 1", b"the key").unwrap();
        let again = seal(ours.public_key_raw(), b"root 1", b"the key").unwrap();
        assert!(sealed != again && !sealed.windows(7).any(|window| window == b"the key"));
        let opened = open(&ours.serialize_der(), b"root 1", &sealed).unwrap();
        assert_eq!(opened.reveal(), b"the key");
        let refused = |key: &KeyPair, about: &[u8], sealed: &[u8]| {
            open(&key.serialize_der(), about, sealed).unwrap_err()
        };
        assert_eq!(refused(&other, b"root 1", &sealed), SealError::Unopenable);
        assert_eq!(refused(&ours, b"root 2", &sealed), SealError::Unopenable);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(
                refused(&ours, b"root 1", &changed),
                SealError::Unopenable,
                "{at}"
            );
            assert_eq!(
                refused(&ours, b"root 1", &sealed[..at]),
                SealError::Unopenable,
                "{at}"
            );
        }
        assert_eq!(
            seal(b"no point", b"", b"").unwrap_err(),
            SealError::PublicKey
        );
        assert_eq!(
            open(b"no key", b"", &sealed).unwrap_err(),
            SealError::PrivateKey
        );
    }
}
