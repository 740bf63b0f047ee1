//! Tests for connection-based authentication (such as NTLM) through a gateway.

use super::super::login_tests::{ANN, ANONYMOUS, application};
use super::*;

#[test]
fn login_survives_denied_request_but_not_client_address_change() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let far = node(&mesh);
        let (app, _) = application().await;
        let root =
            r#"[{"Name":"edge","Permissions":[{"Action":"allow","HTTP":{"PathExact":"/"}}]}]"#;
        let mut gateway = TestGateway::new(&mesh, far.add_service(&mesh, "db", app, root).await);
        let at = gateway.port(vec![plain("db")]).await;
        gateway.trust_loopback(false);
        gateway.start().await;
        let mut balancer = TcpStream::connect(at).await.unwrap();
        for (request, client, status) in [
            (ANN, 1, 200),
            ("GET /admin HTTP/1.1|Host: db", 1, 403),
            (ANONYMOUS, 1, 200),
            (ANONYMOUS, 2, 401),
        ] {
            let request = format!("{request}|X-Forwarded-For: 192.0.2.{client}");
            assert_eq!(
                http_request(&mut balancer, &request).await.status,
                status,
                "{request}"
            );
            assert_eq!(ask_at(at, ANONYMOUS).await.status, 401);
            // Applying a new configuration must not affect the login.
            gateway.start().await;
        }
    });
}

#[test]
fn http2_login_is_reset_with_http_1_1_required() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let mut gateway = TestGateway::new(&mesh, unused_address().await);
        let shop = TestCertificate::new("inline-certificate shop", SHOP);
        let at = gateway.port(vec![secure(SHOP, &[&shop])]).await;
        gateway.start().await;
        let stream = connect(&connector(&[&shop], "h2"), at, API).await;
        let (mut requests, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        let login = http::Request::get(format!("https://{API}/")).header("authorization", "NTLM x");
        let (response, _) = requests
            .send_request(login.body(()).unwrap(), true)
            .unwrap();
        let reason = response.await.unwrap_err().reason();
        assert_eq!(reason, Some(h2::Reason::HTTP_1_1_REQUIRED));
    });
}
