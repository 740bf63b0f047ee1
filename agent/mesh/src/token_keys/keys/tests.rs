use std::collections::BTreeSet;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, Response};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use weft_catalog::config_entry::{ConfigEntryBody, ParsedConfigEntry};

use super::*;

const URL: &str = "https://id.corp.example/keys";
const HOUR: Duration = Duration::from_secs(3_600);

/// An in-memory JWT issuer that also acts as a clock based on tokio's time.
struct TestIssuer {
    began: Instant,
    /// The IDs of the issuer's keys. `None` simulates an unreachable issuer.
    keys: Mutex<Option<Vec<&'static str>>>,
    /// Times of the key requests, in seconds since the start.
    requests: Mutex<Vec<u64>>,
}

impl TestIssuer {
    fn new(keys: &[&'static str]) -> Arc<Self> {
        Arc::new(Self {
            began: Instant::now(),
            keys: Mutex::new(Some(keys.to_vec())),
            requests: Mutex::default(),
        })
    }

    fn fetcher(self: &Arc<Self>) -> KeyFetcher {
        KeyFetcher {
            client: self.clone(),
            clock: self.clone(),
        }
    }
}

#[async_trait]
impl ProviderClient for TestIssuer {
    async fn send(&self, request: Request<Bytes>, _: &str) -> Result<Response<Bytes>, String> {
        assert_eq!(request.uri(), URL);
        self.requests.lock().push(self.began.elapsed().as_secs());
        let keys = self.keys.lock().clone().ok_or("connection refused")?;
        Ok(Response::new(key_set(&keys).to_string().into()))
    }
}

impl Clock for TestIssuer {
    fn monotonic(&self) -> Duration {
        self.began.elapsed()
    }

    fn wall(&self) -> UnixMillis {
        let millis = self.monotonic().as_millis() as u64;
        UnixMillis(1_800_000_000_000 + millis)
    }
}

fn key_set(ids: &[&str]) -> Value {
    let x = "A".repeat(43);
    let keys = ids.iter();
    let keys = keys.map(|id| json!({"kty": "OKP", "crv": "Ed25519", "kid": id, "x": x}));
    json!({"keys": keys.collect::<Vec<_>>()})
}

fn source(key_set: Value) -> Result<ProviderKeySource, String> {
    let entry = json!({"Kind": "jwt-provider", "Name": "corp", "JSONWebKeySet": key_set});
    let entry = ParsedConfigEntry::parse(&entry).unwrap();
    let ConfigEntryBody::JwtProvider(provider) = &entry.body else {
        panic!("another kind");
    };
    ProviderKeySource::of(provider)
}

fn remote() -> ProviderKeySource {
    source(json!({"Remote": {"URI": URL, "CacheDuration": "10m"}})).unwrap()
}

/// Returns the IDs of the keys in `plan`.
fn ids(plan: &ProviderKeysPlan) -> BTreeSet<String> {
    let text = plan.key_set.as_deref().unwrap_or("{}");
    let keys: Value = serde_json::from_str(text).unwrap();
    let keys = keys["keys"].as_array().into_iter().flatten();
    keys.map(|key| key["kid"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn keys_are_refetched_on_expiry_or_unknown_key() {
    let issuer = TestIssuer::new(&["1"]);
    let changed = Arc::new(Notify::new());
    let keys = ProviderKeys::new(changed.clone());
    let fetcher = issuer.fetcher();
    let current = || keys.current("corp", remote(), &fetcher).0;
    assert_eq!(
        current(),
        ProviderKeysPlan {
            source: URL.to_owned(),
            ..Default::default()
        }
    );
    changed.notified().await;
    let first = current();
    assert_eq!(ids(&first), ["1".to_owned()].into());
    sleep(Duration::from_secs(605)).await;
    assert_eq!(*issuer.requests.lock(), [0, 600]);
    assert_eq!(current(), first, "unchanged keys are no news");
    // Many tokens with an unknown key trigger only one fetch, 10 s after the previous fetch.
    *issuer.keys.lock() = Some(vec!["1", "2"]);
    for _ in 0..100 {
        keys.request_newest(b"corp\ncorp\nother\n");
    }
    assert!(current().as_of > first.as_of, "the last fetch was later");
    changed.notified().await;
    sleep(Duration::from_secs(6)).await;
    assert_eq!(*issuer.requests.lock(), [0, 600, 610]);
    assert_eq!(ids(&current()).len(), 2);
    // No proxy uses the keys any more.
    keys.stop_unused();
    keys.stop_unused();
    sleep(HOUR).await;
    assert_eq!(issuer.requests.lock().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn cached_keys_remain_usable_for_one_day_while_issuer_is_down() {
    let issuer = TestIssuer::new(&["1"]);
    let keys = ProviderKeys::new(Arc::new(Notify::new()));
    let fetcher = issuer.fetcher();
    let current = || keys.current("corp", remote(), &fetcher);
    current();
    sleep(Duration::from_secs(1)).await;
    for keys in [None, Some(vec![])] {
        // An empty key set counts as a failure.
        *issuer.keys.lock() = keys;
        sleep(11 * HOUR).await;
        let (plan, failure) = current();
        assert_eq!(ids(&plan).len(), 1);
        assert!(failure.is_some() && !plan.has_failed);
    }
    sleep(3 * HOUR).await;
    let (plan, _) = current();
    assert!(plan.key_set.is_none() && plan.has_failed);
    *issuer.keys.lock() = Some(vec!["2"]);
    sleep(Duration::from_secs(31)).await;
    assert_eq!(ids(&current().0), ["2".to_owned()].into());
}

#[tokio::test(start_paused = true)]
async fn restarted_agent_inherits_keys_only_from_same_source() {
    let issuer = TestIssuer::new(&[]);
    let fetcher = issuer.fetcher();
    for (url, expected) in [(URL, 1), ("https://id.other.example/keys", 0)] {
        let keys = ProviderKeys::new(Arc::new(Notify::new()));
        let before = ProviderKeysPlan {
            source: url.to_owned(),
            key_set: Some(key_set(&["1"]).to_string().into()),
            as_of: issuer.wall(),
            has_failed: false,
        };
        keys.inherited.lock().insert("corp".to_owned(), before);
        let (plan, _) = keys.current("corp", remote(), &fetcher);
        assert_eq!(ids(&plan).len(), expected, "{url}");
    }
}

#[test]
fn inline_key_set_is_decoded_and_validated() {
    let encoded = |json: Value| STANDARD.encode(json.to_string());
    let local = |jwks: String| source(json!({"Local": {"JWKS": jwks}}));
    let Ok(ProviderKeySource::Entry(keys)) = local(encoded(key_set(&["1"]))) else {
        panic!("the keys are in the entry");
    };
    assert_eq!(keys.parse::<Value>().unwrap(), key_set(&["1"]));
    for (jwks, why) in [
        (key_set(&["1"]).to_string(), "not base64"),
        (encoded(json!({"keys": []})), "no public key"),
        (encoded(json!("secret")), "no list \"keys\""),
    ] {
        let error = local(jwks).unwrap_err();
        assert!(error.contains(why) && !error.contains("secret"), "{error}");
    }
}

#[test]
fn failed_fetches_are_retried_with_exponential_backoff() {
    let waits = |source: &ProviderKeySource| {
        [1, 2, 3, 9, 99].map(|failures| source.back_off(failures).as_secs())
    };
    assert_eq!(waits(&remote()), [1, 2, 4, 30, 30]);
    let policy = json!({"RetryPolicyBackOff": {"BaseInterval": "5s", "MaxInterval": "12s"}});
    let slower = source(json!({"Remote": {"URI": URL, "RetryPolicy": policy}})).unwrap();
    assert_eq!(waits(&slower), [5, 10, 12, 12, 12]);
}

#[tokio::test]
async fn key_file_must_be_existing_regular_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keys.json");
    std::fs::write(&path, key_set(&["1"]).to_string()).unwrap();
    let read = async |path: &std::path::Path| {
        let source = source(json!({"Local": {"Filename": path.to_str().unwrap()}})).unwrap();
        source.fetch(&*TestIssuer::new(&[])).await
    };
    let keys = read(&path).await.unwrap();
    assert_eq!(keys.parse::<Value>().unwrap(), key_set(&["1"]));
    assert!(
        read(folder.path())
            .await
            .unwrap_err()
            .contains("it is not a file")
    );
    let missing = read(&folder.path().join("none")).await.unwrap_err();
    assert!(missing.contains("none: No such file"), "{missing}");
}
