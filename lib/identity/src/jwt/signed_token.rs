//! Parses signed JWTs in compact serialization and verifies their signatures.
//!
//! Claims are not validated here.
//!
//! See RFC 7515 §7.1 and RFC 8725.

use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, AlgorithmFamily, Validation};
use serde::Deserialize;
use serde_json::Value;

use super::key_set::KeySet;

/// Maximum length of a token: 64 KiB.
const TOKEN_BYTES_MAX: usize = 64 << 10;
/// Maximum number of keys to try for a token that has no `kid` header.
const KEYS_TRIED_MAX: usize = 32;

/// A public-key signature algorithm.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SignatureAlgorithm {
    Common(Algorithm),
    /// ES512, which `jsonwebtoken` does not support.
    Es512,
}

impl std::fmt::Debug for SignatureAlgorithm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Common(algorithm) => algorithm.fmt(f),
            Self::Es512 => f.write_str("ES512"),
        }
    }
}

/// A parsed token with a signature that has not been verified yet.
pub struct SignedToken<'t> {
    text: &'t str,
    algorithm: SignatureAlgorithm,
    key_id: Option<String>,
}

/// Error returned when a string cannot be parsed as a verifiable token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenFormError {
    /// The string is not a well-formed signed token. The message is worded to follow "the token is invalid: …".
    #[error("{0}")]
    Malformed(String),
    /// The token's algorithm is unsupported, or is not a public-key algorithm (such as `none` or `HS256`).
    #[error("its algorithm is {0:?}")]
    Algorithm(String),
}

#[derive(Deserialize)]
struct TokenHeader {
    #[serde(default)]
    alg: String,
    kid: Option<String>,
    crit: Option<Value>,
}

impl<'t> SignedToken<'t> {
    /// Parses a token's header, ignoring whitespace around the token.
    ///
    /// # Errors
    /// Fails if `text` is not a signed token or uses an algorithm that is not accepted.
    pub fn parse(text: &'t str) -> Result<Self, TokenFormError> {
        let text = Self::check_form(text)?;
        let encoded = text.split('.').next().unwrap_or_default();
        let header = URL_SAFE_NO_PAD.decode(encoded).ok();
        let header: Option<TokenHeader> =
            header.and_then(|json| serde_json::from_slice(&json).ok());
        let header = header.ok_or_else(|| malformed("its header cannot be read"))?;
        if header.crit.is_some() {
            return Err(malformed("it requires extensions that weft does not know"));
        }
        match parse_algorithm(&header.alg) {
            Some(algorithm) => Ok(Self {
                text,
                algorithm,
                key_id: header.kid,
            }),
            None => Err(TokenFormError::Algorithm(header.alg)),
        }
    }

    /// Checks that `text` is a signed JWT in compact serialization, and returns it with surrounding whitespace trimmed.
    ///
    /// # Errors
    /// Fails if `text` is empty, too long, or not in compact serialization.
    pub fn check_form(text: &str) -> Result<&str, TokenFormError> {
        let text = text.trim();
        if text.is_empty() {
            return Err(malformed("it is empty"));
        }
        if text.len() > TOKEN_BYTES_MAX {
            let why = format!("it has more than {TOKEN_BYTES_MAX} bytes");
            return Err(TokenFormError::Malformed(why));
        }
        if text.starts_with('{') {
            return Err(malformed(
                "the JSON form, which can have several signatures, is not accepted; use the compact form",
            ));
        }
        match text.split('.').count() {
            3 => Ok(text),
            5 => Err(malformed("it is encrypted")),
            _ => Err(malformed("a token has three parts, separated by dots")),
        }
    }

    /// Returns the signature algorithm, which is always a public-key algorithm.
    #[must_use]
    pub const fn algorithm(&self) -> SignatureAlgorithm {
        self.algorithm
    }

    /// Returns the id of the signing key from the `kid` header, if present.
    #[must_use]
    pub fn key_id(&self) -> Option<&str> {
        self.key_id.as_deref()
    }

    /// Returns the claims without verifying the signature, so they must not be trusted. Returns `None` if they cannot
    /// be decoded.
    #[must_use]
    pub fn unverified_claims(&self) -> Option<Value> {
        let encoded = self.text.split('.').nth(1)?;
        let claims = URL_SAFE_NO_PAD.decode(encoded).ok()?;
        let claims = serde_json::from_slice(&claims).ok();
        claims.filter(Value::is_object)
    }

    /// Returns the claims if one of the keys verifies the signature.
    #[must_use]
    pub fn verify(&self, keys: &KeySet) -> Option<Value> {
        let mut candidates = keys
            .candidates(self.algorithm, self.key_id.as_deref())
            .take(KEYS_TRIED_MAX);
        let SignatureAlgorithm::Common(algorithm) = self.algorithm else {
            let (signed, signature) = self.text.rsplit_once('.')?;
            let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
            let is_valid = candidates.any(|key| {
                let point = key.try_get_as_bytes().unwrap_or_default();
                UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point)
                    .verify(signed.as_bytes(), &signature)
                    .is_ok()
            });
            return self.unverified_claims().filter(|_| is_valid);
        };
        let mut validation = Validation::new(algorithm);
        // Disable the library's claim validation, which would read the system clock. Callers validate the claims.
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        candidates.find_map(|key| {
            let verified = jsonwebtoken::decode::<Value>(self.text, key, &validation);
            verified.ok().map(|token| token.claims)
        })
    }
}

/// Parses the name of a public-key algorithm. Returns `None` for any other name, such as `none` or `HS256`.
#[must_use]
pub fn parse_algorithm(name: &str) -> Option<SignatureAlgorithm> {
    let algorithm: Option<Algorithm> = name.parse().ok();
    let public = algorithm.filter(|algorithm| algorithm.family() != AlgorithmFamily::Hmac);
    public
        .map(SignatureAlgorithm::Common)
        .or((name == "ES512").then_some(SignatureAlgorithm::Es512))
}

fn malformed(why: &str) -> TokenFormError {
    TokenFormError::Malformed(why.to_owned())
}
