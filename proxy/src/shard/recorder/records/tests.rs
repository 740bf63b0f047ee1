//! Tests for the recording of failed connections between the proxies of two nodes.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::*;
use crate::config::TcpOrUnixAddress;
use crate::shard::tests::{CLUSTER, Node, TestMesh, application, send_and_receive, unused_address};
use crate::testing::run;

const ALLOW_WEB: &str = r#"[{"Name":"web","Action":"allow"}]"#;
const DENY_API: &str = r#"[{"Name":"api","Action":"deny"},{"Name":"*","Action":"allow"}]"#;

#[test]
fn denied_connection_is_recorded_with_matching_rule() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let far = Node::new(&mesh);
        let app = application("db:").await;
        for (sources, reason, rule, verdict) in [
            (
                ALLOW_WEB,
                "intention.default_deny",
                "",
                "no intention applies: the default policy denies",
            ),
            (
                DENY_API,
                "intention.deny",
                "api => db",
                "intention api => db denies",
            ),
        ] {
            let db = far.add_service(&mesh, "db", app, sources).await;
            let api = near.add_caller(&mesh, "api", "db", &[db]).await;
            assert!(send_and_receive(api, "x").await.is_err());
            let seen = far.record(|seen| seen.reason == reason).await;
            assert!(!seen.outbound && seen.began_millis > 0);
            let names = [&seen.source, &seen.destination, &seen.instance, &seen.rule];
            assert_eq!(names, ["api", "db", "db-proxy", rule]);
            assert!(seen.detail.contains(rule) && seen.upstream.is_empty());
            assert_eq!(seen.trail, [verdict]);
            let seen = near.record(|seen| seen.reason == "intention.denied").await;
            let names = [&seen.source, &seen.destination, &seen.instance];
            assert_eq!(names, ["api", "db", "api-proxy"]);
            assert!(seen.outbound);
            assert_eq!(seen.upstream, db.to_string());
            assert_eq!(seen.trail[0], format!("endpoint {db}"));
            assert!(seen.trail[1].starts_with("intention.denied: "), "{seen:?}");
        }
    });
}

#[test]
fn connect_failure_record_includes_address() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let far = Node::new(&mesh);
        let nowhere = unused_address().await;
        let gone = unused_address().await;
        let db = far.add_service(&mesh, "db", nowhere, ALLOW_WEB).await;
        let hint = "in a container, 127.0.0.1 is the container itself";
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        assert!(send_and_receive(web, "x").await.is_err());
        let seen = far
            .record(|seen| seen.reason == "proxy.no_application")
            .await;
        assert!(seen.detail.contains(&nowhere.to_string()), "{seen:?}");
        assert!(seen.detail.contains(hint), "{seen:?}");
        let web = near.add_caller(&mesh, "web", "db", &[gone]).await;
        assert!(send_and_receive(web, "x").await.is_err());
        let seen = near.record(|seen| seen.reason == "proxy.connect").await;
        assert!(seen.detail.contains(&gone.to_string()), "{seen:?}");
        let elsewhere = TcpOrUnixAddress::Tcp("10.0.0.7:1".parse().unwrap());
        let cause = RefusalCause::unreachable("proxy.connect", &elsewhere, &"refused");
        assert_eq!(cause.detail, "10.0.0.7:1: refused");
    });
}

#[test]
fn unauthenticated_caller_is_recorded_with_address() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let far = Node::new(&mesh);
        let app = application("db:").await;
        let db = far.add_service(&mesh, "db", app, ALLOW_WEB).await;
        let mut plain = TcpStream::connect(db).await.unwrap();
        plain.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        let seen = far.record(|seen| seen.reason == "tls.not_tls").await;
        assert_eq!([&*seen.source, &*seen.destination], ["", "db"]);
        let from = plain.local_addr().unwrap().to_string();
        assert!(seen.detail.contains(&from), "{seen:?}");
    });
}

#[test]
fn audit_mode_allows_and_records_connections_that_would_be_denied() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = Node::new(&mesh);
        let mut far = Node::new(&mesh);
        let app = application("db:").await;
        let allow_all = r#"[{"Name":"*","Action":"allow"}]"#;
        let db = far.add_service(&mesh, "db", app, allow_all).await;
        let api = near.add_caller(&mesh, "api", "db", &[db]).await;
        let mut open = TcpStream::connect(api).await.unwrap();
        let mut hello = [0; 3];
        open.read_exact(&mut hello).await.unwrap();
        far.audits_all = true;
        far.add_service_at(&mesh, "db", db, app, DENY_API).await;
        open.write_all(b"x").await.unwrap();
        assert_eq!(open.read_u8().await.unwrap(), b'x', "still open");
        assert_eq!(send_and_receive(api, "new").await.unwrap(), "db:new");
        let seen = far.record(|seen| seen.audited).await;
        assert_eq!([&*seen.reason, &*seen.rule], [AUDITED, "api => db"]);
        far.until_reason(AUDITED).await;
        far.audits_all = false;
        far.add_service_at(&mesh, "db", db, app, DENY_API).await;
        assert!(open.read_u8().await.is_err(), "enforced again");
        assert!(send_and_receive(api, "denied").await.is_err());
    });
}
