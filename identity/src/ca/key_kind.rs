//! The kinds of keys that a root of the mesh can have.
//!
//! Ed25519 is not among them, because Envoy cannot verify it.

use rcgen::{
    KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512,
    PKCS_RSA_SHA256, RsaKeySize,
};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

/// Algorithm and size of a key: `PrivateKeyType` and `PrivateKeyBits` of Consul's API.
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

    /// A kind of which keys can be created. `bits` 0: the smallest size.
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
            // The size of a point is in whole bytes.
            PublicKey::EC(point) => (false, point.key_size().min(521)),
            _ => return None,
        };
        let bits = bits.try_into().ok()?;
        Some(Self { is_rsa, bits })
    }

    /// `ec` or `rsa`.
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
