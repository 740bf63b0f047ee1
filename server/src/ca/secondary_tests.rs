//! Tests with two in-memory clusters, where the secondary's CA is an intermediate of the primary's root.

use serde_json::json;
use weft_identity::ca::{SpiffeId, verify_client_chain};
use weft_proto::v1::ca_reply::Result as Reply;
use weft_proto::v1::ca_request::Op;

use super::tests::{call_ca, leaf, started, started_as, until};
use super::*;
use crate::config::{ServerConfig, for_tests};
use crate::server::Server;

const HALF_YEAR: Duration = Duration::from_secs(183 * 86_400);

/// Syncs the secondary's CA with the primary once. Returns `true` if a new intermediate was issued.
async fn follow(primary: &Server, secondary: &Server) -> bool {
    let row = primary.parts.ca.row().unwrap();
    let request = secondary.request_intermediate(&row).await.unwrap();
    let is_new = request.is_some();
    let mut signed = None;
    if let Some(request) = request {
        let op = Op::SignIntermediate(v1::CaSignIntermediate {
            datacenter: "dc2".into(),
            csr: request.csr().to_vec().into(),
        });
        let Ok(Reply::Intermediate(certificate)) = call_ca(primary, op).await else {
            panic!("the primary datacenter signs nothing");
        };
        signed = Some((request, certificate));
    }
    secondary.follow_primary_ca(&row, signed).await.unwrap();
    is_new
}

/// Issues a leaf certificate in the secondary datacenter and verifies it like a service that trusts only `root`.
async fn check_leaf(secondary: &Server, root: &str, certificates: usize) {
    let leaf = leaf(secondary).await;
    let domain = domain_of(&secondary.parts.ca.row().unwrap()).unwrap();
    let now = secondary.parts.core.clock.wall();
    let peer = verify_client_chain(&domain, &[root], &leaf.chain, now);
    let id = SpiffeId::service(&domain, "dc2", "web").unwrap();
    assert_eq!(peer.map(|peer| peer.id), Ok(id));
    let shown = leaf.chain.matches("BEGIN CERTIFICATE").count();
    assert_eq!(shown, certificates, "{}", leaf.chain);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secondary_datacenter_renews_intermediate_at_half_lifetime() {
    let (primary, primary_clock) = started(json!({})).await;
    let config = ServerConfig {
        datacenter: "dc2".into(),
        primary_datacenter: Some("dc1".into()),
        ..for_tests()
    };
    let (secondary, clock) = started_as(config, json!({})).await;
    let first = until(&primary, "the first root", |_| true).await;
    while secondary.state().cluster_version() < 4 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    tokio::time::sleep(CHECK_INTERVAL).await;
    assert!(
        secondary.parts.ca.row().is_none(),
        "it has no root of its own"
    );

    assert!(follow(&primary, &secondary).await);
    check_leaf(&secondary, &first.roots[0].certificate, 2).await;
    let before = secondary.parts.ca.row().unwrap();
    assert!(!follow(&primary, &secondary).await);
    assert_eq!(
        secondary.parts.ca.row().unwrap(),
        before,
        "nothing to write"
    );

    primary_clock.advance(HALF_YEAR);
    clock.advance(HALF_YEAR);
    assert!(follow(&primary, &secondary).await);
    check_leaf(&secondary, &first.roots[0].certificate, 2).await;

    // Services that do not trust the new root yet need the cross-signed certificate from the old root.
    call_ca(&primary, Op::Rotate(v1::CaRotate::default()))
        .await
        .unwrap();
    assert!(follow(&primary, &secondary).await);
    check_leaf(&secondary, &first.roots[0].certificate, 3).await;
    let refused = call_ca(&secondary, Op::Rotate(v1::CaRotate::default())).await;
    assert_eq!(refused, Err("ca.secondary".into()));
    secondary.shutdown().await;
    primary.shutdown().await;
}
