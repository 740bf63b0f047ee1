//! Public keys for verifying JWT signatures.
//!
//! Parses keys from PEM and from JSON Web Key Sets, and determines the algorithms that each key may be used with.
//! Symmetric keys are not supported, and callers are responsible for fetching key sets.
//!
//! See RFC 7517 and RFC 7518 §6.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::{SignatureAlgorithm, parse_algorithm};

/// Allowed RSA modulus sizes in bytes, corresponding to 2048 to 8192 bits.
const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=1_024;
/// Object identifier of Ed25519 keys (RFC 8410).
const ED25519: &str = "1.3.101.112";

/// A public key with its id and the algorithms it may be used with.
pub struct VerificationKey {
    id: Option<String>,
    algorithms: Vec<SignatureAlgorithm>,
    key: DecodingKey,
}

/// The keys of one issuer.
pub struct KeySet(Vec<VerificationKey>);

/// The JWK fields needed for signature verification. Other fields, such as certificates, are ignored.
#[derive(Deserialize, Serialize)]
struct JsonWebKey {
    kty: String,
    #[serde(rename = "use", skip_serializing_if = "Option::is_none")]
    usage: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_ops: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    alg: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    crv: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    n: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    e: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    x: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    y: Option<String>,
}

impl KeySet {
    /// Creates a key set from `keys`.
    #[must_use]
    pub fn new(keys: Vec<VerificationKey>) -> Self {
        Self(keys)
    }

    /// Parses a JSON Web Key Set, skipping keys that are not for signatures or have an unknown type (RFC 7517 §5).
    ///
    /// # Errors
    /// Fails if `json` is not a key set or contains no signature verification key. The error never quotes `json`, which
    /// could be the contents of an arbitrary file.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        let keys = usable_keys(json)?;
        Ok(Self(keys.into_iter().map(|(_, key)| key).collect()))
    }

    /// Strips a JSON Web Key Set down to the keys and fields that [`KeySet::parse`] uses.
    ///
    /// # Errors
    /// Returns the same errors as [`KeySet::parse`].
    pub fn compact(json: &[u8]) -> Result<String, String> {
        let keys = usable_keys(json)?;
        let keys: Vec<JsonWebKey> = keys.into_iter().map(|(jwk, _)| jwk).collect();
        Ok(json!({ "keys": keys }).to_string())
    }

    /// Returns `true` if the set contains a key with this id.
    #[must_use]
    pub fn has_key(&self, id: &str) -> bool {
        self.0.iter().any(|key| key.id.as_deref() == Some(id))
    }

    /// Returns the keys that could have signed a token with this algorithm and key id. A key with no id matches any key
    /// id.
    pub(super) fn candidates(
        &self,
        algorithm: SignatureAlgorithm,
        key_id: Option<&str>,
    ) -> impl Iterator<Item = &DecodingKey> {
        let fitting = self.0.iter().filter(move |key| {
            let is_other =
                key_id.is_some_and(|wanted| key.id.as_deref().unwrap_or(wanted) != wanted);
            !is_other && key.algorithms.contains(&algorithm)
        });
        fitting.map(|key| &key.key)
    }
}

/// Returns the signature verification keys in a key set, each as both the original JWK and the parsed key.
fn usable_keys(json: &[u8]) -> Result<Vec<(JsonWebKey, VerificationKey)>, String> {
    let raw: Value = serde_json::from_slice(json).map_err(|error| {
        let line = error.line();
        let column = error.column();
        format!("it is not a JSON Web Key Set: invalid JSON in line {line}, column {column}")
    })?;
    let keys = raw.get("keys").and_then(Value::as_array);
    let keys = keys.ok_or("it is not a JSON Web Key Set: it has no list \"keys\"")?;
    let keys = keys.iter().filter_map(|key| {
        let jwk = JsonWebKey::deserialize(key).ok()?;
        let key = VerificationKey::from_jwk(&jwk)?;
        Some((jwk, key))
    });
    let keys: Vec<_> = keys.collect();
    if keys.is_empty() {
        return Err("it has no public key that verifies signatures".to_owned());
    }
    Ok(keys)
}

impl VerificationKey {
    /// Parses a PEM-encoded public key, or extracts the public key from a PEM-encoded certificate.
    ///
    /// # Errors
    /// Fails if `text` contains no usable key.
    pub fn from_pem(text: &str) -> Result<Self, String> {
        const INVALID: &str = "the key is damaged";
        if let Ok(der) = SubjectPublicKeyInfoDer::from_pem_slice(text.as_bytes()) {
            let (_, key) = SubjectPublicKeyInfo::from_der(&der).map_err(|_| INVALID)?;
            return Self::from_public_key(&key);
        }
        let der = CertificateDer::from_pem_slice(text.as_bytes())
            .map_err(|_| "there is no public key or certificate in PEM format")?;
        let (_, certificate) = X509Certificate::from_der(&der).map_err(|_| INVALID)?;
        Self::from_public_key(certificate.public_key())
    }

    fn from_public_key(key: &SubjectPublicKeyInfo<'_>) -> Result<Self, String> {
        match key.parsed() {
            Ok(PublicKey::RSA(rsa)) => Self::rsa(rsa.modulus, rsa.exponent),
            Ok(PublicKey::EC(point)) => Self::elliptic(point.data()),
            Ok(PublicKey::Unknown(x)) if key.algorithm.algorithm.to_id_string() == ED25519 => {
                Ok(Self::edwards(x))
            }
            _ => Err("it is not an RSA, ECDSA or Ed25519 key".to_owned()),
        }
    }

    /// Converts a JWK to a verification key. Returns `None` if the key is not intended for signatures, is symmetric, or
    /// has an unknown type.
    fn from_jwk(jwk: &JsonWebKey) -> Option<Self> {
        let is_for_signatures = jwk.usage.as_deref().is_none_or(|usage| usage == "sig")
            && jwk
                .key_ops
                .as_ref()
                .is_none_or(|operations| operations.iter().any(|name| name == "verify"));
        if !is_for_signatures {
            return None;
        }
        let mut key = match (jwk.kty.as_str(), jwk.crv.as_deref()) {
            ("RSA", _) => Self::rsa(&decode(&jwk.n)?, &decode(&jwk.e)?).ok()?,
            ("EC", Some("P-256")) => Self::elliptic(&point(jwk, 32)?).ok()?,
            ("EC", Some("P-384")) => Self::elliptic(&point(jwk, 48)?).ok()?,
            ("EC", Some("P-521")) => Self::elliptic(&point(jwk, 66)?).ok()?,
            ("OKP", Some("Ed25519")) => Self::edwards(&decode(&jwk.x)?),
            _ => return None,
        };
        if let Some(name) = &jwk.alg {
            let only = parse_algorithm(name);
            key.algorithms.retain(|algorithm| Some(*algorithm) == only);
        }
        key.id.clone_from(&jwk.kid);
        Some(key)
    }

    fn rsa(modulus: &[u8], exponent: &[u8]) -> Result<Self, String> {
        // Strip leading zeros, which some providers include but signature verification rejects.
        let [modulus, exponent] = [modulus, exponent].map(|number| {
            let zeros = number.iter().take_while(|byte| **byte == 0).count();
            &number[zeros..]
        });
        if !RSA_BYTES.contains(&modulus.len()) {
            let bits = modulus.len() * 8;
            return Err(format!(
                "an RSA key must have 2048 to 8192 bits; it has {bits}"
            ));
        }
        let algorithms = [
            Algorithm::RS256,
            Algorithm::RS384,
            Algorithm::RS512,
            Algorithm::PS256,
            Algorithm::PS384,
            Algorithm::PS512,
        ];
        let key = DecodingKey::from_rsa_raw_components(modulus, exponent);
        Ok(Self::new(
            algorithms.map(SignatureAlgorithm::Common).to_vec(),
            key,
        ))
    }

    /// Creates an ECDSA key from an uncompressed point (SEC 1 §2.3.3).
    fn elliptic(point: &[u8]) -> Result<Self, String> {
        let algorithm = match point.len() {
            65 => SignatureAlgorithm::Common(Algorithm::ES256),
            97 => SignatureAlgorithm::Common(Algorithm::ES384),
            133 => SignatureAlgorithm::Es512,
            _ => return Err("an ECDSA key must be on the curve P-256, P-384 or P-521".to_owned()),
        };
        Ok(Self::new(vec![algorithm], DecodingKey::from_ec_der(point)))
    }

    fn edwards(x: &[u8]) -> Self {
        Self::new(
            vec![SignatureAlgorithm::Common(Algorithm::EdDSA)],
            DecodingKey::from_ed_der(x),
        )
    }

    fn new(algorithms: Vec<SignatureAlgorithm>, key: DecodingKey) -> Self {
        Self {
            id: None,
            algorithms,
            key,
        }
    }
}

fn decode(text: &Option<String>) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD
        .decode(text.as_ref()?.trim_end_matches('='))
        .ok()
}

/// Builds the uncompressed point of an elliptic curve JWK. `size` is the length of one coordinate in bytes.
fn point(jwk: &JsonWebKey, size: usize) -> Option<Vec<u8>> {
    let mut point = vec![4];
    for coordinate in [&jwk.x, &jwk.y] {
        let coordinate = decode(coordinate)?;
        // Pad the coordinate, because some providers omit leading zeros.
        let missing = size.checked_sub(coordinate.len())?;
        point.extend(std::iter::repeat_n(0, missing));
        point.extend(coordinate);
    }
    Some(point)
}
