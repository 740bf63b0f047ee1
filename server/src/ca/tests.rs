use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::json;
use weft_identity::ca::{Authority, SpiffeId, create_request, verify_client_chain};
use weft_proto::clock::{Clock, SystemClock};
use weft_proto::v1::ca_reply::Result as Reply;
use weft_proto::v1::ca_request::Op;

use super::*;
use crate::server::Server;

const DAY: Duration = Duration::from_secs(86_400);

/// The machine's clock, plus an offset that the test sets.
#[derive(Default)]
pub(super) struct OffsetClock {
    real: SystemClock,
    millis: AtomicU64,
}

impl OffsetClock {
    pub(super) fn advance(&self, by: Duration) {
        self.millis
            .fetch_add(weft_base::saturating_millis(by), Ordering::Relaxed);
    }
}

impl Clock for OffsetClock {
    fn monotonic(&self) -> Duration {
        self.real.monotonic() + Duration::from_millis(self.millis.load(Ordering::Relaxed))
    }
    fn wall(&self) -> UnixMillis {
        UnixMillis(self.real.wall().get() + self.millis.load(Ordering::Relaxed))
    }
}

pub(super) async fn started(settings: serde_json::Value) -> (Server, Arc<OffsetClock>) {
    started_as(crate::config::for_tests(), settings).await
}

pub(super) async fn started_as(
    config: crate::config::ServerConfig,
    settings: serde_json::Value,
) -> (Server, Arc<OffsetClock>) {
    let clock = Arc::new(OffsetClock::default());
    let server = Server::start(config, None, bytes::Bytes::new(), clock.clone()).await;
    let server = server.unwrap();
    let key = Arc::new(ServerKey::ephemeral().unwrap());
    let settings = Secret::new(settings.to_string());
    server.attach_ca(key, Some(&settings)).unwrap();
    (server, clock)
}

/// Waits until the CA row satisfies the predicate.
pub(super) async fn until(
    server: &Server,
    what: &str,
    is: impl Fn(&v1::MeshCa) -> bool,
) -> v1::MeshCa {
    for _ in 0..3_000 {
        if let Some(row) = server.parts.ca.row().filter(&is) {
            return row;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("waited in vain for {what}: {:?}", server.parts.ca.row());
}

pub(super) async fn call_ca(server: &Server, op: Op) -> Result<Reply, String> {
    match server.ca(op).await.result.unwrap() {
        Reply::Refusal(why) => Err(why.reason),
        done => Ok(done),
    }
}

pub(super) async fn leaf(server: &Server) -> v1::CaLeaf {
    let sign = v1::CaSign {
        service: "web".into(),
        csr: create_request("spiffe://x").unwrap().request.into(),
        caller: "test".into(),
        dns_domains: Vec::new(),
    };
    match call_ca(server, Op::Sign(sign)).await {
        Ok(Reply::Leaf(leaf)) => leaf,
        other => panic!("{other:?}"),
    }
}

async fn configure(server: &Server, config: serde_json::Value) -> Result<Reply, String> {
    let configure = v1::CaConfigure {
        config_json: config.to_string(),
        ..v1::CaConfigure::default()
    };
    call_ca(server, Op::Configure(configure)).await
}

fn certificates(row: &v1::MeshCa) -> Vec<&str> {
    let roots = row.roots.iter();
    roots.map(|root| root.certificate.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_rotates_before_expiry_and_retires_after_leaves_expire() {
    let (server, clock) = started(json!({"leaf_cert_ttl": "240h"})).await;
    let first = until(&server, "the first root", |_| true).await;
    let domain = domain_of(&first).unwrap();
    let old = leaf(&server).await;
    assert_eq!(old.not_after - old.not_before, 10 * 86_400 + 300);
    // New leaf certificates have a shorter TTL, but the existing certificate remains valid for ten days.
    configure(&server, json!({"LeafCertTTL": "1h"}))
        .await
        .unwrap();
    let cut_off = v1::CaCutOff {
        service: "db".into(),
        ..v1::CaCutOff::default()
    };
    call_ca(&server, Op::CutOff(cut_off)).await.unwrap();

    clock.advance(DAY * (365 * 9 + 10));
    let row = until(&server, "a second root", |row| row.roots.len() == 2).await;
    assert!(
        row.cut_offs.is_empty(),
        "no leaf can be older than nine years"
    );
    let new = leaf(&server).await;
    assert_eq!(new.root_id, row.roots[0].id);
    let now = clock.wall();
    for (identity, known) in [
        ("knows the old root only", certificates(&first)),
        ("knows both", certificates(&row)),
    ] {
        let peer = verify_client_chain(&domain, &known, &new.chain, now);
        let id = SpiffeId::service(&domain, "dc1", "web").unwrap();
        assert_eq!(peer.map(|peer| peer.id), Ok(id), "{identity}");
    }
    clock.advance(DAY * 19);
    tokio::time::sleep(CHECK_INTERVAL * 3).await;
    assert_eq!(server.parts.ca.row().unwrap().roots.len(), 2);
    clock.advance(DAY * 2);
    let row = until(&server, "the old root to retire", |row| {
        row.roots.len() == 1
    })
    .await;
    assert!(row.roots[0].cross_signed.is_empty());
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn supplied_root_is_installed_once_and_kept_until_near_expiry() {
    let (server, clock) = started(json!({})).await;
    let first = until(&server, "the first root", |_| true).await;
    let domain = domain_of(&first).unwrap();
    let given = |lifetime| {
        let pems = Authority::create(&domain, lifetime, clock.wall()).unwrap();
        let key = weft_identity_key_pem(pems.key.reveal());
        json!({"RootCert": pems.certificate, "PrivateKey": key})
    };
    let refused = configure(&server, given(DAY * 10)).await;
    assert_eq!(refused, Err("ca.root.short".into()));
    let config = given(DAY * 400);
    configure(&server, config.clone()).await.unwrap();
    let row = server.parts.ca.row().unwrap();
    assert_eq!((row.roots.len(), row.roots[0].given), (2, true));
    // Writing the same settings again does not change the root, even in the keyless form that the API returns.
    configure(&server, config.clone()).await.unwrap();
    let shown = serde_json::from_str(&row.config_json).unwrap();
    configure(&server, shown).await.unwrap();
    assert_eq!(server.parts.ca.row().unwrap().roots[0].id, row.roots[0].id);
    // Unlike a generated root, an operator-supplied root is not rotated when a tenth of its lifetime remains.
    clock.advance(DAY * 380);
    until(&server, "the other to retire", |row| row.roots.len() == 1).await;
    assert_eq!(server.parts.ca.row().unwrap().roots[0].id, row.roots[0].id);
    clock.advance(DAY * 12);
    let row = until(&server, "weft's own root", |row| !row.roots[0].given).await;
    assert!(!row.config_json.contains(r#""RootCert""#));
    // Retire the old root, as an operator would after its key has leaked.
    let old = row.roots[1].id.clone();
    let retire = |root_id: &str| {
        Op::Retire(v1::CaRetire {
            root_id: root_id.into(),
        })
    };
    let refused = call_ca(&server, retire(&row.roots[0].id)).await;
    assert_eq!(refused, Err("ca.root.active".into()));
    call_ca(&server, retire(&old)).await.unwrap();
    assert_eq!(server.parts.ca.row().unwrap().roots.len(), 1);
    assert_eq!(
        call_ca(&server, retire(&old)).await,
        Err("ca.root.unknown".into())
    );
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn private_key_without_certificate_generates_root() {
    let (server, clock) = started(json!({})).await;
    let first = until(&server, "the first root", |_| true).await;
    let domain = domain_of(&first).unwrap();
    let pems = Authority::create(&domain, DAY * 400, clock.wall()).unwrap();
    let config = json!({"PrivateKey": weft_identity_key_pem(pems.key.reveal())});
    configure(&server, config.clone()).await.unwrap();
    let row = server.parts.ca.row().unwrap();
    let key_id = |certificate: &str| root_facts(certificate).unwrap().key_id;
    assert_eq!(row.roots.len(), 2);
    assert_eq!(
        key_id(&row.roots[0].certificate),
        key_id(&pems.certificate),
        "the new root has the key that was given"
    );
    configure(&server, config).await.unwrap();
    assert_eq!(server.parts.ca.row().unwrap().roots[0].id, row.roots[0].id);
    assert_eq!(
        configure(&server, json!({"PrivateKey": "x"})).await,
        Err("ca.root.key".into())
    );
    server.shutdown().await;
}

fn weft_identity_key_pem(der: &[u8]) -> String {
    use base64::Engine as _;
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    format!("-----BEGIN PRIVATE KEY-----\n{text}\n-----END PRIVATE KEY-----\n")
}

#[test]
fn expiry_warning_ignores_thresholds_longer_than_root_lifetime() {
    for (left, lifetime, mark) in [
        (400, 3_650, u64::MAX),
        (89, 3_650, 90),
        (29, 3_650, 30),
        (6, 3_650, 7),
        (6, 7, u64::MAX),
        (20, 60, 30),
        (50, 60, u64::MAX),
    ] {
        assert_eq!(
            expiry_warning_threshold(left, lifetime),
            mark,
            "{left} of {lifetime}"
        );
    }
}

#[test]
fn root_is_retained_while_older_root_is_needed() {
    let root = |rotated_out_at_millis, leaf_ttl_max_millis| v1::MeshRoot {
        active: rotated_out_at_millis == 0,
        rotated_out_at_millis,
        leaf_ttl_max_millis,
        cross_signed: vec!["1".into(), "2".into()],
        ..v1::MeshRoot::default()
    };
    for (now, left) in [(1_999, 3), (2_000, 1)] {
        let mut row = v1::MeshCa {
            // On its own, the middle root could be retired at time 1,100.
            roots: vec![root(0, 50), root(1_000, 50), root(900, 550)],
            ..v1::MeshCa::default()
        };
        retire_old_roots(&mut row, UnixMillis(now), DAY);
        assert_eq!(
            (row.roots.len(), row.roots[0].cross_signed.len()),
            (left, left - 1)
        );
    }
}
