use std::sync::atomic::{AtomicU64, Ordering};

use http_body_util::BodyExt as _;
use prost::Message as _;
use weft_catalog::CatalogState;
use weft_cluster::RelayCall;
use weft_identity::{SealingKey, Secret};

use super::leaf::cut_off_millis;
use super::renewal::early_renewal_at;
use super::*;

fn leaf(not_before: i64, not_after: i64) -> LeafWithKey {
    LeafWithKey {
        key_sec1: Secret::new("the key".to_owned()),
        chain: "chain".into(),
        serial: "01".into(),
        uri: "spiffe://d/ns/default/dc/dc1/svc/web".into(),
        not_before,
        not_after,
        index: 7,
        root_id: "r1".into(),
        gateway_keys: [("shop".to_owned(), Ok(Secret::new("its key".to_owned())))].into(),
    }
}

#[test]
fn leaf_is_renewed_between_one_third_and_half_of_lifetime() {
    let leaf = leaf(1_000 - BACKDATED_SECONDS, 1_600);
    assert_eq!(renewal_at(&leaf, 0.0), 1_200.0);
    assert_eq!(renewal_at(&leaf, 1.0), 1_300.0);
    assert_eq!(
        [259_200, 600, 6].map(|lifetime| backoff(lifetime).max().as_millis()),
        [60_000, 30_000, 500]
    );
}

/// Builds a CA state with the active root `root` and a revocation cut-off for `spiffe_id`.
fn ca(root: &str, spiffe_id: &str, not_issued_before_millis: u64) -> weft_proto::v1::MeshCa {
    weft_proto::v1::MeshCa {
        roots: vec![weft_proto::v1::MeshRoot {
            id: root.into(),
            active: true,
            ..weft_proto::v1::MeshRoot::default()
        }],
        cut_offs: vec![weft_proto::v1::MeshCutOff {
            spiffe_id: spiffe_id.into(),
            not_issued_before_millis,
        }],
        ..weft_proto::v1::MeshCa::default()
    }
}

#[test]
fn new_root_triggers_early_renewal_and_cut_off_invalidates_leaf() {
    let leaf = leaf(1_000 - BACKDATED_SECONDS, 1_600);
    let same = ca("r1", &leaf.uri, 0);
    let replaced = ca("r2", &leaf.uri, 0);
    let mut rotated = replaced.clone();
    rotated.roots.push(weft_proto::v1::MeshRoot {
        active: false,
        ..same.roots[0].clone()
    });
    for (ca, nodes, expected) in [
        (&same, 3_000, None),
        (&rotated, 3_000, Some(1_130.0)),
        (&rotated, 20, Some(1_101.0)),
        (&replaced, 3_000, Some(1_105.0)),
    ] {
        assert_eq!(early_renewal_at(&leaf, ca, nodes, 1_100.0, 0.5), expected);
    }
    for (spiffe_id, at, expected) in [
        (&*leaf.uri, 1_000_000, Some(1_000_000)),
        (&*leaf.uri, 999_999, None),
        ("spiffe://d/ns/default/dc/dc1/svc/db", 1_000_000, None),
    ] {
        let ca = ca("r1", spiffe_id, at);
        assert_eq!(cut_off_millis(&leaf, &ca), expected, "{spiffe_id} {at}");
    }
}

#[test]
fn leaf_files_are_encrypted_and_unreadable_by_other_agents() {
    let root = tempfile::tempdir().unwrap();
    let open = |dir: &std::path::Path| LeafStore::open(dir, &SealingKey::none()).unwrap();
    let disk = open(root.path());
    disk.save("web", &leaf(1, 2)).unwrap();
    let file = std::fs::read_dir(root.path())
        .unwrap()
        .map(|file| file.unwrap().path());
    let file = file
        .into_iter()
        .find(|path| path.extension().is_some_and(|kind| kind == "leaf"))
        .unwrap();
    let bytes = std::fs::read(&file).unwrap();
    assert!(!bytes.windows(7).any(|window| window == b"the key"));
    assert_eq!(weft_base::platform::file_mode(&file).unwrap(), 0o600);
    let again = open(root.path()).load();
    assert_eq!(again.len(), 1);
    assert_eq!(
        (again[0].0.as_str(), again[0].1.key_sec1.reveal().as_str()),
        ("web", "the key")
    );
    assert_eq!(again[0].1.gateway_keys, leaf(1, 2).gateway_keys);
    let other = tempfile::tempdir().unwrap();
    let elsewhere = open(other.path());
    std::fs::copy(&file, other.path().join("a.leaf")).unwrap();
    assert!(elsewhere.load().is_empty());
    disk.remove("web");
    assert!(disk.load().is_empty());
}

#[test]
fn sealing_key_prevents_reading_copied_leaf_files() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = root.path().join("data");
    let key_file = root.path().join("key");
    let dir = data_dir.join("leaves");
    LeafStore::open(&dir, &SealingKey::none())
        .unwrap()
        .save("web", &leaf(1, 2))
        .unwrap();
    weft_identity::files::write(&key_file, "k".repeat(32).as_bytes(), 0o600).unwrap();
    let sealing = SealingKey::load(&key_file, &data_dir).unwrap();
    // Certificates stored before the sealing key was configured can still be loaded.
    let disk = LeafStore::open(&dir, &sealing).unwrap();
    assert_eq!(disk.load().len(), 1);
    assert!(LeafStore::open(&dir, &SealingKey::none()).is_err());
    for file in std::fs::read_dir(&dir).unwrap() {
        let bytes = std::fs::read(file.unwrap().path()).unwrap();
        for secret in [&b"the key"[..], b"PRIVATE KEY"] {
            assert!(!bytes.windows(secret.len()).any(|window| window == secret));
        }
    }
}

/// A manually advanced clock. The wall clock can be skewed in either direction.
struct TestClock {
    monotonic: AtomicU64,
    wall_ahead: AtomicU64,
    wall_behind: AtomicU64,
}

const NOW: u64 = 1_800_000_000_000;
const TEN_DAYS: u64 = 10 * 86_400_000;

impl TestClock {
    fn ahead(millis: u64) -> Arc<Self> {
        Arc::new(Self {
            monotonic: AtomicU64::new(0),
            wall_ahead: AtomicU64::new(millis),
            wall_behind: AtomicU64::new(0),
        })
    }
}

impl Clock for TestClock {
    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.monotonic.load(Ordering::Relaxed))
    }
    fn wall(&self) -> UnixMillis {
        let passed = self.monotonic.load(Ordering::Relaxed);
        UnixMillis(
            NOW + passed + self.wall_ahead.load(Ordering::Relaxed)
                - self.wall_behind.load(Ordering::Relaxed),
        )
    }
}

/// A mock server that, like older versions, signs three-day certificates regardless of the agent's clock. Counts
/// requests and records their tokens. The token `denied` is rejected.
#[derive(Default)]
struct SigningServer(AtomicU64, Mutex<Vec<String>>);

#[async_trait::async_trait]
impl RequestRelay for SigningServer {
    async fn relay(
        &self,
        call: RelayCall,
    ) -> Result<http::Response<weft_cluster::RelayedBody>, weft_cluster::RelayError> {
        self.0.fetch_add(1, Ordering::Relaxed);
        let token = call.head.headers.get("x-consul-token");
        let token = token.map_or("", |token| token.to_str().unwrap());
        self.1.lock().push(token.to_owned());
        let now = i64::try_from(NOW / 1_000).unwrap();
        let signed = weft_proto::v1::CaLeaf {
            not_before: now - BACKDATED_SECONDS,
            not_after: now + 3 * 86_400,
            ..weft_proto::v1::CaLeaf::default()
        };
        let body = http_body_util::Full::new(bytes::Bytes::from(signed.encode_to_vec()));
        let body = body.map_err(|never| match never {}).boxed_unsync();
        let mut response = http::Response::new(body);
        if token == "denied" {
            *response.status_mut() = http::StatusCode::FORBIDDEN;
        }
        Ok(response)
    }
}

/// A backend that must never be called, because the tests use a relay.
struct UnusedBackend(weft_catalog::WatchHub);

#[async_trait::async_trait]
impl Backend for UnusedBackend {
    fn nodes(&self) -> usize {
        3_000
    }

    async fn write(
        &self,
        _: weft_proto::v1::stamped::Command,
    ) -> Result<weft_proto::v1::Outcome, weft_cluster::WriteError> {
        unreachable!("no test uses the cluster")
    }
    async fn barrier(
        &self,
        _: weft_cluster::ReadConsistency,
    ) -> Result<weft_cluster::StateFreshness, weft_cluster::ReadError> {
        unreachable!("no test uses the cluster")
    }
    fn report_coordinate(
        &self,
        _: weft_proto::v1::Coordinate,
    ) -> Result<(), weft_cluster::WriteError> {
        unreachable!("no test uses the cluster")
    }
    async fn follow(
        &self,
        _: &str,
    ) -> Result<weft_cluster::NodeFollowGuard, weft_cluster::ReadError> {
        unreachable!("no test uses the cluster")
    }
    fn state(&self) -> Arc<CatalogState> {
        Arc::default()
    }
    fn hub(&self) -> &weft_catalog::WatchHub {
        &self.0
    }
}

fn leaves(server: &Arc<SigningServer>, clock: &Arc<TestClock>) -> LeafCertificatesInner {
    let node = weft_proto::v1::Node::default();
    let local = LocalState::open(weft_local::LocalConfig::in_memory(node), clock.clone());
    LeafCertificatesInner {
        entry_added: Default::default(),
        entries: Mutex::default(),
        expired: Mutex::default(),
        refusals: LeafRefusals::default(),
        signer: LeafSigner {
            ca_access: CaAccess::Relay(server.clone()),
            access: AccessControl::disabled(),
            node_name: "c1".into(),
            dns_domains: Vec::new(),
            clock: clock.clone(),
        },
        local: local.unwrap(),
        backend: Arc::new(UnusedBackend(weft_catalog::WatchHub::new())),
        views: None,
        disk: None,
        clock: clock.clone(),
        rng: Mutex::new(SmallRng::seed_from_u64(7)),
        metrics: LeafMetrics::default(),
    }
}

#[tokio::test]
async fn fast_clock_does_not_flood_ca_with_requests() {
    let server = Arc::new(SigningServer::default());
    let clock = TestClock::ahead(TEN_DAYS);
    let leaves = LeafCertificates {
        inner: Arc::new(leaves(&server, &clock)),
    };
    // A proxy without a certificate retries immediately.
    for _ in 0..60_000 {
        clock.monotonic.fetch_add(10, Ordering::Relaxed);
        let why = leaves.get("web", 0, Duration::ZERO).await.unwrap_err();
        assert_eq!(why.reason(), "ca.csr.clock");
        assert!(
            why.to_string().contains("2027-01-25") && why.to_string().contains("2027-01-15"),
            "{why}"
        );
    }
    let request_count = server.0.load(Ordering::Relaxed);
    assert!(
        request_count < 20,
        "{request_count} leaves signed in ten minutes"
    );

    clock.wall_ahead.store(0, Ordering::Relaxed);
    let (leaf, _) = leaves.get("web", 0, Duration::ZERO).await.unwrap();
    assert_eq!(server.0.load(Ordering::Relaxed), request_count + 1);
    assert!(leaf.not_after > i64::try_from(NOW / 1_000).unwrap());
}

#[tokio::test]
async fn leaf_that_is_not_yet_valid_is_rejected() {
    let server = Arc::new(SigningServer::default());
    let clock = TestClock::ahead(0);
    clock.wall_behind.store(TEN_DAYS, Ordering::Relaxed);
    let leaves = LeafCertificates {
        inner: Arc::new(leaves(&server, &clock)),
    };
    let why = leaves.get("web", 0, Duration::ZERO).await.unwrap_err();
    assert_eq!(why.reason(), "ca.csr.clock");
    assert!(leaves.last("web").is_none());
}

#[tokio::test]
async fn renewal_backs_off_when_new_leaf_is_already_due() {
    // The clock is two days fast, and the certificate is valid for three days.
    let server = Arc::new(SigningServer::default());
    let clock = TestClock::ahead(2 * 86_400_000);
    let leaves = LeafCertificates {
        inner: Arc::new(leaves(&server, &clock)),
    };
    leaves.get("web", 0, Duration::ZERO).await.unwrap();
    let entry = leaves.entry("web").unwrap();
    for _ in 0..2_400 {
        clock.monotonic.fetch_add(250, Ordering::Relaxed);
        leaves.renew_if_due("web", &entry, None);
        while entry.plan.lock().is_renewing {
            tokio::task::yield_now().await;
        }
    }
    let request_count = server.0.load(Ordering::Relaxed);
    assert!(
        request_count < 20,
        "{request_count} leaves signed in ten minutes"
    );
}

#[tokio::test]
async fn cut_off_renews_leaf_immediately_despite_scheduled_renewal() {
    let server = Arc::new(SigningServer::default());
    let clock = TestClock::ahead(0);
    let leaves = LeafCertificates {
        inner: Arc::new(leaves(&server, &clock)),
    };
    leaves.get("web", 0, Duration::ZERO).await.unwrap();
    let entry = leaves.entry("web").unwrap();
    let requested_after = async |millis: u64, ca: &weft_proto::v1::MeshCa| {
        clock.monotonic.fetch_add(millis, Ordering::Relaxed);
        leaves.renew_if_due("web", &entry, Some(ca));
        while entry.plan.lock().is_renewing {
            tokio::task::yield_now().await;
        }
        server.0.load(Ordering::Relaxed)
    };
    // The mock server's certificates have an empty root ID and an empty SPIFFE ID.
    let rotated = ca("r2", "", 0);
    assert_eq!(requested_after(250, &rotated).await, 1, "planned for later");
    let cut_off = ca("r2", "", NOW + 250);
    assert_eq!(requested_after(250, &cut_off).await, 2);
    // The mock server's clock is frozen, so every new certificate is also cut off.
    let mut request_count = 0;
    for _ in 0..2_400 {
        request_count = requested_after(250, &cut_off).await;
    }
    assert!(
        (10..40).contains(&request_count),
        "{request_count} leaves in ten minutes"
    );
}

#[tokio::test]
async fn not_renewed_metric_counts_only_certificates_in_use() {
    let server = Arc::new(SigningServer::default());
    let clock = TestClock::ahead(0);
    let leaves = LeafCertificates {
        inner: Arc::new(leaves(&server, &clock)),
    };
    leaves.get("web", 0, Duration::ZERO).await.unwrap();
    let entry = leaves.entry("web").unwrap();
    let not_renewed = || {
        leaves.inner.update_metrics();
        leaves.inner.metrics.not_renewed.get()
    };
    assert_eq!(not_renewed(), 0);
    entry.requested("denied", Duration::ZERO);
    entry.plan.lock().due = Some(0.0);
    leaves.renew_if_due("web", &entry, None);
    while entry.plan.lock().is_renewing {
        tokio::task::yield_now().await;
    }
    assert_eq!(not_renewed(), 1);
    clock.monotonic.fetch_add(15 * 60_000, Ordering::Relaxed);
    assert_eq!(not_renewed(), 0);
}

#[tokio::test]
async fn certificate_expired_at_startup_is_kept_until_replaced() {
    let server = Arc::new(SigningServer::default());
    let clock = TestClock::ahead(0);
    let inner = leaves(&server, &clock);
    let expired = Arc::new(leaf(1, 2));
    inner.expired.lock().insert("web".to_owned(), expired);
    let leaves = LeafCertificates {
        inner: Arc::new(inner),
    };
    let ends = || leaves.last("web").unwrap().not_after;
    let denied = leaves.get_with_token("web", "denied", 0, Duration::ZERO);
    assert!(denied.await.is_err(), "it is not valid");
    assert_eq!(ends(), 2);
    let signed = leaves.get_with_token("web", "own", 0, Duration::ZERO);
    assert_eq!(signed.await.unwrap().0.not_after, ends());
    assert!(ends() > 2);
}

#[tokio::test]
async fn caller_token_is_used_until_denied() {
    let server = Arc::new(SigningServer::default());
    let clock = TestClock::ahead(0);
    let leaves = LeafCertificates {
        inner: Arc::new(leaves(&server, &clock)),
    };
    let get = async |service: &str, token: &str| {
        let got = leaves.get_with_token(service, token, 0, Duration::ZERO);
        got.await.map(drop)
    };
    assert!(get("web", "denied").await.is_err_and(|why| why.is_denied()));
    // The first caller's denial does not affect a caller with a different token.
    assert_eq!(get("web", "own").await, Ok(()));
    let entry = leaves.entry("web").unwrap();
    leaves.inner.renew("web", &entry).await.unwrap();
    entry.requested("denied", Duration::ZERO);
    assert!(leaves.inner.renew("web", &entry).await.is_err());
    leaves.inner.renew("web", &entry).await.unwrap();
    assert_eq!(*server.1.lock(), ["denied", "own", "own", "denied", ""]);
}

#[tokio::test]
async fn unused_stored_certificate_is_dropped_when_renewal_is_denied() {
    let server = Arc::new(SigningServer::default());
    let clock = TestClock::ahead(0);
    let leaves = LeafCertificates {
        inner: Arc::new(leaves(&server, &clock)),
    };
    let entry = leaves.entry("web").unwrap();
    entry.leaf.send_replace(Some(Arc::new(leaf(1, 2))));
    entry.plan.lock().caller_token = Secret::new("denied".to_owned());
    leaves.renew_if_due("web", &entry, None);
    while entry.plan.lock().is_renewing && leaves.last("web").is_some() {
        tokio::task::yield_now().await;
    }
    assert!(leaves.last("web").is_none());
}

#[tokio::test]
async fn new_token_triggers_renewal_of_cut_off_certificate() {
    let server = Arc::new(SigningServer::default());
    let clock = TestClock::ahead(0);
    let leaves = LeafCertificates {
        inner: Arc::new(leaves(&server, &clock)),
    };
    let is_cached = async |token| {
        let found = leaves.get_with_token("web", token, 0, Duration::ZERO).await;
        found.unwrap().1
    };
    assert!(!is_cached("revoked").await);
    assert!(is_cached("other").await);
    // Simulate failed renewals with the previous token, with the next retry far in the future.
    let entry = leaves.entry("web").unwrap();
    entry.plan.lock().retry_at = Duration::MAX;
    leaves.renew_if_due("web", &entry, Some(&ca("", "", NOW + 250)));
    assert!(!is_cached("new").await);
    assert_eq!(server.0.load(Ordering::Relaxed), 2);
}
