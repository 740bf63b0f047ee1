//! Fuzz checks for the parsers in `weft_identity`: JSON Web Tokens and their keys, certificate requests, and identities
//! in string form.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use weft_identity::SealedText;
use weft_identity::ca::{SpiffeId, create_request, csr_public_key, csr_public_point};
use weft_identity::enrolment::JoinToken;
use weft_identity::jwt::{KeySet, SignedToken, VerificationKey, audiences, time_claim};
use weft_proto::ids::UnixMillis;

/// A key that has never signed a token.
static UNUSED_KEY: LazyLock<KeySet> = LazyLock::new(|| {
    let created = create_request("spiffe://example.com").expect("a new key");
    let key = csr_public_key(&created.request).expect("a valid request");
    let key = VerificationKey::from_pem(&pem("PUBLIC KEY", &key)).expect("a public key");
    KeySet::new(vec![key])
});

/// Checks that tokens with a symmetric algorithm are rejected, and that no token verifies against a key that did not
/// sign it.
pub fn signed_token(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let Ok(token) = SignedToken::parse(text) else {
        return;
    };
    assert!(!format!("{:?}", token.algorithm()).starts_with("HS"));
    if let Some(claims) = token.unverified_claims() {
        let _ = (audiences(&claims), time_claim(&claims, "exp"));
    }
    assert_eq!(token.verify(&UNUSED_KEY), None);
}

/// Checks that a key set parses if and only if it can be compacted, and that compaction is idempotent.
pub fn key_set(bytes: &[u8]) {
    let compact = KeySet::compact(bytes);
    assert_eq!(KeySet::parse(bytes).is_ok(), compact.is_ok());
    if let Ok(compact) = compact {
        assert_eq!(KeySet::compact(compact.as_bytes()), Ok(compact));
    }
}

/// Checks that a certificate request yields the same public key from PEM and DER, and that the key is an uncompressed
/// curve point.
pub fn certificate_request(bytes: &[u8]) {
    let read = csr_public_key(bytes);
    if let Ok(key) = &read {
        let point = csr_public_point(key);
        assert_eq!((point.len(), point.first()), (65, Some(&4)));
    }
    if !bytes.starts_with(b"-----BEGIN") {
        let pem = pem("CERTIFICATE REQUEST", bytes);
        assert_eq!(csr_public_key(pem.as_bytes()), read);
    }
}

/// Checks that SPIFFE IDs, join tokens and sealed strings round-trip through their printed forms.
pub fn identity_text(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    if let Ok(id) = SpiffeId::parse(text) {
        assert_eq!(SpiffeId::parse(&id.to_string()), Ok(id));
    }
    if let Ok(token) = JoinToken::parse(text, UnixMillis(0)) {
        let again = JoinToken::parse(&token.text(), UnixMillis(0)).expect("a printed token");
        assert_eq!(again.ticket(), token.ticket());
    }
    if let Some(sealed) = SealedText::parse(text) {
        assert_eq!(SealedText::parse(&sealed.to_string()), Some(sealed));
    }
}

fn pem(label: &str, der: &[u8]) -> String {
    let body = STANDARD.encode(der);
    format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
}
