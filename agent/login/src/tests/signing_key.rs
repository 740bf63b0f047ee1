use aws_lc_rs::encoding::{AsDer as _, PublicKeyX509Der};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair,
    KeyPair as _, RSA_PKCS1_SHA256, RsaKeyPair,
};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

enum PrivateKey {
    Rsa(RsaKeyPair),
    Elliptic(EcdsaKeyPair),
    Edwards(Ed25519KeyPair),
}

/// A test provider's signing key. Signs tokens without using the JWT library that verifies them.
pub(super) struct SigningKey {
    pub(super) id: String,
    pub(super) algorithm: &'static str,
    private: PrivateKey,
    public_der: Vec<u8>,
}

impl SigningKey {
    pub(super) fn new(id: &str) -> Self {
        Self::with_algorithm(id, "ES256")
    }

    pub(super) fn with_algorithm(id: &str, algorithm: &'static str) -> Self {
        let public: PublicKeyX509Der<'static>;
        let private = match algorithm {
            "RS256" => {
                let key = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
                public = key.public_key().as_der().unwrap();
                PrivateKey::Rsa(key)
            }
            "EdDSA" => {
                let key = Ed25519KeyPair::generate().unwrap();
                public = key.public_key().as_der().unwrap();
                PrivateKey::Edwards(key)
            }
            _ => {
                let curve = if algorithm == "ES384" {
                    &ECDSA_P384_SHA384_FIXED_SIGNING
                } else if algorithm == "ES512" {
                    &aws_lc_rs::signature::ECDSA_P521_SHA512_FIXED_SIGNING
                } else {
                    &ECDSA_P256_SHA256_FIXED_SIGNING
                };
                let key = EcdsaKeyPair::generate(curve).unwrap();
                public = key.public_key().as_der().unwrap();
                PrivateKey::Elliptic(key)
            }
        };
        Self {
            id: id.to_owned(),
            algorithm,
            private,
            public_der: public.as_ref().to_vec(),
        }
    }

    pub(super) fn pem(&self) -> String {
        let text = STANDARD.encode(&self.public_der);
        format!("-----BEGIN PUBLIC KEY-----\n{text}\n-----END PUBLIC KEY-----\n")
    }

    pub(super) fn jwk(&self) -> Value {
        let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let (_, public) = SubjectPublicKeyInfo::from_der(&self.public_der).unwrap();
        let mut jwk = match public.parsed().unwrap() {
            PublicKey::RSA(key) => {
                json!({"kty": "RSA", "n": encode(key.modulus), "e": encode(key.exponent)})
            }
            PublicKey::EC(point) => {
                let (x, y) = point.data()[1..].split_at(point.data().len() / 2);
                let curve = format!("P-{}", (x.len() * 8).min(521));
                json!({"kty": "EC", "crv": curve, "x": encode(x), "y": encode(y)})
            }
            PublicKey::Unknown(x) => json!({"kty": "OKP", "crv": "Ed25519", "x": encode(x)}),
            _ => unreachable!("no such key is created"),
        };
        jwk["kid"] = self.id.as_str().into();
        jwk["use"] = "sig".into();
        jwk
    }

    pub(super) fn sign(&self, claims: &Value) -> String {
        self.sign_with_header(&json!({"alg": self.algorithm, "kid": self.id}), claims)
    }

    pub(super) fn sign_with_header(&self, header: &Value, claims: &Value) -> String {
        let [header, claims] =
            [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let message = format!("{header}.{claims}");
        let random = SystemRandom::new();
        let signature = match &self.private {
            PrivateKey::Rsa(key) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(
                    &RSA_PKCS1_SHA256,
                    &random,
                    message.as_bytes(),
                    &mut signature,
                )
                .unwrap();
                signature
            }
            PrivateKey::Elliptic(key) => {
                let signature = key.sign(&random, message.as_bytes()).unwrap();
                signature.as_ref().to_vec()
            }
            PrivateKey::Edwards(key) => key.sign(message.as_bytes()).as_ref().to_vec(),
        };
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}
