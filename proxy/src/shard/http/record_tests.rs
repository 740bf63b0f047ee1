//! Tests for the recording of failed requests between the proxies of two nodes.

use weft_proto::v1::{ObservedRequest, RequestTap};

use super::super::tests::{CLUSTER, TestMesh, unused_address};
use super::route_tests::route;
use super::tests::{ALLOW_WEB, Client, application, http_request, node};
use crate::config::AUDITED;
use crate::plan::SplitPlan;
use crate::testing::run;

#[test]
fn only_denied_requests_are_recorded() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let permissions = r#"[{"Name":"web","Permissions":[
            {"Action":"deny","HTTP":{"PathPrefix":"/admin"}},
            {"Action":"allow","HTTP":{"PathPrefix":"/"}}]}]"#;
        let db = far
            .add_service(&mesh, "db", application("db").await, permissions)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let mut client = Client::new(web).await;
        assert_eq!(
            client.http_request("GET /well HTTP/1.1|Host: db").await.0,
            200
        );
        let denied = "GET /admin/users?token=secret HTTP/1.1|Host: db|X-Request-Id: mine";
        assert_eq!(client.http_request(denied).await.0, 403);
        let seen = far.record(|_| true).await;
        assert_eq!([&*seen.method, &*seen.path], ["GET", "/admin/users"]);
        assert_eq!([&*seen.source, &*seen.destination], ["web", "db"]);
        assert_eq!((seen.status, &*seen.request_id), (403, "mine"));
        assert_eq!(seen.reason, "intention.permission_deny");
        assert_eq!([&*seen.rule, &*seen.upstream], ["web => db", ""]);
    });
}

#[test]
fn both_proxies_record_unreachable_application_with_same_id() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let nowhere = unused_address().await;
        let db = far.add_service(&mesh, "db", nowhere, ALLOW_WEB).await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        assert_eq!(http_request(web, "GET /a HTTP/1.1|Host: db").await.0, 503);
        let called = far.record(|_| true).await;
        let calling = near.record(|_| true).await;
        for seen in [&called, &calling] {
            assert_eq!((seen.status, &*seen.path), (503, "/a"));
            assert_eq!(seen.reason, "proxy.no_application");
        }
        assert!(calling.outbound && !called.outbound);
        assert_eq!(calling.upstream, db.to_string());
        assert_eq!(called.upstream, nowhere.to_string());
        assert!(called.detail.contains(&nowhere.to_string()), "{called:?}");
        assert!(!called.request_id.is_empty());
        assert_eq!(called.request_id, calling.request_id);
        // Even without a tap, the trail includes the endpoint and the intention decision.
        assert_eq!(calling.trail[0], format!("endpoint {db}"));
        assert_eq!(called.trail[0], "intention web => db allows");
        for seen in [&called, &calling] {
            let reason = format!("proxy.no_application: {}", seen.detail);
            // Compare by prefix, because long trail entries are truncated.
            assert!(reason.starts_with(&*seen.trail[1]), "{seen:?}");
        }
    });
}

#[test]
fn malformed_request_is_recorded() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let db = far
            .add_service(&mesh, "db", application("db").await, ALLOW_WEB)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        assert_eq!(http_request(web, "GET / HTTP/1.1").await.0, 400);
        let seen = near.record(|_| true).await;
        assert_eq!((seen.status, &*seen.reason), (400, "http.malformed"));
        assert!(seen.method.is_empty() && !seen.detail.is_empty());
    });
}

fn tap(only_marked: bool) -> [RequestTap; 1] {
    [RequestTap {
        id: "tap-1".to_owned(),
        only_marked,
        ..RequestTap::default()
    }]
}

fn is_tapped(seen: &ObservedRequest) -> bool {
    seen.tap == "tap-1"
}

#[test]
fn tap_records_decisions_of_both_proxies_for_marked_request() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let app = application("db").await;
        let db = far.add_service(&mesh, "db", app, ALLOW_WEB).await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let mut client = Client::new(web).await;
        client.http_request("GET /before HTTP/1.1|Host: db").await;
        near.tap(&tap(true)).await;
        far.tap(&tap(true)).await;
        client.http_request("GET /unmarked HTTP/1.1|Host: db").await;
        let marked = "GET /marked HTTP/1.1|Host: db|X-Weft-Explain: tap-1";
        let (status, _, body) = client.http_request(marked).await;
        // All three requests reuse the same connections.
        assert!(status == 200 && body.starts_with("db/1 "), "{body}");
        assert!(!body.to_lowercase().contains("explain"), "{body}");
        let calling = near.record(is_tapped).await;
        let called = far.record(is_tapped).await;
        for seen in [&calling, &called] {
            let reason = (seen.status, &*seen.reason);
            assert_eq!((reason, &*seen.path), ((200, ""), "/marked"));
        }
        assert_eq!(calling.trail, [format!("endpoint {db} (of 1)")]);
        let expected = ["intention web => db allows", &format!("application {app}")];
        assert_eq!(called.trail, expected);
        // Without a tap the explain header has no effect, but it is still stripped before reaching the application.
        far.tap(&[]).await;
        let (_, _, body) = client.http_request(marked).await;
        assert!(!body.to_lowercase().contains("explain"), "{body}");
    });
}

#[test]
fn trail_includes_route_split_and_retries() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let mut near = node(&mesh);
        let far = node(&mesh);
        let db = far
            .add_service(&mesh, "db", application("db").await, ALLOW_WEB)
            .await;
        let gone = unused_address().await;
        near.tap(&tap(false)).await;
        let web = near.add_caller(&mesh, "web", "db", &[gone, db]).await;
        for _ in 0..2 {
            assert_eq!(http_request(web, "GET / HTTP/1.1|Host: db").await.0, 200);
        }
        let is_retried = |seen: &ObservedRequest| seen.trail.len() == 3;
        let seen = near.record(is_retried).await;
        assert_eq!(seen.trail[0], format!("endpoint {gone} (of 2)"));
        assert!(seen.trail[1].starts_with("retry 1: "), "{seen:?}");
        assert!(seen.trail[1].contains("refused"), "{seen:?}");
        assert_eq!(seen.trail[2], format!("endpoint {db} (of 2)"));

        let mut api = route(r#"{"PathPrefix":"/api"}"#, 0);
        api.splits = vec![SplitPlan {
            weight: 2_000,
            ..SplitPlan::default()
        }];
        near.routes = vec![route(r#"{"PathExact":"/a"}"#, 0), api];
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        assert_eq!(
            http_request(web, "GET /api/x HTTP/1.1|Host: db").await.0,
            200
        );
        let seen = near.record(|seen| seen.path == "/api/x").await;
        let expected = [
            "route 2 of service-router db: path /api*",
            "split: 20 % to db",
            &format!("endpoint {db} (of 1)"),
        ];
        assert_eq!(seen.trail, expected);
    });
}

#[test]
fn audit_mode_allows_and_records_requests_that_would_be_denied() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let mut far = node(&mesh);
        far.audits_all = true;
        let db = far
            .add_service(&mesh, "db", application("db").await, ALLOW_WEB)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let api = near.add_caller(&mesh, "api", "db", &[db]).await;
        for at in [web, api] {
            assert_eq!(http_request(at, "GET /a HTTP/1.1|Host: db").await.0, 200);
        }
        let seen = far.record(|_| true).await;
        assert_eq!((seen.audited, seen.status), (true, 200));
        assert_eq!([&*seen.source, &*seen.reason], ["api", AUDITED]);
        assert!(seen.detail.contains("default policy"), "{seen:?}");
        let metrics = far.running.metrics().await;
        let audited = metrics.pairs().iter().map(|(pair, counts)| {
            let audited = counts.reasons.get(AUDITED).copied();
            (&*pair.source, audited, counts.paths.rows().count())
        });
        let audited: Vec<_> = audited.collect();
        assert_eq!(audited, [("api", Some(1), 1), ("web", None, 1)]);
    });
}
