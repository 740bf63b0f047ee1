//! Tests for connection-based authentication (such as NTLM). A login must never be shared with another client.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use super::super::tests::{CLUSTER, Node, TestMesh, unused_address};
use super::route_tests::{retry_route, route};
use super::tests::{ALLOW_WEB, Client, HTTP, http_request, node};
use crate::config::HttpSettings;
use crate::filter::mirror::MirrorPlan;
use crate::filter::retry::RetryCondition;
use crate::http::connection_login::LOGIN_NEEDS_TCP;
use crate::plan::SplitPlan;
use crate::testing::run;
use crate::wire::{ALPN, ALPN_PORTS};

pub(super) const ANN: &str = "GET / HTTP/1.1|Host: db|Authorization: NTLM ann";
pub(super) const ANONYMOUS: &str = "GET / HTTP/1.1|Host: db";

/// Starts an application that responds with the connection's logged-in user, or with 401. `/busy` returns 503, and
/// `/close` closes the connection after the response. The returned channel receives the user of each closed connection.
pub(super) async fn application() -> (SocketAddr, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (ends, ended) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let ends = ends.clone();
            tokio::spawn(async move {
                if let Some(user) = serve(stream).await {
                    let _ = ends.send(user);
                }
            });
        }
    });
    (address, ended)
}

async fn serve(stream: TcpStream) -> Option<String> {
    let mut lines = BufReader::new(stream).lines();
    let mut user = None;
    let mut path = String::new();
    while let Ok(Some(line)) = lines.next_line().await {
        let line = line.to_ascii_lowercase();
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["get", target, _] => path = target.to_owned(),
            [
                "authorization:" | "proxy-authorization:",
                "ntlm" | "negotiate" | "kerberos",
                name,
            ] => user = Some(name.to_owned()),
            [""] => {
                let status = match (path.as_str(), &user) {
                    ("/busy", _) => 503,
                    (_, Some(_)) => 200,
                    (_, None) => 401,
                };
                let body = user.as_deref().unwrap_or("nobody");
                let response = format!(
                    "HTTP/1.1 {status} So\r\nWWW-Authenticate: Negotiate\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                );
                let sent = lines.get_mut().write_all(response.as_bytes()).await;
                if sent.is_err() || path == "/close" {
                    break;
                }
            }
            _ => {}
        }
    }
    user
}

/// Starts another node with an instance of `db`.
async fn instance(mesh: &TestMesh) -> (Node, SocketAddr) {
    let far = node(mesh);
    let (app, _) = application().await;
    let address = far.add_service(mesh, "db", app, ALLOW_WEB).await;
    (far, address)
}

/// Starts `db` on `far` and returns the address of `web`'s upstream to it. If `near` is `None`, `web` also runs on
/// `far`.
async fn upstream(mesh: &TestMesh, near: Option<&Node>, far: &Node, app: SocketAddr) -> SocketAddr {
    let db = far.add_service(mesh, "db", app, ALLOW_WEB).await;
    let here = near.is_none().then_some("db-proxy");
    near.unwrap_or(far)
        .add_caller_expecting(mesh, "web", mesh.spiffe("db"), &[db], here)
        .await
}

async fn user(client: &mut Client, lines: &str) -> String {
    client.http_request(lines).await.2
}

async fn assert_refused(at: SocketAddr, obstacle: &str) {
    let (status, reason, text) = http_request(at, ANN).await;
    assert_eq!((status, reason.as_str()), (400, LOGIN_NEEDS_TCP), "{text}");
    assert!(text.contains(obstacle) && text.ends_with("tcp\n"), "{text}");
}

#[test]
fn login_is_pinned_to_client_until_disconnect() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        for near in [Some(node(&mesh)), None] {
            let far = node(&mesh);
            let (app, mut ended) = application().await;
            let web = upstream(&mesh, near.as_ref(), &far, app).await;
            for headers in [
                "Authorization: NTLM ann",
                "AUTHORIZATION: nEgOtIaTe ann",
                "Authorization: Basic x|Authorization: Kerberos ann",
                "Proxy-Authorization: NTLM ann",
            ] {
                let mut ann = Client::new(web).await;
                let mut bob = Client::new(web).await;
                assert_eq!(user(&mut ann, ANONYMOUS).await, "nobody");
                let login = format!("{ANONYMOUS}|{headers}");
                assert_eq!(user(&mut ann, &login).await, "ann");
                assert_eq!(user(&mut bob, ANONYMOUS).await, "nobody", "{headers}");
                assert_eq!(user(&mut bob, &login.replace("ann", "bob")).await, "bob");
                assert_eq!(user(&mut ann, ANONYMOUS).await, "ann", "{headers}");
                assert_eq!(user(&mut bob, ANONYMOUS).await, "bob", "{headers}");
                for (client, name) in [(ann, "ann"), (bob, "bob")] {
                    drop(client);
                    assert_eq!(ended.recv().await.unwrap(), name);
                }
                assert_eq!(http_request(web, ANONYMOUS).await.2, "nobody");
            }
        }
    });
}

#[test]
fn login_survives_pool_idle_timeout() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let (_far, db) = instance(&mesh).await;
        let mut ann = Client::new(near.add_caller(&mesh, "web", "db", &[db]).await).await;
        assert_eq!(user(&mut ann, ANN).await, "ann");
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert_eq!(user(&mut ann, ANONYMOUS).await, "ann");
    });
}

#[test]
fn client_can_log_in_again_after_application_closes_connection() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        for near in [Some(node(&mesh)), None] {
            let far = node(&mesh);
            let (app, mut ended) = application().await;
            let mut ann = Client::new(upstream(&mesh, near.as_ref(), &far, app).await).await;
            assert_eq!(user(&mut ann, ANN).await, "ann");
            assert_eq!(user(&mut ann, "GET /close HTTP/1.1|Host: db").await, "ann");
            ended.recv().await.unwrap();
            assert_eq!(ann.http_request(ANONYMOUS).await.0, 401);
            assert_eq!(user(&mut ann, ANN).await, "ann");
            assert_eq!(user(&mut ann, ANONYMOUS).await, "ann");
        }
    });
}

#[test]
fn login_sticks_to_instance_despite_balancing_and_ejection() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let (_one, first) = instance(&mesh).await;
        let (_two, second) = instance(&mesh).await;
        let mut ann =
            Client::new(near.add_caller(&mesh, "web", "db", &[first, second]).await).await;
        assert_eq!(user(&mut ann, ANN).await, "ann");
        for _ in 0..6 {
            assert_eq!(user(&mut ann, "GET /busy HTTP/1.1|Host: db").await, "ann");
        }
        assert_eq!(near.running.metrics().await.ejections["db"], 1);
        assert_eq!(user(&mut ann, ANONYMOUS).await, "ann");
    });
}

#[test]
fn logged_in_client_sticks_to_split_and_is_not_retried() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let mut near = node(&mesh);
        let (_one, first) = instance(&mesh).await;
        let (_two, second) = instance(&mesh).await;
        let half = |branch| SplitPlan {
            weight: 5_000,
            branch,
            ..SplitPlan::default()
        };
        let mut split = retry_route(2, RetryCondition::GatewayError);
        split.splits = vec![half(0), half(1)];
        near.routes = vec![split];
        let mut ann =
            Client::new(near.add_caller(&mesh, "web", "db", &[first, second]).await).await;
        assert_eq!(user(&mut ann, ANN).await, "ann");
        for _ in 0..20 {
            assert_eq!(user(&mut ann, "GET /busy HTTP/1.1|Host: db").await, "ann");
        }
    });
}

#[test]
fn logins_are_pinned_separately_per_route() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let mut near = node(&mesh);
        let (_one, first) = instance(&mesh).await;
        let (_two, second) = instance(&mesh).await;
        near.routes = vec![route(r#"{"PathPrefix":"/other"}"#, 1), route("{}", 0)];
        let mut ann =
            Client::new(near.add_caller(&mesh, "web", "db", &[first, second]).await).await;
        let other = "GET /other HTTP/1.1|Host: db";
        assert_eq!(user(&mut ann, ANN).await, "ann");
        assert_eq!(user(&mut ann, other).await, "nobody");
        let login = format!("{other}|Authorization: NTLM admin");
        assert_eq!(user(&mut ann, &login).await, "admin");
        assert_eq!(user(&mut ann, ANONYMOUS).await, "ann");
        assert_eq!(user(&mut ann, other).await, "admin");
    });
}

#[test]
fn login_added_by_route_applies_to_single_request() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let mut robot = route(r#"{"PathPrefix":"/robot"}"#, 0);
        robot.splits[0].request.set = vec![("authorization".into(), "%REQ(x-as)% robot".into())];
        for is_local in [false, true] {
            let mut near = node(&mesh);
            let mut far = node(&mesh);
            near.routes = vec![robot.clone()];
            far.routes = vec![robot.clone()];
            let near = (!is_local).then_some(&near);
            let web = upstream(&mesh, near, &far, application().await.0).await;
            let mut client = Client::new(web).await;
            let robot = "GET /robot HTTP/1.1|Host: db|X-As: Negotiate";
            assert_eq!(user(&mut client, robot).await, "robot");
            assert_eq!(user(&mut client, ANONYMOUS).await, "nobody");
            assert_eq!(user(&mut client, ANN).await, "ann");
            let replaced = format!("{robot}|Authorization: NTLM ann");
            assert_eq!(user(&mut client, &replaced).await, "robot");
            assert_eq!(user(&mut client, ANONYMOUS).await, "ann");
        }
    });
}

#[test]
fn mirror_connection_is_closed_after_mirrored_login() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let mut near = node(&mesh);
        let (_one, db) = instance(&mesh).await;
        let two = node(&mesh);
        let (app, mut ended) = application().await;
        let shadow = two.add_service(&mesh, "db", app, ALLOW_WEB).await;
        let mut copied = route("{}", 0);
        copied.mirrors = vec![MirrorPlan {
            branch: 1,
            share: 10_000,
        }];
        near.routes = vec![route(r#"{"PathPrefix":"/shadow"}"#, 1), copied];
        let mut ann = Client::new(near.add_caller(&mesh, "web", "db", &[db, shadow]).await).await;
        assert_eq!(user(&mut ann, ANN).await, "ann");
        while !near
            .running
            .metrics()
            .await
            .pairs()
            .values()
            .any(|counts| counts.mirrors.equal == 1)
        {
            tokio::task::yield_now().await;
        }
        assert_eq!(
            user(&mut ann, "GET /shadow HTTP/1.1|Host: db").await,
            "nobody"
        );
        assert_eq!(ended.recv().await.unwrap(), "ann");
    });
}

#[test]
fn intentions_apply_to_every_request_of_logged_in_client() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let (app, mut ended) = application().await;
        let db = far.add_service(&mesh, "db", app, ALLOW_WEB).await;
        let mut ann = Client::new(near.add_caller(&mesh, "web", "db", &[db]).await).await;
        assert_eq!(user(&mut ann, ANN).await, "ann");
        let root =
            r#"[{"Name":"web","Permissions":[{"Action":"allow","HTTP":{"PathExact":"/"}}]}]"#;
        far.add_service_at(&mesh, "db", db, app, root).await;
        assert_eq!(
            ann.http_request("GET /admin HTTP/1.1|Host: db").await.0,
            403
        );
        assert_eq!(user(&mut ann, ANONYMOUS).await, "ann");
        far.add_service_at(&mesh, "db", db, app, r#"[{"Name":"web","Action":"deny"}]"#)
            .await;
        assert_eq!(ended.recv().await.unwrap(), "ann");
        assert_eq!(ann.http_request(ANONYMOUS).await.0, 403);
    });
}

#[test]
fn login_limit_does_not_affect_anonymous_requests() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let far = node(&mesh);
        let (app, mut ended) = application().await;
        let web = upstream(&mesh, None, &far, app).await;
        let mut clients = Vec::new();
        // The service allows 100 connections.
        for _ in 0..100 {
            let mut client = Client::new(web).await;
            assert_eq!(user(&mut client, ANN).await, "ann");
            clients.push(client);
        }
        let (status, reason, _) = http_request(web, ANN).await;
        assert_eq!((status, reason.as_str()), (503, "proxy.limit"));
        assert_eq!(http_request(web, ANONYMOUS).await.0, 401);
        clients.pop();
        ended.recv().await.unwrap();
        assert_eq!(http_request(web, ANN).await.2, "ann");
    });
}

#[test]
fn login_is_rejected_if_remote_proxy_does_not_support_pinning() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        // Simulate the previous release, then a proxy without tunnel support such as Envoy.
        for protocols in [&[ALPN_PORTS, ALPN][..], &[]] {
            let near = node(&mesh);
            let mut other = node(&mesh);
            other.protocols = Some(protocols);
            let web = upstream(&mesh, Some(&near), &other, application().await.0).await;
            assert_refused(web, "the service's proxy").await;
            near.until_reason(LOGIN_NEEDS_TCP).await;
            let bearer = format!("{ANONYMOUS}|Authorization: Bearer ntlm");
            assert_eq!(http_request(web, &bearer).await.2, "nobody");

            // A calling proxy without HTTP settings forwards the login, so the destination proxy must reject it.
            let (far, db) = instance(&mesh).await;
            other.http = None;
            let api = other.add_caller(&mesh, "web", "db", &[db]).await;
            assert_refused(api, "the caller's proxy").await;
            far.until_reason(LOGIN_NEEDS_TCP).await;
            assert_eq!(http_request(api, &bearer).await.2, "nobody");
        }
    });
}

#[test]
fn login_survives_response_sent_before_request_body() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        for near in [Some(node(&mesh)), None] {
            let far = node(&mesh);
            let web = upstream(&mesh, near.as_ref(), &far, application().await.0).await;
            let mut ann = Client::new(web).await;
            // The application responds as soon as it has the head, and ignores the single-line body.
            let body = "x".repeat(300_000) + "\n";
            let head = format!("{ANN}|Content-Length: {}", body.len());
            assert_eq!(user(&mut ann, &head).await, "ann");
            ann.stream.write_all(body.as_bytes()).await.unwrap();
            assert_eq!(user(&mut ann, ANONYMOUS).await, "ann");
        }
    });
}

#[test]
fn login_fails_over_to_upgraded_proxy_without_ejection() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let mut old = node(&mesh);
        let (_new, upgraded) = instance(&mesh).await;
        old.protocols = Some(&[ALPN_PORTS, ALPN]);
        let (app, _) = application().await;
        let old = (old.add_service(&mesh, "db", app, ALLOW_WEB).await, old);
        let web = near
            .add_caller(&mesh, "web", "db", &[old.0, upgraded])
            .await;
        for _ in 0..20 {
            assert_eq!(http_request(web, ANN).await.2, "ann");
        }
        assert!(near.running.metrics().await.ejections.is_empty());
    });
}

#[test]
fn login_to_http2_application_is_rejected() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let app = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(stream).await.unwrap();
            while let Some(Ok((request, mut response))) = connection.accept().await {
                assert!(!request.headers().contains_key("authorization"));
                response
                    .send_response(http::Response::new(()), true)
                    .unwrap();
            }
        });
        let mut near = node(&mesh);
        let mut far = node(&mesh);
        far.http = Some(HttpSettings {
            uses_http2: true,
            ..HTTP
        });
        let mut public = route(r#"{"PathPrefix":"/public"}"#, 0);
        public.splits[0].request.remove = vec!["authorization".into()];
        near.http = far.http;
        near.routes = vec![public];
        let web = upstream(&mesh, Some(&near), &far, app).await;
        assert_refused(web, "HTTP/2").await;
        assert_eq!(
            http_request(web, &ANN.replace("/ ", "/public ")).await.0,
            200
        );
    });
}

#[test]
fn login_from_http2_client_is_rejected() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let web = near
            .add_caller(&mesh, "web", "db", &[unused_address().await])
            .await;
        let stream = TcpStream::connect(web).await.unwrap();
        let (mut requests, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        let login = http::Request::get("http://db/").header("authorization", "Negotiate ann");
        let (response, _) = requests
            .send_request(login.body(()).unwrap(), true)
            .unwrap();
        let response = response.await.unwrap();
        assert_eq!(response.status(), 400);
        assert_eq!(response.headers()["x-weft-reason"], LOGIN_NEEDS_TCP);
    });
}
