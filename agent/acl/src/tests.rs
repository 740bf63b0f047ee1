//! Tests for access control, using a fake token directory and a manual clock.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use weft_catalog::acl::{
    ANONYMOUS_ACCESSOR, AclAccess, AclDefaults, AclResource, Authorizer, secret_hash,
};
use weft_cluster::{ReadError, TokenDirectory};
use weft_config::runtime::{AclDownPolicy, AclTokensConfig};
use weft_identity::{SealingKey, Secret, SecretFile};
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::{AccessControl, AccessSettings, TokenError, TokenSlot};

const TTL: Duration = Duration::from_secs(30);
const NODE: &str = "vm-7";

/// A manually advanced clock. Wall time and monotonic time are equal.
#[derive(Default)]
struct ManualClock(AtomicU64);

impl ManualClock {
    fn advance(&self, time: Duration) {
        let millis = u64::try_from(time.as_millis()).unwrap();
        self.0.fetch_add(millis, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::SeqCst))
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(self.0.load(Ordering::SeqCst))
    }
}

/// An in-memory token directory that simulates the cluster.
#[derive(Default)]
struct TestDirectory {
    tokens: Mutex<HashMap<Vec<u8>, v1::AclResolvedToken>>,
    /// Set to simulate a server, or `None` to simulate a client agent.
    acl_index: Mutex<Option<u64>>,
    is_down: Mutex<bool>,
    queries: AtomicUsize,
    /// Queries wait while the test holds this lock.
    pause: tokio::sync::Mutex<()>,
}

impl TestDirectory {
    /// Creates or replaces a token. Tests use the description to distinguish versions of a token.
    fn put(&self, secret: &str, description: &str) {
        let token = v1::AclResolvedToken {
            accessor_id: format!("accessor of {description}"),
            description: description.to_owned(),
            ..Default::default()
        };
        self.put_token(secret, token);
    }

    fn put_token(&self, secret: &str, token: v1::AclResolvedToken) {
        self.tokens.lock().insert(hash(secret), token);
        self.change();
    }

    fn delete(&self, secret: &str) {
        self.tokens.lock().remove(&hash(secret));
        self.change();
    }

    fn change(&self) {
        if let Some(index) = self.acl_index.lock().as_mut() {
            *index += 1;
        }
    }

    fn queries(&self) -> usize {
        self.queries.load(Ordering::SeqCst)
    }
}

#[async_trait]
impl TokenDirectory for TestDirectory {
    async fn resolve_token(
        &self,
        secret_hash: &[u8],
    ) -> Result<Option<v1::AclResolvedToken>, ReadError> {
        self.queries.fetch_add(1, Ordering::SeqCst);
        drop(self.pause.lock().await);
        if *self.is_down.lock() {
            return Err(ReadError::NoLeader);
        }
        Ok(self.tokens.lock().get(secret_hash).cloned())
    }

    fn acl_index(&self) -> Option<u64> {
        *self.acl_index.lock()
    }
}

fn hash(secret: &str) -> Vec<u8> {
    if secret.is_empty() {
        Vec::new()
    } else {
        secret_hash(secret).to_vec()
    }
}

fn no_tokens() -> AclTokensConfig {
    AclTokensConfig {
        initial_management: None,
        default: None,
        agent: None,
        agent_recovery: None,
        config_file_service_registration: None,
        replication: None,
        dns: None,
    }
}

fn secret(text: &str) -> Option<Secret<String>> {
    Some(Secret::new(text.to_owned()))
}

fn settings(down_policy: AclDownPolicy, allow: bool) -> AccessSettings {
    AccessSettings {
        enabled: true,
        defaults: AclDefaults {
            allow,
            key_list_policy: false,
        },
        down_policy,
        ttl: TTL,
        tokens: no_tokens(),
        tokens_file: None,
        datacenter: "dc1".to_owned(),
        node_name: NODE.to_owned(),
    }
}

/// Access control under test, together with its clock and token directory.
struct TestAgent {
    access: AccessControl,
    clock: Arc<ManualClock>,
    directory: Arc<TestDirectory>,
}

impl TestAgent {
    fn new(settings: AccessSettings) -> Self {
        let clock = Arc::<ManualClock>::default();
        let directory = Arc::<TestDirectory>::default();
        // Start at a nonzero time, because 0 is used as a sentinel for "never" in several places.
        clock.advance(Duration::from_secs(1_000));
        Self {
            access: AccessControl::open(settings, directory.clone(), clock.clone()),
            clock,
            directory,
        }
    }

    fn client(down_policy: AclDownPolicy) -> Self {
        Self::new(settings(down_policy, false))
    }

    fn server() -> Self {
        let agent = Self::client(AclDownPolicy::ExtendCache);
        *agent.directory.acl_index.lock() = Some(1);
        agent
    }

    /// Resolves a token through the agent and returns its description.
    async fn description(&self, secret: &str) -> Result<String, TokenError> {
        let authorizer = self.access.authorizer(secret).await?;
        Ok(authorizer.token().unwrap().description.clone())
    }

    fn set_down(&self, is_down: bool) {
        *self.directory.is_down.lock() = is_down;
    }
}

/// Yields until background tasks have finished. The test directory never sleeps, so yielding is enough.
async fn finish_tasks() {
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
}

fn allows(authorizer: &dyn Authorizer, resource: AclResource, name: &str, write: bool) -> bool {
    let access = if write {
        AclAccess::Write
    } else {
        AclAccess::Read
    };
    authorizer.allows(resource, name.as_bytes(), access).allowed
}

#[tokio::test]
async fn client_agent_queries_servers_once_per_ttl() {
    let agent = TestAgent::client(AclDownPolicy::ExtendCache);
    agent.directory.put("s3cret", "first");
    assert!(agent.access.known_authorizer("s3cret").is_none());
    for _ in 0..5 {
        assert_eq!(agent.description("s3cret").await.unwrap(), "first");
        agent.clock.advance(Duration::from_secs(2));
    }
    assert!(agent.access.known_authorizer("s3cret").is_some());
    assert_eq!(agent.directory.queries(), 1);
    agent.directory.put("s3cret", "second");
    agent.clock.advance(TTL);
    assert!(agent.access.known_authorizer("s3cret").is_none());
    assert_eq!(agent.description("s3cret").await.unwrap(), "second");
}

#[tokio::test]
async fn token_can_be_resolved_by_secret_hash() {
    let mut settings = settings(AclDownPolicy::ExtendCache, false);
    settings.tokens.agent_recovery = secret("recover");
    let agent = TestAgent::new(settings);
    agent.directory.put("s3cret", "first");
    let known = secret_hash("s3cret");
    assert!(agent.access.known_authorizer_by_hash(known).is_none());
    let authorizer = agent.access.authorizer_by_hash(known).await.unwrap();
    assert_eq!(authorizer.token().unwrap().description, "first");
    assert!(agent.access.known_authorizer_by_hash(known).is_some());
    assert!(agent.access.known_authorizer("s3cret").is_some());
    assert_eq!(agent.directory.queries(), 1);
    // The recovery token is valid only for the local agent's API, so it cannot be resolved by hash.
    let recovery = secret_hash("recover");
    let refused = agent.access.authorizer_by_hash(recovery).await;
    assert_eq!(refused.err(), Some(TokenError::Unknown));
}

#[tokio::test]
async fn active_token_is_refreshed_before_ttl_expires() {
    let agent = TestAgent::client(AclDownPolicy::ExtendCache);
    agent.directory.put("s3cret", "first");
    agent.description("s3cret").await.unwrap();
    agent.directory.put("s3cret", "second");
    agent.clock.advance(TTL * 2 / 3);
    assert_eq!(agent.description("s3cret").await.unwrap(), "first");
    finish_tasks().await;
    assert_eq!(agent.description("s3cret").await.unwrap(), "second");
    assert_eq!(agent.directory.queries(), 2);
}

#[tokio::test]
async fn concurrent_requests_with_same_token_share_one_query() {
    let agent = TestAgent::client(AclDownPolicy::ExtendCache);
    agent.directory.put("s3cret", "first");
    let paused = agent.directory.pause.lock().await;
    let requests = join_all((0..20).map(|_| agent.description("s3cret")));
    let resume = async {
        finish_tasks().await;
        drop(paused);
    };
    let (descriptions, ()) = tokio::join!(requests, resume);
    assert!(
        descriptions
            .iter()
            .all(|found| found.as_deref() == Ok("first"))
    );
    assert_eq!(agent.directory.queries(), 1);
}

#[tokio::test]
async fn cancelling_one_request_does_not_cancel_shared_query() {
    let agent = TestAgent::client(AclDownPolicy::ExtendCache);
    agent.directory.put("s3cret", "first");
    let paused = agent.directory.pause.lock().await;
    let mut impatient = Box::pin(agent.description("s3cret"));
    assert!(futures::poll!(impatient.as_mut()).is_pending());
    let mut patient = Box::pin(agent.description("s3cret"));
    assert!(futures::poll!(patient.as_mut()).is_pending());
    drop(impatient);
    drop(paused);
    assert_eq!(patient.await.unwrap(), "first");
    assert_eq!(agent.directory.queries(), 1);
}

#[tokio::test]
async fn unknown_token_is_negatively_cached_for_one_second() {
    let agent = TestAgent::client(AclDownPolicy::ExtendCache);
    for _ in 0..50 {
        assert_eq!(agent.description("wrong").await, Err(TokenError::Unknown));
    }
    assert!(agent.access.known_authorizer("wrong").is_none());
    assert_eq!(agent.directory.queries(), 1);
    agent.directory.put("wrong", "created later");
    agent.clock.advance(Duration::from_secs(1));
    assert_eq!(agent.description("wrong").await.unwrap(), "created later");
}

#[tokio::test]
async fn server_applies_token_change_to_next_request() {
    let agent = TestAgent::server();
    agent.directory.put("s3cret", "first");
    agent.directory.put("other", "other");
    for _ in 0..3 {
        assert_eq!(agent.description("s3cret").await.unwrap(), "first");
        agent.clock.advance(TTL * 10);
    }
    assert_eq!(agent.directory.queries(), 1);
    agent.directory.put("s3cret", "fewer rights");
    assert!(agent.access.known_authorizer("s3cret").is_none());
    assert_eq!(agent.description("s3cret").await.unwrap(), "fewer rights");
    agent.directory.delete("s3cret");
    assert_eq!(agent.description("s3cret").await, Err(TokenError::Unknown));
}

#[tokio::test]
async fn request_after_token_change_does_not_join_earlier_query() {
    let agent = TestAgent::server();
    agent.directory.put("s3cret", "first");
    let paused = agent.directory.pause.lock().await;
    let mut earlier = Box::pin(agent.description("s3cret"));
    assert!(futures::poll!(earlier.as_mut()).is_pending());
    finish_tasks().await;
    agent.directory.put("s3cret", "second");
    let mut later = Box::pin(agent.description("s3cret"));
    assert!(futures::poll!(later.as_mut()).is_pending());
    finish_tasks().await;
    assert_eq!(agent.directory.queries(), 2);
    drop(paused);
    earlier.await.unwrap();
    assert_eq!(later.await.unwrap(), "second");
}

#[tokio::test]
async fn leaderless_server_does_not_use_cache_for_revoked_token() {
    let agent = TestAgent::server();
    agent.directory.put("s3cret", "first");
    agent.description("s3cret").await.unwrap();
    agent.directory.delete("s3cret");
    agent.set_down(true);
    let refused = agent.description("s3cret").await;
    assert!(matches!(refused, Err(TokenError::Unavailable(_))));
}

#[tokio::test]
async fn expired_token_is_rejected_even_if_cached() {
    for down_policy in [AclDownPolicy::ExtendCache, AclDownPolicy::AsyncCache] {
        let agent = TestAgent::client(down_policy);
        let expires = agent.clock.wall().get() + 5_000;
        let token = v1::AclResolvedToken {
            accessor_id: "a1".to_owned(),
            expires_millis: expires,
            ..Default::default()
        };
        agent.directory.put_token("s3cret", token);
        agent.clock.advance(Duration::from_millis(4_999));
        assert!(agent.description("s3cret").await.is_ok());
        agent.clock.advance(Duration::from_millis(1));
        assert_eq!(agent.description("s3cret").await, Err(TokenError::Unknown));
        assert!(agent.access.known_authorizer("s3cret").is_none());
        agent.set_down(true);
        agent.clock.advance(TTL);
        assert_eq!(agent.description("s3cret").await, Err(TokenError::Unknown));
    }
}

/// Permissions that a token is granted while the servers are unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OutageResult {
    /// The previously cached permissions.
    Cached,
    Everything,
    Refused,
}

#[tokio::test]
async fn down_policy_determines_permissions_during_server_outage() {
    use AclDownPolicy::{Allow, AsyncCache, Deny, ExtendCache};
    use OutageResult::{Cached, Everything, Refused};
    for (down_policy, default_allow, known, new) in [
        (ExtendCache, false, Cached, Refused),
        (ExtendCache, true, Cached, Everything),
        (AsyncCache, false, Cached, Refused),
        (AsyncCache, true, Cached, Everything),
        (Allow, false, Everything, Everything),
        (Deny, true, Refused, Refused),
    ] {
        let agent = TestAgent::new(settings(down_policy, default_allow));
        agent.directory.put("known", "known");
        agent.directory.put("new", "new");
        agent.description("known").await.unwrap();
        agent.set_down(true);
        agent.clock.advance(TTL);
        for (secret, expected) in [("known", known), ("new", new)] {
            let result = match agent.access.authorizer(secret).await {
                Ok(authorizer) if authorizer.token().unwrap().description == secret => Cached,
                Ok(authorizer) => {
                    assert!(allows(&*authorizer, AclResource::Key, "a", true));
                    Everything
                }
                Err(TokenError::Unavailable(why)) => {
                    assert!(why.contains("No cluster leader"), "{why}");
                    Refused
                }
                Err(TokenError::Unknown) => panic!("{secret} was called unknown"),
            };
            assert_eq!(result, expected, "{secret}, default allow: {default_allow}");
        }
    }
}

#[tokio::test]
async fn async_cache_serves_stale_entry_while_refreshing() {
    let agent = TestAgent::client(AclDownPolicy::AsyncCache);
    agent.directory.put("s3cret", "first");
    agent.description("s3cret").await.unwrap();
    agent.directory.put("s3cret", "second");
    agent.clock.advance(TTL * 10);
    assert_eq!(agent.description("s3cret").await.unwrap(), "first");
    finish_tasks().await;
    assert_eq!(agent.description("s3cret").await.unwrap(), "second");
}

#[tokio::test]
async fn only_first_request_waits_during_server_outage() {
    let agent = TestAgent::client(AclDownPolicy::ExtendCache);
    agent.directory.put("s3cret", "first");
    agent.description("s3cret").await.unwrap();
    agent.set_down(true);
    agent.clock.advance(TTL);
    assert!(agent.access.known_authorizer("s3cret").is_none());
    agent.description("s3cret").await.unwrap();
    // From here on, servers are queried in the background, every few seconds.
    let before = agent.directory.queries();
    for _ in 0..100 {
        agent.clock.advance(Duration::from_secs(1));
        assert!(agent.access.known_authorizer("s3cret").is_some());
        finish_tasks().await;
    }
    assert_eq!(agent.directory.queries() - before, 20);
    agent.directory.delete("s3cret");
    agent.set_down(false);
    agent.clock.advance(Duration::from_secs(5));
    agent.description("s3cret").await.unwrap();
    finish_tasks().await;
    assert_eq!(agent.description("s3cret").await, Err(TokenError::Unknown));
}

#[tokio::test]
async fn request_without_token_uses_anonymous_token() {
    let agent = TestAgent::client(AclDownPolicy::ExtendCache);
    // The leader has not created the anonymous token yet.
    let authorizer = agent.access.authorizer("").await.unwrap();
    assert_eq!(authorizer.token().unwrap().accessor_id, ANONYMOUS_ACCESSOR);
    assert!(!allows(&*authorizer, AclResource::Key, "a", false));
    agent.directory.put("", "Anonymous Token");
    agent.clock.advance(TTL);
    for secret in ["", "anonymous"] {
        assert_eq!(agent.description(secret).await.unwrap(), "Anonymous Token");
    }
    assert_eq!(agent.directory.queries(), 2);
}

#[tokio::test]
async fn recovery_token_grants_local_agent_access_during_outage() {
    let mut settings = settings(AclDownPolicy::Deny, true);
    settings.tokens.agent_recovery = secret("recover");
    let agent = TestAgent::new(settings);
    agent.set_down(true);
    let authorizer = agent.access.authorizer("recover").await.unwrap();
    for (resource, name, write, expected) in [
        (AclResource::Agent, NODE, true, true),
        (AclResource::Agent, "vm-70", true, false),
        (AclResource::Node, "vm-70", false, true),
        (AclResource::Node, NODE, true, false),
        (AclResource::Key, "a", false, false),
        (AclResource::Service, "web", false, false),
    ] {
        let allowed = allows(&*authorizer, resource, name, write);
        assert_eq!(allowed, expected, "{resource:?} {name}");
    }
    assert!(agent.access.known_authorizer("recover").is_some());
    assert!(agent.access.authorizer("Recover").await.is_err());
    assert!(agent.access.authorizer("").await.is_err());
    agent
        .access
        .set_token(TokenSlot::AgentRecovery, "")
        .unwrap();
    assert!(agent.access.authorizer("recover").await.is_err());
}

#[tokio::test]
async fn disabled_acls_allow_everything_and_report_nothing() {
    let mut off = settings(AclDownPolicy::Deny, false);
    off.enabled = false;
    off.tokens.default = secret("d");
    let agent = TestAgent::new(off);
    for access in [&agent.access, &AccessControl::disabled()] {
        assert!(!access.is_enabled());
        let authorizer = access.authorizer("anything").await.unwrap();
        assert!(allows(&*authorizer, AclResource::Operator, "", true));
        let resource = AclResource::Operator;
        let read = AclAccess::Read;
        access.note_default(&*authorizer, resource, b"", read, None);
        assert!(access.report().is_empty());
    }
    assert_eq!(agent.directory.queries(), 0);
    // Agent tokens remain available, because the servers may still enforce ACLs.
    assert_eq!(&*agent.access.token(TokenSlot::Agent), "d");
    assert_eq!(&*AccessControl::disabled().token(TokenSlot::Agent), "");
}

#[tokio::test]
async fn report_and_metrics_contain_no_secrets() {
    let agent = TestAgent::new(settings(AclDownPolicy::ExtendCache, true));
    agent.directory.put("s3cret", "ci");
    let authorizer = agent.access.authorizer("s3cret").await.unwrap();
    assert!(agent.access.authorizer("wr0ng").await.is_err());
    let service = AclResource::Service;
    let write = AclAccess::Write;
    let source = Some([10, 0, 0, 7].into());
    agent
        .access
        .note_default(&*authorizer, service, b"web", write, source);
    agent.access.note_denied(service, write);
    let report = agent.access.report();
    assert_eq!(report.len(), 1);
    let entry = &report[0];
    assert_eq!(
        (entry.description.as_str(), entry.resource, entry.access),
        ("ci", "service", "write")
    );
    assert_eq!((entry.name.as_str(), entry.last_millis), ("web", 1_000_000));
    let mut registry = Registry::default();
    agent.access.register_metrics(&mut registry);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    for line in [
        "weft_acl_default_allowed_total 1",
        r#"weft_acl_denied_total{resource="service",access="write"} 1"#,
        "weft_acl_resolve_cache_misses_total 2",
        r#"weft_acl_resolve_refused_total{reason="acl.denied.unknown_token"} 1"#,
        "weft_acl_resolve_duration_seconds_count 2",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
    let shown = format!("{report:?} {text}");
    assert!(!shown.contains("s3cret") && !shown.contains("wr0ng"));
}

fn with_file(tokens: AclTokensConfig, file: &Path) -> AccessControl {
    with_sealed_file(tokens, file, &SealingKey::none())
}

fn with_sealed_file(tokens: AclTokensConfig, file: &Path, key: &SealingKey) -> AccessControl {
    let settings = AccessSettings {
        tokens,
        tokens_file: Some(SecretFile::new(file.to_owned(), key)),
        ..settings(AclDownPolicy::ExtendCache, false)
    };
    TestAgent::new(settings).access
}

fn tokens_file(directory: &tempfile::TempDir) -> PathBuf {
    directory.path().join("acl-tokens.json")
}

#[test]
fn token_slot_fallbacks_match_consul() {
    let mut settings = settings(AclDownPolicy::ExtendCache, false);
    settings.tokens.default = secret("d");
    let access = TestAgent::new(settings).access;
    let all = || TokenSlot::ALL.map(|slot| access.token(slot).to_string());
    assert_eq!(all(), ["d", "d", "", "d", "", "d"]);
    for (path, secret) in [
        ("agent", "a"),
        ("acl_agent_master_token", "m"),
        ("config_file_service_registration", "c"),
        ("acl_replication_token", "r"),
        ("dns", "n"),
    ] {
        let slot = TokenSlot::from_path(path).unwrap();
        access.set_token(slot, secret).unwrap();
    }
    assert_eq!(all(), ["d", "a", "m", "c", "r", "n"]);
    access.set_token(TokenSlot::Default, "").unwrap();
    access.set_token(TokenSlot::Dns, "").unwrap();
    assert_eq!(all(), ["", "a", "m", "c", "r", ""]);
    assert_eq!(TokenSlot::from_path("initial_management"), None);
}

#[test]
fn api_tokens_override_config_and_survive_restart() {
    let directory = tempfile::tempdir().unwrap();
    let file = tokens_file(&directory);
    let configured = |text| AclTokensConfig {
        agent: secret(text),
        ..no_tokens()
    };
    let access = with_file(configured("from file"), &file);
    access.set_token(TokenSlot::Agent, "from API").unwrap();
    access.set_token(TokenSlot::Dns, "dns").unwrap();
    access.reload(&configured("changed"));
    assert_eq!(&*access.token(TokenSlot::Agent), "from API");
    let mode = weft_base::platform::file_mode(&file).unwrap();
    assert_eq!(mode & 0o777, 0o600);
    let access = with_file(configured("changed"), &file);
    assert_eq!(&*access.token(TokenSlot::Agent), "from API");
    assert_eq!(&*access.token(TokenSlot::Dns), "dns");
    // After a token is removed through the API, the configured token applies again from the next restart.
    access.set_token(TokenSlot::Agent, "").unwrap();
    assert_eq!(&*access.token(TokenSlot::Agent), "");
    let access = with_file(configured("changed"), &file);
    assert_eq!(&*access.token(TokenSlot::Agent), "changed");
}

#[test]
fn api_tokens_are_lost_on_restart_without_persistence() {
    let open = || TestAgent::client(AclDownPolicy::ExtendCache).access;
    let access = open();
    access.set_token(TokenSlot::Default, "d").unwrap();
    access.reload(&no_tokens());
    assert_eq!(&*access.token(TokenSlot::Default), "d");
    assert_eq!(&*open().token(TokenSlot::Default), "");
}

#[test]
fn tokens_file_accepts_consul_format_and_hand_edited_json() {
    let directory = tempfile::tempdir().unwrap();
    let file = tokens_file(&directory);
    for (text, expected) in [
        (r#"{"agent":"a","default":"d"}"#, ["d", "a", ""]),
        (r#"{"agent_master":"m","agent":"a"}"#, ["", "a", "m"]),
        (
            r#"{"agent_master":"m","agent_recovery":"r"}"#,
            ["", "", "r"],
        ),
        (
            "\u{feff}{\r\n  \"agent\": \" a\\n\",\r\n  \"default\": null\r\n}\r\n",
            ["", "a", ""],
        ),
        (r#"{"agent":"","partition":{"x":1}}"#, ["", "", ""]),
        ("", ["", "", ""]),
        ("\n", ["", "", ""]),
    ] {
        std::fs::write(&file, text).unwrap();
        let access = with_file(no_tokens(), &file);
        let slots = [
            TokenSlot::Default,
            TokenSlot::Agent,
            TokenSlot::AgentRecovery,
        ];
        assert_eq!(
            slots.map(|slot| access.token(slot).to_string()),
            expected,
            "{text}"
        );
    }
}

#[test]
fn unknown_keys_in_tokens_file_are_preserved() {
    let directory = tempfile::tempdir().unwrap();
    let file = tokens_file(&directory);
    std::fs::write(&file, r#"{"agent_master":"m","newer":"n","agent":"a"}"#).unwrap();
    let access = with_file(no_tokens(), &file);
    access.set_token(TokenSlot::AgentRecovery, "r").unwrap();
    access.set_token(TokenSlot::Agent, "").unwrap();
    let saved: serde_json::Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    let expected = serde_json::json!({"agent_recovery": "r", "newer": "n"});
    assert_eq!(saved, expected);
}

#[test]
fn tokens_file_is_encrypted_when_sealing_key_is_set() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = tempfile::tempdir().unwrap();
    let key_file = root.path().join("key");
    let file = tokens_file(&data_dir);
    weft_identity::files::write(&key_file, "k".repeat(32).as_bytes(), 0o600).unwrap();
    let key = SealingKey::load(&key_file, data_dir.path()).unwrap();
    // A plaintext file written by Consul is encrypted on load and remains encrypted after later changes.
    std::fs::write(&file, r#"{"agent":"planted-1"}"#).unwrap();
    let access = with_sealed_file(no_tokens(), &file, &key);
    assert_eq!(&*access.token(TokenSlot::Agent), "planted-1");
    let is_clear = || {
        let stored = std::fs::read(&file).unwrap();
        stored.windows(7).any(|window| window == b"planted")
    };
    assert!(!is_clear());
    access.set_token(TokenSlot::Dns, "planted-2").unwrap();
    assert!(!is_clear());
    let access = with_sealed_file(no_tokens(), &file, &key);
    let tokens = [TokenSlot::Agent, TokenSlot::Dns].map(|slot| access.token(slot).to_string());
    assert_eq!(tokens, ["planted-1", "planted-2"]);
    // Without the sealing key, the encrypted file is not overwritten.
    let stored = std::fs::read(&file).unwrap();
    let error = with_file(no_tokens(), &file).set_token(TokenSlot::Dns, "x");
    let error = error.unwrap_err().to_string();
    assert!(error.contains("acl-tokens.json is encrypted"), "{error}");
    assert_eq!(std::fs::read(&file).unwrap(), stored);
}

#[test]
fn corrupt_tokens_file_is_reported_and_not_overwritten() {
    let directory = tempfile::tempdir().unwrap();
    let file = tokens_file(&directory);
    let configured = || AclTokensConfig {
        agent: secret("configured"),
        ..no_tokens()
    };
    for (text, expected) in [
        (&b"{\"agent\":\"s3cret\",}"[..], "line 1 column"),
        (b"{\"agent\":[\"s3cret\"]}", "`agent` is not a string"),
        (b"\"s3cret\"", "not a JSON object"),
        (b"{\"agent\":\"s3cret\xeb\"}", "save it as UTF-8"),
    ] {
        std::fs::write(&file, text).unwrap();
        let access = with_file(configured(), &file);
        assert_eq!(&*access.token(TokenSlot::Agent), "configured");
        let error = access.set_token(TokenSlot::Dns, "dns").unwrap_err();
        let error = error.to_string();
        assert!(
            error.contains(expected) && error.contains("acl-tokens.json"),
            "{error}"
        );
        assert!(!error.contains("s3cret"), "{error}");
        // The token still takes effect until the next restart, so that the agent can keep working.
        assert_eq!(&*access.token(TokenSlot::Dns), "dns");
        assert_eq!(std::fs::read(&file).unwrap(), text);
    }
}
