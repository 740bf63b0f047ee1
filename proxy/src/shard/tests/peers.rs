//! Tests for calls between two peered clusters with separate CAs.

use weft_identity::ca::FederatedTrust;

use super::*;

const ALLOW_PEER: &str = r#"[{"Name":"web","Peer":"west","Action":"allow"}]"#;

/// Builds the trust configuration of the cluster `own`, with `other` added as a peer called `name`.
fn trust(own: &TestMesh, name: &str, other: &TestMesh) -> FederatedTrust {
    let mut trust = FederatedTrust::from(own.bundle());
    trust.add_peer(name.into(), other.bundle()).unwrap();
    trust
}

#[test]
fn peer_caller_requires_trust_export_and_intention() {
    run(async {
        let east = TestMesh::new(CLUSTER);
        let west = TestMesh::new("22222222-2222-3333-4444-555555555555");
        let app = application("db:").await;
        for (is_trusted, exported_to, sources, refusal) in [
            (true, "west", ALLOW_PEER, None),
            (true, "north", ALLOW_PEER, Some("proxy.not_exported")),
            // An intention for a local service with the same name must not match the peer's service.
            (true, "west", ALLOW_WEB, Some("intention.default_deny")),
            (
                false,
                "west",
                ALLOW_PEER,
                Some("identity.trust_domain.foreign"),
            ),
        ] {
            let mut near = Node::new(&west);
            let mut far = Node::new(&east);
            near.tls.replace(trust(&west, "east", &east));
            near.peer = Some("east".into());
            if is_trusted {
                far.tls.replace(trust(&east, "west", &west));
            }
            far.exported_to = vec![exported_to.into()];
            let db = far.add_service(&east, "db", app, sources).await;
            let expected = east.spiffe("db");
            let web = near
                .add_caller_expecting(&west, "web", expected, &[db], None)
                .await;
            let received = send_and_receive(web, "x").await.unwrap_or_default();
            match refusal {
                None => {
                    assert_eq!(received, "db:x");
                    let metrics = far.running.metrics().await;
                    let mut pairs = metrics.pairs().keys();
                    assert!(pairs.any(|pair| &*pair.source == "web.west.peer"));
                }
                Some(reason) => {
                    assert_eq!(received, "", "{reason}");
                    far.until_reason(reason).await;
                }
            }
        }
    });
}

#[test]
fn removing_export_closes_peer_tunnels() {
    run(async {
        let east = TestMesh::new(CLUSTER);
        let west = TestMesh::new("22222222-2222-3333-4444-555555555555");
        let mut near = Node::new(&west);
        let mut far = Node::new(&east);
        near.tls.replace(trust(&west, "east", &east));
        near.peer = Some("east".into());
        far.tls.replace(trust(&east, "west", &west));
        far.exported_to = vec!["west".into()];
        let app = application("db:").await;
        let db = far.add_service(&east, "db", app, ALLOW_PEER).await;
        let expected = east.spiffe("db");
        let web = near
            .add_caller_expecting(&west, "web", expected, &[db], None)
            .await;
        assert_eq!(send_and_receive(web, "x").await.unwrap(), "db:x");
        // The intention still allows the caller, and the tunnel is open.
        far.exported_to.clear();
        far.add_service_at(&east, "db", db, app, ALLOW_PEER).await;
        let is_refused = |reason: &String| reason == "proxy.not_exported";
        while !far.reasons().await.iter().any(is_refused) {
            assert_eq!(send_and_receive(web, "x").await.unwrap_or_default(), "");
        }
    });
}

/// A local service must never be accepted in place of a peer's service with the same name.
#[test]
fn local_service_cannot_impersonate_peer_service() {
    run(async {
        let east = TestMesh::new(CLUSTER);
        let west = TestMesh::new("22222222-2222-3333-4444-555555555555");
        let mut near = Node::new(&west);
        let far = Node::new(&west);
        near.tls.replace(trust(&west, "east", &east));
        near.peer = Some("east".into());
        let db = far
            .add_service(&west, "db", application("db:").await, ALLOW_WEB)
            .await;
        for expected in [east.spiffe("db"), west.spiffe("db")] {
            let web = near
                .add_caller_expecting(&west, "web", expected, &[db], None)
                .await;
            assert_eq!(send_and_receive(web, "x").await.unwrap_or_default(), "");
            near.until_reason("identity.not_the_target").await;
        }
    });
}
