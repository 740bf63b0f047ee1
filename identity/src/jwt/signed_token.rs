//! A signed token in its compact form.
//!
//! Owns: which tokens can be verified at all, and the verification of a signature.
//! Never: judges claims.
//! Source: RFC 7515 §7.1, RFC 8725.

use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, AlgorithmFamily, Validation};
use serde::Deserialize;
use serde_json::Value;

use super::key_set::KeySet;

/// Maximum length of a token: 64 KiB.
const TOKEN_BYTES_MAX: usize = 64 << 10;
/// Maximum number of keys to try for a token that does not name its key.
const KEYS_TRIED_MAX: usize = 32;

/// An algorithm of signatures with a public key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SignatureAlgorithm {
    Common(Algorithm),
    /// `jsonwebtoken` does not have it.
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

/// A token whose signature is not verified yet.
pub struct SignedToken<'t> {
    text: &'t str,
    algorithm: SignatureAlgorithm,
    key_id: Option<String>,
}

/// Why a text is not a token that could be verified.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenFormError {
    /// It does not have the form of a signed token. The text continues "the token is invalid: …".
    #[error("{0}")]
    Malformed(String),
    /// It names this algorithm, which has no public key (`none`, `HS256`) or is not supported.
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
    /// Reads the header of a token. White space around the token is ignored.
    ///
    /// # Errors
    /// The text is no signed token, or its algorithm is refused.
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

    /// Checks that the text has the compact form of a signed token, and returns it without surrounding white space.
    ///
    /// # Errors
    /// Why it has not.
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

    /// Algorithm of the signature, which always has a public key.
    #[must_use]
    pub const fn algorithm(&self) -> SignatureAlgorithm {
        self.algorithm
    }

    /// Id of the key that has signed the token, if it names one.
    #[must_use]
    pub fn key_id(&self) -> Option<&str> {
        self.key_id.as_deref()
    }

    /// The claims, which anybody can have written; `None` if they cannot be read.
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
        // The callers check claims: here, that would read the system's clock.
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        candidates.find_map(|key| {
            let verified = jsonwebtoken::decode::<Value>(self.text, key, &validation);
            verified.ok().map(|token| token.claims)
        })
    }
}

/// An algorithm with a public key; `None` for others, such as `none` and `HS256`.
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
