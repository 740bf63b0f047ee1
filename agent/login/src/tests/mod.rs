//! Login tests that use an in-memory provider and generated signing keys.

mod aws_iam;
mod jwt;
mod kubernetes;
mod oidc;
mod provider_failures;
mod settings;
mod signing_key;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};
use weft_outbound::ProviderClient;
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use crate::{LoginClaims, LoginError, LoginVerifier};
use signing_key::SigningKey;

/// Unix time in seconds at which the tests begin.
const NOW: i64 = 1_800_000_000;
const KEYS_URL: &str = "https://login.example/keys";

#[derive(Clone, Copy, Default, PartialEq)]
enum Availability {
    #[default]
    Up,
    Down,
    Slow,
}

/// A fake provider that returns a canned response for each URL.
#[derive(Default)]
struct TestProvider {
    availability: Mutex<Availability>,
    responses: Mutex<BTreeMap<String, (u16, String)>>,
    requests: Mutex<Vec<Request<Bytes>>>,
}

#[async_trait]
impl ProviderClient for TestProvider {
    async fn send(&self, request: Request<Bytes>, _: &str) -> Result<Response<Bytes>, String> {
        let url = request.uri().to_string();
        self.requests.lock().push(request);
        let availability = *self.availability.lock();
        match availability {
            Availability::Up => {}
            Availability::Down => return Err("connection refused".into()),
            Availability::Slow => std::future::pending().await,
        }
        let found = self.responses.lock().get(&url).cloned();
        let (status, body) = found.unwrap_or((404, String::new()));
        let response = Response::builder()
            .status(status)
            .header("location", "https://elsewhere.example/")
            .body(body.into());
        Ok(response.unwrap())
    }
}

impl TestProvider {
    fn answer(&self, url: &str, status: u16, body: &Value) {
        let response = (status, body.to_string());
        self.responses.lock().insert(url.to_owned(), response);
    }

    fn publish(&self, keys: &[&SigningKey]) {
        let keys: Vec<Value> = keys.iter().map(|key| key.jwk()).collect();
        self.answer(KEYS_URL, 200, &json!({ "keys": keys }));
    }

    fn set(&self, availability: Availability) {
        *self.availability.lock() = availability;
    }

    fn requests_to(&self, url: &str) -> usize {
        let requests = self.requests.lock();
        requests
            .iter()
            .filter(|request| request.uri() == url)
            .count()
    }
}

#[derive(Default)]
struct TestClock(Mutex<Duration>);

impl Clock for TestClock {
    fn monotonic(&self) -> Duration {
        *self.0.lock()
    }

    fn wall(&self) -> UnixMillis {
        let millis = self.monotonic().as_millis() as u64;
        UnixMillis(NOW as u64 * 1_000 + millis)
    }
}

struct TestLogin {
    clock: Arc<TestClock>,
    provider: Arc<TestProvider>,
    verifier: LoginVerifier,
}

impl TestLogin {
    fn new() -> Self {
        let clock = Arc::new(TestClock::default());
        let provider = Arc::new(TestProvider::default());
        Self {
            verifier: LoginVerifier::with_client(clock.clone(), provider.clone()),
            clock,
            provider,
        }
    }

    fn advance(&self, seconds: u64) {
        *self.clock.0.lock() += Duration::from_secs(seconds);
    }

    async fn log_in(&self, config: &Value, token: &str) -> Result<LoginClaims, LoginError> {
        self.verifier.verify(&method("jwt", config), token).await
    }

    /// Attempts a login and returns the error's reason id, or an empty string on success.
    async fn refusal(&self, config: &Value, token: &str) -> &'static str {
        let login = self.log_in(config, token).await;
        login.err().map_or("", |error| error.reason())
    }
}

fn method(method_type: &str, config: &Value) -> v1::AclAuthMethod {
    v1::AclAuthMethod {
        name: "ci".into(),
        r#type: method_type.into(),
        config_json: config.to_string(),
        ..v1::AclAuthMethod::default()
    }
}

/// Returns the config of an auth method that fetches its keys from `JWKSURL`.
fn key_set_config() -> Value {
    json!({"JWKSURL": KEYS_URL, "ClaimMappings": {"team": "team"}})
}

/// Returns claims that are valid for ten minutes, with `changes` applied on top. A `null` value removes a claim.
fn claims(changes: &Value) -> Value {
    let mut claims = json!({
        "iss": "https://login.example", "sub": "eve", "team": "pay", "iat": NOW, "exp": NOW + 600,
    });
    for (name, value) in changes.as_object().unwrap() {
        claims[name] = value.clone();
    }
    claims
}
