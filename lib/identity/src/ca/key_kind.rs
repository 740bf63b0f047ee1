//! Key types supported for mesh root CAs.
//!
//! Ed25519 is not supported because Envoy cannot verify it.

use rcgen::{
    KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512,
    PKCS_RSA_SHA256, RsaKeySize,
};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

/// Algorithm and size of a key, corresponding to `PrivateKeyType` and `PrivateKeyBits` in Consul's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RootKeyKind {
    is_rsa: bool,
    bits: u32,
}

impl RootKeyKind {
    /// ECDSA on P-256.
    pub const DEFAULT: Self = Self {
        is_rsa: false,
        bits: 256,
    };

    /// Returns the key kind for an algorithm name and size, or `None` if such keys cannot be generated. A size of 0
    /// selects the smallest supported size.
    #[must_use]
    pub fn named(name: &str, bits: u32) -> Option<Self> {
        let (is_rsa, bits) = match (name, bits) {
            ("" | "ec", 0) => (false, 256),
            ("" | "ec", 256 | 384 | 521) => (false, bits),
            ("rsa", 0) => (true, 2_048),
            ("rsa", 2_048 | 3_072 | 4_096) => (true, bits),
            _ => return None,
        };
        Some(Self { is_rsa, bits })
    }

    pub(super) fn of(key: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let (is_rsa, bits) = match key.parsed().ok()? {
            PublicKey::RSA(key) => (true, key.key_size()),
            // The reported size is rounded up to whole bytes, so clamp it for P-521.
            PublicKey::EC(point) => (false, point.key_size().min(521)),
            _ => return None,
        };
        let bits = bits.try_into().ok()?;
        Some(Self { is_rsa, bits })
    }

    /// Returns the algorithm name, `ec` or `rsa`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        if self.is_rsa { "rsa" } else { "ec" }
    }

    #[must_use]
    pub const fn bits(self) -> u32 {
        self.bits
    }

    pub(super) fn generate(self) -> Result<KeyPair, rcgen::Error> {
        let rsa = |size| KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, size);
        match (self.is_rsa, self.bits) {
            (false, 384) => KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384),
            (false, 521) => KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512),
            (false, _) => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256),
            (true, 2_048) => rsa(RsaKeySize::_2048),
            (true, 3_072) => rsa(RsaKeySize::_3072),
            (true, _) => rsa(RsaKeySize::_4096),
        }
    }
}
