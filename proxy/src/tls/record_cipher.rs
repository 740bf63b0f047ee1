//! Out-of-place encryption and decryption of TLS 1.3 records, using the library that is fastest on this CPU (ADR 26).
//!
//! aws-lc uses the vector AES instructions (VAES) only on CPUs with AVX-512. On the many CPUs that have VAES but only
//! AVX2, `ring` is twice as fast for large records.

use aws_lc_rs::aead as aws_lc;
use ring::aead as ring_aead;
use rustls::ConnectionTrafficSecrets;

/// Size of the authentication tag at the end of a record.
pub(super) const TAG_BYTES: usize = 16;

/// Error returned when a record cannot be encrypted or fails authentication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CipherFailure;

impl From<aws_lc_rs::error::Unspecified> for CipherFailure {
    fn from(_: aws_lc_rs::error::Unspecified) -> Self {
        Self
    }
}

impl From<ring::error::Unspecified> for CipherFailure {
    fn from(_: ring::error::Unspecified) -> Self {
        Self
    }
}

/// The traffic key for one direction.
pub(super) enum RecordCipher {
    AwsLc(aws_lc::LessSafeKey),
    /// Boxed, because `ring`'s key is about 512 bytes.
    Ring(Box<ring_aead::LessSafeKey>),
}

impl RecordCipher {
    /// Returns the cipher and the initialization vector.
    pub(super) fn new(
        secrets: &ConnectionTrafficSecrets,
    ) -> Result<(Self, [u8; 12]), CipherFailure> {
        Self::with_library(secrets, has_vaes_without_avx512())
    }

    fn with_library(
        secrets: &ConnectionTrafficSecrets,
        prefers_ring: bool,
    ) -> Result<(Self, [u8; 12]), CipherFailure> {
        use ConnectionTrafficSecrets::{Aes128Gcm, Aes256Gcm, Chacha20Poly1305};
        let (algorithm, in_ring, key, iv) = match secrets {
            Aes128Gcm { key, iv } => (&aws_lc::AES_128_GCM, Some(&ring_aead::AES_128_GCM), key, iv),
            Aes256Gcm { key, iv } => (&aws_lc::AES_256_GCM, Some(&ring_aead::AES_256_GCM), key, iv),
            Chacha20Poly1305 { key, iv } => (&aws_lc::CHACHA20_POLY1305, None, key, iv),
            _ => return Err(CipherFailure),
        };
        let cipher = match in_ring.filter(|_| prefers_ring) {
            Some(algorithm) => {
                let key = ring_aead::UnboundKey::new(algorithm, key.as_ref())?;
                Self::Ring(Box::new(ring_aead::LessSafeKey::new(key)))
            }
            None => Self::AwsLc(aws_lc::LessSafeKey::new(aws_lc::UnboundKey::new(
                algorithm,
                key.as_ref(),
            )?)),
        };
        Ok((cipher, iv.as_ref().try_into().map_err(|_| CipherFailure)?))
    }

    /// Encrypts `bytes` and the content type `kind` into `body`, which ends with the tag.
    pub(super) fn seal(
        &self,
        nonce: [u8; 12],
        head: &[u8],
        bytes: &[u8],
        kind: u8,
        body: &mut [u8],
    ) -> Result<(), CipherFailure> {
        match self {
            Self::AwsLc(key) => {
                let (text, rest) = body.split_at_mut(bytes.len());
                let nonce = aws_lc::Nonce::assume_unique_for_key(nonce);
                let head = aws_lc::Aad::from(head);
                key.seal_out_of_place_scatter(nonce, head, bytes, text, &[kind], rest)?;
            }
            Self::Ring(key) => {
                let (text, end) = body.split_at_mut(bytes.len() + 1);
                copy_in_pieces(bytes, text);
                text[bytes.len()] = kind;
                let nonce = ring_aead::Nonce::assume_unique_for_key(nonce);
                let head = ring_aead::Aad::from(head);
                let tag = key.seal_in_place_separate_tag(nonce, head, text)?;
                end.copy_from_slice(tag.as_ref());
            }
        }
        Ok(())
    }

    /// Decrypts `body`, which ends with the tag. `into` must be as long as `body` without the tag, and its contents
    /// must not be used after a failure.
    pub(super) fn open(
        &self,
        nonce: [u8; 12],
        head: &[u8],
        body: &[u8],
        into: &mut [u8],
    ) -> Result<(), CipherFailure> {
        let (text, tag) = body.split_at(into.len());
        match self {
            Self::AwsLc(key) => {
                let nonce = aws_lc::Nonce::assume_unique_for_key(nonce);
                key.open_separate_gather(nonce, aws_lc::Aad::from(head), text, tag, into)?;
            }
            Self::Ring(key) => {
                copy_in_pieces(text, into);
                let nonce = ring_aead::Nonce::assume_unique_for_key(nonce);
                let head = ring_aead::Aad::from(head);
                let tag = tag.try_into().map_err(|_| CipherFailure)?;
                key.open_in_place_separate_tag(nonce, head, tag, into, 0..)?;
            }
        }
        Ok(())
    }
}

/// Copies `from` to the start of `to` in small chunks.
///
/// glibc uses `rep movsb` for larger copies. On AMD CPUs with VAES, that instruction is 20 times slower if the
/// addresses differ by 1 to 31 bytes modulo 4096, which is the case for records and their plaintext.
fn copy_in_pieces(from: &[u8], to: &mut [u8]) {
    const PIECE_BYTES: usize = 1024;
    for (from, to) in from.chunks(PIECE_BYTES).zip(to.chunks_mut(PIECE_BYTES)) {
        to[..from.len()].copy_from_slice(from);
    }
}

/// Returns `true` if this CPU supports VAES but not AVX-512, which aws-lc needs in order to use VAES.
fn has_vaes_without_avx512() -> bool {
    #[cfg(target_arch = "x86_64")]
    {
        std::arch::is_x86_feature_detected!("avx2")
            && std::arch::is_x86_feature_detected!("vaes")
            && std::arch::is_x86_feature_detected!("vpclmulqdq")
            && !std::arch::is_x86_feature_detected!("avx512f")
    }
    #[cfg(not(target_arch = "x86_64"))]
    {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: [u8; 5] = [23, 3, 3, 0, 99];

    fn secrets(algorithm: &str) -> ConnectionTrafficSecrets {
        let key = [7; 32].into();
        let iv = [9; 12].into();
        match algorithm {
            "chacha20" => ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv },
            "aes256" => ConnectionTrafficSecrets::Aes256Gcm { key, iv },
            other => panic!("no test key for {other}"),
        }
    }

    fn both(algorithm: &str) -> [RecordCipher; 2] {
        [true, false].map(|prefers_ring| {
            let (cipher, iv) =
                RecordCipher::with_library(&secrets(algorithm), prefers_ring).unwrap();
            assert_eq!(iv, [9; 12]);
            cipher
        })
    }

    #[test]
    fn crypto_library_is_selected_by_cpu_and_algorithm() {
        assert!(matches!(
            both("aes256"),
            [RecordCipher::Ring(_), RecordCipher::AwsLc(_)]
        ));
        // `ring` is not faster for ChaCha20, so aws-lc is always used.
        assert!(matches!(
            both("chacha20"),
            [RecordCipher::AwsLc(_), RecordCipher::AwsLc(_)]
        ));
    }

    #[test]
    fn ring_and_aws_lc_produce_interoperable_records() {
        let ciphers = both("aes256");
        for length in (0..300).chain([1_399, 4_096, 16_383, 16_384]) {
            let bytes: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let nonce = [3; 12];
            let sealed = ciphers.each_ref().map(|cipher| {
                let mut body = vec![0; length + 1 + TAG_BYTES];
                cipher.seal(nonce, &HEAD, &bytes, 23, &mut body).unwrap();
                body
            });
            assert_eq!(sealed[0], sealed[1], "{length} bytes");
            for cipher in &ciphers {
                let mut opened = vec![0; length + 1];
                cipher.open(nonce, &HEAD, &sealed[0], &mut opened).unwrap();
                assert_eq!(opened.split_last(), Some((&23, &bytes[..])));
            }
        }
    }

    #[test]
    fn tampered_record_fails_to_decrypt() {
        for cipher in both("aes256") {
            let mut body = [0; 20 + 1 + TAG_BYTES];
            cipher
                .seal([3; 12], &HEAD, &[1; 20], 23, &mut body)
                .unwrap();
            let mut opened = [0; 21];
            for at in 0..body.len() {
                let mut changed = body;
                changed[at] ^= 1;
                let outcome = cipher.open([3; 12], &HEAD, &changed, &mut opened);
                assert_eq!(outcome, Err(CipherFailure), "byte {at}");
            }
            let other_head = [23, 3, 3, 0, 98];
            let outcome = cipher.open([3; 12], &other_head, &body, &mut opened);
            assert_eq!(outcome, Err(CipherFailure));
            let outcome = cipher.open([4; 12], &HEAD, &body, &mut opened);
            assert_eq!(outcome, Err(CipherFailure));
        }
    }
}
