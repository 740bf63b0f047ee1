//! A fake OpenID provider that signs arbitrary claims and can simulate key rotation and outages.
//!
//! Counts the requests for its keys. Does not authenticate users or clients.
//!
//! See OpenID Connect Discovery 1.0, RFC 7517 (JWK) and RFC 8037 (Ed25519).

use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{KeyPair, PKCS_ED25519, SigningKey as _};
use serde_json::{Value, json};

use crate::fake::FakeAgent;

const DISCOVERY: &str = "GET /.well-known/openid-configuration";
const KEYS: &str = "GET /keys";

/// A fake OpenID provider that runs until the test process exits.
pub struct TokenIssuer {
    server: FakeAgent,
    state: Arc<Mutex<IssuerState>>,
}

struct IssuerState {
    url: String,
    key: KeyPair,
    /// Sequence number of the current key, used as its `kid`.
    key_number: u32,
    works: bool,
    /// ID token to return for the next authorization code exchange.
    id_token: String,
}

impl TokenIssuer {
    pub fn start() -> Self {
        let state = Arc::new(Mutex::new(IssuerState {
            url: String::new(),
            key: new_key(),
            key_number: 1,
            works: true,
            id_token: String::new(),
        }));
        let answering = Arc::clone(&state);
        let server =
            FakeAgent::start(move |request| Some(answering.lock().unwrap().answer(request)));
        state.lock().unwrap().url = format!("http://{}", server.address());
        Self { server, state }
    }

    /// Returns the issuer URL, for use as `OIDCDiscoveryURL`.
    pub fn url(&self) -> String {
        self.state.lock().unwrap().url.clone()
    }

    /// Returns the current public key as PEM.
    pub fn public_key(&self) -> String {
        self.state.lock().unwrap().key.public_key_pem()
    }

    /// Rotates the signing key. The old key is removed immediately.
    pub fn rotate(&self) {
        let mut state = self.state.lock().unwrap();
        state.key = new_key();
        state.key_number += 1;
    }

    /// Makes all subsequent requests fail.
    pub fn stop(&self) {
        self.state.lock().unwrap().works = false;
    }

    /// Signs a JWT that contains `claims` and the issuer's URL, using the current key.
    pub fn sign(&self, claims: &Value) -> String {
        self.state.lock().unwrap().sign(claims)
    }

    /// Sets the claims of the ID token returned by the next authorization code exchange.
    pub fn expect_code(&self, claims: &Value) {
        let mut state = self.state.lock().unwrap();
        state.id_token = state.sign(claims);
    }

    /// Returns the number of requests for the key set.
    pub fn key_requests(&self) -> usize {
        self.server.requests(KEYS)
    }
}

impl IssuerState {
    fn answer(&self, request: &str) -> (u16, String) {
        let url = &self.url;
        if !self.works {
            return (503, "out of order".to_owned());
        }
        let body = match request {
            DISCOVERY => json!({
                "issuer": url, "jwks_uri": format!("{url}/keys"),
                "authorization_endpoint": format!("{url}/authorize"), "token_endpoint": format!("{url}/token"),
            }),
            KEYS => json!({"keys": [{
                "kty": "OKP", "crv": "Ed25519", "use": "sig", "alg": "EdDSA", "kid": self.key_number.to_string(),
                "x": URL_SAFE_NO_PAD.encode(self.key.public_key_raw()),
            }]}),
            "POST /token" => {
                json!({"token_type": "Bearer", "access_token": "none", "id_token": self.id_token})
            }
            other => return (404, format!("no {other} here")),
        };
        (200, body.to_string())
    }

    fn sign(&self, claims: &Value) -> String {
        let mut claims = claims.clone();
        claims["iss"] = json!(self.url);
        let header = json!({"alg": "EdDSA", "typ": "JWT", "kid": self.key_number.to_string()});
        let signed = format!("{}.{}", encoded(&header), encoded(&claims));
        let signature = self.key.sign(signed.as_bytes()).unwrap();
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

fn new_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ED25519).unwrap()
}

fn encoded(value: &Value) -> String {
    URL_SAFE_NO_PAD.encode(value.to_string())
}
