//! The `state` parameter of a browser login.
//!
//! The state carries everything a server needs to handle the callback, so servers store nothing and any server can
//! complete the login. It is authenticated with an HMAC key that is unknown to both the provider and the browser.
//!
//! The state contains no secrets. The PKCE verifier and the nonce are derived from it using the HMAC key.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::error::LoginError;

/// Minimum length at which a client nonce is strong enough to be used as the HMAC key on its own.
const CLIENT_NONCE_CHARS_MIN: usize = 16;
/// Maximum length of the encoded state. Providers and browsers limit the length of the URL that carries it.
const STATE_CHARS_MAX: usize = 2_048;

/// A browser login in progress.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct BrowserLogin {
    #[serde(rename = "r")]
    pub(super) redirect_uri: String,
    /// Time at which the login started, in Unix milliseconds.
    #[serde(rename = "t")]
    pub(super) began_millis: u64,
    #[serde(rename = "m")]
    pub(super) meta: BTreeMap<String, String>,
}

/// The signed `state` of a login, and the parameters derived from it.
pub(super) struct SealedLogin {
    pub(super) state: String,
    /// Nonce that the ID token must contain.
    pub(super) nonce: String,
    /// PKCE code verifier, which proves to the provider that the code exchange comes from the client that started the
    /// login.
    pub(super) code_verifier: String,
    pub(super) code_challenge: String,
}

/// HMAC key that signs the login state and derives its parameters. Specific to one auth method and client nonce.
pub(super) struct BrowserLoginKey {
    key: hmac::Key,
    method: String,
}

impl BrowserLoginKey {
    /// Creates the key. If the client nonce is missing or short, it is combined with `server_secret`, which is known
    /// only to this server.
    pub(super) fn new(method: &str, client_nonce: &str, server_secret: &str) -> Self {
        let key = if client_nonce.len() >= CLIENT_NONCE_CHARS_MIN {
            client_nonce.to_owned()
        } else {
            format!("{server_secret}{client_nonce}")
        };
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()),
            method: method.to_owned(),
        }
    }

    /// Encodes and signs `login`. Fails if `meta` makes the state too long for a URL.
    pub(super) fn seal(&self, login: &BrowserLogin) -> Result<SealedLogin, LoginError> {
        let json = serde_json::to_vec(login).unwrap_or_default();
        let login = URL_SAFE_NO_PAD.encode(json);
        if login.len() > STATE_CHARS_MAX {
            return Err(LoginError::denied(
                "login.oidc.meta",
                "Meta and RedirectURI are too long for the address that the browser opens: shorten them",
            ));
        }
        Ok(self.derive(&login))
    }

    /// Verifies and decodes `state`. Returns `None` if it was signed with a different key or has been modified.
    pub(super) fn open(&self, state: &str) -> Option<(BrowserLogin, SealedLogin)> {
        let (login, tag) = state.split_once('.')?;
        let tag = URL_SAFE_NO_PAD.decode(tag).ok()?;
        hmac::verify(&self.key, self.message("state", login).as_bytes(), &tag).ok()?;
        let json = URL_SAFE_NO_PAD.decode(login).ok()?;
        Some((serde_json::from_slice(&json).ok()?, self.derive(login)))
    }

    fn derive(&self, login: &str) -> SealedLogin {
        let derived = |purpose: &str| {
            let message = self.message(purpose, login);
            URL_SAFE_NO_PAD.encode(hmac::sign(&self.key, message.as_bytes()))
        };
        let code_verifier = derived("code_verifier");
        SealedLogin {
            state: format!("{login}.{}", derived("state")),
            nonce: derived("nonce"),
            code_challenge: URL_SAFE_NO_PAD.encode(digest(&SHA256, code_verifier.as_bytes())),
            code_verifier,
        }
    }

    fn message(&self, purpose: &str, login: &str) -> String {
        format!("{purpose}\n{}\n{login}", self.method)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONCE: &str = "3f1c9a64-0f52-4c3e-9f0e-6d1e0b6a4c11";

    fn key(method: &str, client_nonce: &str, server_secret: &str) -> BrowserLoginKey {
        BrowserLoginKey::new(method, client_nonce, server_secret)
    }

    fn login() -> BrowserLogin {
        BrowserLogin {
            redirect_uri: "http://localhost:8550/oidc/callback".into(),
            began_millis: 1_800_000_000_000,
            meta: BTreeMap::from([("host".into(), "laptop".into())]),
        }
    }

    #[test]
    fn state_is_bound_to_client_nonce_and_auth_method() {
        let state = key("okta", NONCE, "server 1").seal(&login()).unwrap().state;
        // A different server can verify the state, because the client nonce is long enough.
        let (opened, _) = key("okta", NONCE, "server 2").open(&state).unwrap();
        assert_eq!(opened, login());
        let other = NONCE.replace('3', "4");
        assert!(key("okta", &other, "server 1").open(&state).is_none());
        assert!(key("google", NONCE, "server 1").open(&state).is_none());
        assert!(key("okta", NONCE, "server 1").open(&state[1..]).is_none());
        assert!(key("okta", NONCE, "server 1").open("").is_none());
    }

    #[test]
    fn state_is_bound_to_server_when_client_nonce_is_short() {
        for nonce in ["", "short"] {
            let state = key("okta", nonce, "server 1").seal(&login()).unwrap().state;
            assert!(key("okta", nonce, "server 1").open(&state).is_some());
            assert!(key("okta", nonce, "server 2").open(&state).is_none());
        }
    }

    #[test]
    fn nonce_and_code_verifier_are_distinct_and_not_leaked_in_state() {
        let sealed = key("okta", NONCE, "").seal(&login()).unwrap();
        assert!(!sealed.state.contains(&sealed.nonce));
        assert!(!sealed.state.contains(&sealed.code_verifier));
        assert_ne!(sealed.nonce, sealed.code_verifier);
        // RFC 7636 §4.1 requires a code verifier of 43 to 128 characters.
        assert_eq!(sealed.code_verifier.len(), 43);
    }

    #[test]
    fn meta_too_long_for_url_is_rejected() {
        let mut login = login();
        login
            .meta
            .insert("note".into(), "x".repeat(STATE_CHARS_MAX));
        let error = key("okta", NONCE, "").seal(&login).err();
        assert_eq!(error.unwrap().reason(), "login.oidc.meta");
    }
}
