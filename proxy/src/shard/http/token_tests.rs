//! Tests for requests that need a JWT, sent through the proxies of two nodes.

use serde_json::json;
use weft_proto::clock::{Clock as _, SystemClock};

use super::super::tests::{CLUSTER, TestMesh, unused_address};
use super::tests::{application, http_request, node};
use crate::jwt::test_key::{TestKey, key_set};
use crate::jwt::{JwtProviderPlan, PayloadForwarding, ProviderKeysPlan};
use crate::testing::run;

const NEEDS_TOKEN: &str = r#"[{"Name":"web","Permissions":[
    {"Action":"allow","HTTP":{"PathPrefix":"/open"}},
    {"Action":"allow","HTTP":{"PathPrefix":"/"},"JWT":{"Providers":[{"Name":"corp"}]}}]}]"#;

/// Builds the JWT provider `corp` with freshly fetched keys.
pub(super) fn corp(keys: &[&TestKey]) -> JwtProviderPlan {
    JwtProviderPlan {
        name: "corp".to_owned(),
        issuer: String::new(),
        audiences: Vec::new(),
        locations: JwtProviderPlan::default_locations(),
        forwarding: Some(PayloadForwarding {
            header: "x-claims".to_owned(),
            is_padded: false,
        }),
        clock_skew_seconds: 30,
        keys: ProviderKeysPlan {
            key_set: Some(key_set(keys).into()),
            as_of: SystemClock::new().wall(),
            ..ProviderKeysPlan::default()
        },
    }
}

#[test]
fn application_receives_only_verified_claims() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let mut far = node(&mesh);
        let key = TestKey::new("1", "EdDSA");
        far.jwt_providers = vec![corp(&[&key])];
        let app = application("db").await;
        let db = far.add_service(&mesh, "db", app, NEEDS_TOKEN).await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let token = key.sign(&json!({"sub": "eve"}));
        let payload = token.split('.').nth(1).unwrap();
        let with_token =
            format!("GET / HTTP/1.1|Host: db|X_Claims: forged|Authorization: Bearer {token}");
        let (status, _, body) = http_request(web, &with_token).await;
        assert_eq!(status, 200, "{body}");
        assert!(
            body.contains(&format!("\r\nx-claims: {payload}\r\n")),
            "{body}"
        );
        assert!(!body.contains("forged") && !body.contains(&token), "{body}");
        // If the path requires no JWT, the token is forwarded to the application.
        let (status, _, body) = http_request(web, &with_token.replace("GET /", "GET /open")).await;
        assert_eq!(status, 200, "{body}");
        assert!(!body.contains("forged") && body.contains(&token), "{body}");
        let (status, reason, _) = http_request(web, "GET / HTTP/1.1|Host: db").await;
        assert_eq!((status, &*reason), (401, "jwt.missing"));
        // gRPC reports the error in a header, so the HTTP status is 200.
        let grpc = "POST / HTTP/1.1|Host: db|Content-Type: application/grpc|Content-Length: 0";
        let (status, reason, _) = http_request(web, grpc).await;
        assert_eq!((status, &*reason), (200, "jwt.missing"));
    });
}

#[test]
fn request_waits_for_key_refresh_when_signing_key_is_unknown() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let mut far = node(&mesh);
        let old = TestKey::new("1", "EdDSA");
        let new = TestKey::new("2", "EdDSA");
        far.jwt_providers = vec![corp(&[&old])];
        let bind = unused_address().await;
        let app = application("db").await;
        far.add_service_at(&mesh, "db", bind, app, NEEDS_TOKEN)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[bind]).await;
        for (keys, expected) in [(vec![&old, &new], 200), (vec![&old], 401)] {
            let signing = if expected == 200 {
                &new
            } else {
                &TestKey::new("3", "EdDSA")
            };
            let token = signing.sign(&json!({"sub": "eve"}));
            let request = format!("GET / HTTP/1.1|Host: db|Authorization: Bearer {token}");
            let fetching = async {
                far.key_request().await;
                far.jwt_providers = vec![corp(&keys)];
                far.add_service_at(&mesh, "db", bind, app, NEEDS_TOKEN)
                    .await;
            };
            let ((status, reason, _), ()) = tokio::join!(http_request(web, &request), fetching);
            assert_eq!(status, expected, "{reason}");
        }
    });
}
