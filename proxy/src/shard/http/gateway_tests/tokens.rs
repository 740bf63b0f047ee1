//! Tests for gateway routes that require a JWT.

use super::*;

#[test]
fn route_requires_valid_jwt_and_forwards_claims() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let (_far, endpoint) = db(&mesh).await;
        let mut gateway = TestGateway::new(&mesh, endpoint);
        let at = gateway.port(vec![plain("*")]).await;
        let buyers =
            r#"{"Providers":[{"Name":"Corp","VerifyClaims":[{"Path":["role"],"Value":"buyer"}]}]}"#;
        let route = |path: &str, tokens| RoutePlan {
            test: HttpMatch::from_json(&format!(r#"{{"PathPrefix":"{path}"}}"#)).unwrap(),
            tokens,
            ..RoutePlan::default()
        };
        let buyers = JwtRequirement::from_json(buyers).unwrap();
        gateway.plan.upstreams[0].routes = vec![route("/open", vec![]), route("/", vec![buyers])];
        let [key, other] = [(); 2].map(|()| TestKey::new("1", "EdDSA"));
        gateway.plan.gateway_ports[0].jwt_providers = vec![corp(&[&key])];
        gateway.start().await;
        let buyer = key.sign(&json!({"role": "buyer"}));
        let guest = key.sign(&json!({"role": "guest"}));
        let forged = other.sign(&json!({"role": "buyer"}));
        for (path, token, status, reason) in [
            ("/open", "", 200, ""),
            ("/open", &*forged, 200, ""),
            ("/", "", 401, "jwt.missing"),
            ("/", &forged, 401, "jwt.signature"),
            ("/", &guest, 403, "jwt.claims"),
            ("/", &buyer, 200, ""),
        ] {
            let head = format!("GET {path} HTTP/1.1|Host: a|X-Claims: invented");
            let head = match token {
                "" => head,
                token => format!("{head}|Authorization: Bearer {token}"),
            };
            let response = ask_at(at, &head).await;
            let found = (response.status, response.field("x-weft-reason"));
            assert_eq!(found, (status, reason.to_owned()), "{path} {token}");
            let asks_for_token = response.field("www-authenticate").starts_with("Bearer");
            assert_eq!(asks_for_token, status == 401, "{}", response.head);
            assert!(!response.body.contains("invented"), "{}", response.body);
            // The token is forwarded to the application only on routes where the gateway does not verify it.
            let is_forwarded = !token.is_empty() && response.body.contains(token);
            assert_eq!(is_forwarded, path == "/open" && !token.is_empty());
            if path == "/" && status == 200 {
                let claims = token.split('.').nth(1).unwrap();
                let expected = format!("\r\nx-claims: {claims}\r\n");
                assert!(response.body.contains(&expected), "{}", response.body);
            }
        }
        let keys = &mut gateway.plan.gateway_ports[0].jwt_providers[0].keys;
        keys.key_set = None;
        keys.has_failed = true;
        gateway.start().await;
        let head = format!("GET / HTTP/1.1|Host: a|Authorization: Bearer {buyer}");
        let response = ask_at(at, &head).await;
        let found = (response.status, response.field("retry-after"));
        assert_eq!(found, (503, "10".to_owned()), "{}", response.head);
    });
}
