//! Tests for the settings and the client, using an in-memory Vault. See `tests/python/hashicorp` for tests against a
//! real Vault.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;

use crate::client::{VaultClient, VaultRequest};
use crate::fields::SettingFields;
use crate::login::read_credential;
use crate::pki::PkiSettings;
use crate::settings::{VaultSettings, with_stored_credentials, without_credentials};
use crate::transport::VaultTransport;

/// A mock Vault that returns scripted responses. Also serves as a manually advanced clock.
#[derive(Default)]
struct ScriptedVault {
    responses: Mutex<Vec<(u16, Value)>>,
    /// The last path segment and the token of each received request.
    requests: Mutex<Vec<String>>,
    seconds: AtomicU64,
}

#[async_trait]
impl VaultTransport for ScriptedVault {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, String> {
        let token = request.headers().get("x-vault-token");
        let token = token.map_or("-", |token| token.to_str().unwrap());
        let name = request.uri().path().rsplit('/').next().unwrap();
        self.requests.lock().push(format!("{name} {token}"));
        let (status, body) = self.responses.lock().pop().ok_or("connection refused")?;
        Ok(Response::builder()
            .status(status)
            .body(body.to_string().into())
            .unwrap())
    }
}

impl Clock for ScriptedVault {
    fn monotonic(&self) -> Duration {
        Duration::from_secs(self.seconds.load(Ordering::Relaxed))
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(self.seconds.load(Ordering::Relaxed) * 1_000)
    }
}

impl ScriptedVault {
    fn client(credentials: Value) -> (Arc<Self>, VaultClient) {
        let vault = Arc::new(Self::default());
        let mut fields =
            SettingFields::of(&json!([{"address": "http://vault"}, credentials])).unwrap();
        let settings = VaultSettings::take(&mut fields).unwrap();
        (
            vault.clone(),
            VaultClient::with_transport(settings, vault.clone(), vault),
        )
    }

    fn set_responses(&self, responses: &[(u16, Value)]) {
        *self.responses.lock() = responses.iter().rev().cloned().collect();
    }

    fn take_requests(&self) -> String {
        std::mem::take(&mut *self.requests.lock()).join(", ")
    }
}

fn approle() -> Value {
    json!({"auth_method": {"type": "approle", "params": {"role_id": "r"}}})
}

fn login(token: &str) -> (u16, Value) {
    (200, json!({"auth": {"client_token": token}}))
}

async fn sign(client: &VaultClient) -> Result<Bytes, &'static str> {
    let called = client
        .call(VaultRequest::new("pki/sign", Some(&Value::Null)))
        .await;
    called.map_err(|why| why.reason())
}

#[tokio::test]
async fn rejected_token_triggers_login_subject_to_backoff() {
    let (vault, client) = ScriptedVault::client(approle());
    let ok = (200, Value::Null);
    let forbidden = (403, Value::Null);
    vault.set_responses(&[
        login("a"),
        ok.clone(),
        forbidden.clone(),
        login("b"),
        ok.clone(),
        forbidden,
        ok,
    ]);
    sign(&client).await.unwrap();
    vault.seconds.store(100, Ordering::Relaxed);
    sign(&client).await.unwrap();
    assert_eq!(sign(&client).await, Err("vault.denied"));
    assert_eq!(
        vault.take_requests(),
        "login -, sign a, sign a, login -, sign b, sign b, lookup-self b"
    );
}

#[tokio::test]
async fn failures_map_to_expected_reason_ids() {
    let (vault, client) = ScriptedVault::client(json!({"token": "t"}));
    let forbidden = (403, Value::Null);
    for (responses, reason) in [
        (vec![forbidden.clone(), forbidden], "vault.token"),
        (
            vec![(503, json!({"errors": ["Vault is sealed"]}))],
            "vault.sealed",
        ),
        (
            vec![(400, json!({"errors": ["unknown role"]}))],
            "vault.refused",
        ),
        (vec![(404, Value::Null)], "vault.not_found"),
        (vec![], "vault.unreachable"),
    ] {
        vault.set_responses(&responses);
        assert_eq!(sign(&client).await, Err(reason));
    }
    vault.take_requests();
    vault.set_responses(&[(200, Value::Null)]);
    assert_eq!(sign(&client).await, Err("vault.unreachable"));
    assert_eq!(vault.take_requests(), "", "it fails without a request");
    vault.seconds.store(3, Ordering::Relaxed);
    sign(&client).await.unwrap();
}

#[tokio::test]
async fn token_is_renewed_until_max_ttl_then_replaced_or_reported_expiring() {
    let left = |ttl: u64| {
        (
            200,
            json!({"data": {"ttl": ttl, "creation_ttl": 100, "renewable": true, "expire_time": "then"}}),
        )
    };
    let renewed = |ttl: u64| (200, json!({"auth": {"lease_duration": ttl}}));
    let (vault, client) = ScriptedVault::client(approle());
    vault.set_responses(&[
        login("a"),
        left(60),
        left(40),
        renewed(100),
        left(40),
        renewed(40),
        login("b"),
    ]);
    for _ in 0..3 {
        assert_eq!(client.keep_token().await.unwrap().ends_at, None);
    }
    let expected =
        "login -, lookup-self a, lookup-self a, renew-self a, lookup-self a, renew-self a, login -";
    assert_eq!(vault.take_requests(), expected);
    let (vault, client) = ScriptedVault::client(json!({"token": "t"}));
    vault.set_responses(&[left(40), renewed(40)]);
    assert_eq!(
        client.keep_token().await.unwrap().ends_at,
        Some(UnixMillis(40_000))
    );
}

#[test]
fn root_pki_path_is_optional_until_root_is_required() {
    let settings =
        json!({"address": "https://vault:8200", "token": "t", "intermediate_pki_path": "int"});
    let parsed = PkiSettings::parse(&settings.to_string()).unwrap();
    assert_eq!(
        parsed.require_root().unwrap_err(),
        "root_pki_path is missing"
    );
}

#[test]
fn consul_intermediates_are_recognized_by_common_name() {
    for (name, expected) in [
        ("pri-1kq3x.vault.ca.7d3b1c52.consul", true),
        ("sec-1kq3x.vault.ca.7d3b1c52.consul", true),
        ("int-0a9e4f61.vault.ca.7d3b1c52.consul", false),
    ] {
        assert_eq!(crate::pki::is_issuer_of_consul(name), expected, "{name}");
    }
}

#[test]
fn invalid_settings_produce_descriptive_errors() {
    for (more, expected) in [
        (json!({"token": "t"}), ""),
        (json!({"AuthMethod": {"Type": "cert"}}), ""),
        (json!({}), "a token or an auth_method"),
        (
            json!({"auth_method": {"type": "jwt", "params": {"path": "a", "remove_jwt_after_reading": false}}}),
            "",
        ),
        (
            json!({"token": "t", "auth_method": {"type": "cert"}}),
            "are mutually exclusive",
        ),
        (
            json!({"token": "t", "address": "vault:8200"}),
            "address must be a URL",
        ),
        (
            json!({"token": "t", "root_pki_path": "a/../b"}),
            "not a valid path in Vault",
        ),
        (
            json!({"token": "t", "root_pki_path": "/int/"}),
            "must differ",
        ),
        (json!({"token": "t", "cert_file": "a"}), "together"),
        (json!({"auth_method": {"type": "aws"}}), "type \"aws\""),
        (json!({"auth_method": {"type": "jwt"}}), "needs path or jwt"),
        (
            json!({"auth_method": [{"type": "cert", "params": [{"nam": "a"}]}]}),
            "unknown key \"nam\"",
        ),
    ] {
        let usual = json!({"Address": "https://vault:8200/", "RootPKIPath": "root", "intermediate_pki_path": "int"});
        let refusal = PkiSettings::parse(&json!([usual, more]).to_string())
            .err()
            .unwrap_or_default();
        assert!(
            refusal.contains(expected) && refusal.is_empty() == expected.is_empty(),
            "{more}: {refusal}"
        );
    }
}

#[test]
fn credentials_are_redacted_and_not_reused_when_address_changes() {
    let stored = json!({"address": "https://a", "root_pki_path": "one", "auth_method": [{"type": "approle", "params": {"role_id": "planted", "secret_id": "planted"}}]});
    let stored = stored.as_object().unwrap();
    let mut shown = without_credentials(stored);
    let has_credentials = |settings| Value::Object(settings).to_string().contains("planted");
    assert!(!has_credentials(shown.clone()));
    shown["root_pki_path"] = "two".into();
    let merged = with_stored_credentials(shown.clone(), stored);
    assert!(merged["root_pki_path"] == "two" && has_credentials(merged));
    shown["address"] = "https://b".into();
    assert!(!has_credentials(with_stored_credentials(shown, stored)));
}

#[test]
fn credential_file_must_contain_single_token() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("credential");
    for (text, is_jwt, expected) in [
        ("\u{feff}3f9c-77\r\n", false, Some("3f9c-77")),
        ("a.b.c\n", true, Some("a.b.c")),
        ("3f9c-77", true, None),
        ("-----BEGIN PRIVATE KEY-----\nAAAA\n", false, None),
        ("", false, None),
    ] {
        std::fs::write(&path, text).unwrap();
        let read = read_credential(&path, is_jwt).ok();
        assert_eq!(read.as_ref().map(|word| word.reveal().as_str()), expected);
    }
    assert!(read_credential(dir.path(), false).is_err());
}
