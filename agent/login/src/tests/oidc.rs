use super::*;

const DISCOVERY: &str = "https://login.example/.well-known/openid-configuration";
const TOKEN_URL: &str = "https://login.example/token";
const USER_INFO: &str = "https://login.example/userinfo";
const REDIRECT: &str = "http://localhost:8550/oidc/callback";
const CLIENT_NONCE: &str = "6d1e0b6a-4c11-4f52-9c3e-3f1c9a640f52";

struct BrowserTest {
    login: TestLogin,
    key: SigningKey,
    method: v1::AclAuthMethod,
}

impl BrowserTest {
    fn new() -> Self {
        let login = TestLogin::new();
        let key = SigningKey::new("k1");
        login.provider.publish(&[&key]);
        let metadata = json!({
            "issuer": "https://login.example", "jwks_uri": KEYS_URL, "token_endpoint": TOKEN_URL,
            "authorization_endpoint": "https://login.example/authorize?tenant=a", "userinfo_endpoint": USER_INFO,
        });
        login.provider.answer(DISCOVERY, 200, &metadata);
        let config = json!({
            "OIDCDiscoveryURL": "https://login.example", "OIDCClientID": "weft", "OIDCClientSecret": "a secret",
            "OIDCScopes": ["groups"], "AllowedRedirectURIs": [REDIRECT], "ClaimMappings": {"team": "team"},
            "ListClaimMappings": {"groups": "groups"},
        });
        let method = method("oidc", &config);
        Self { login, key, method }
    }

    /// Starts a login and returns the query parameters of the authorization URL.
    async fn begin(&self) -> BTreeMap<String, String> {
        let meta = BTreeMap::from([("host".into(), "laptop".into())]);
        let verifier = &self.login.verifier;
        let url = verifier
            .oidc_auth_url(&self.method, REDIRECT, CLIENT_NONCE, &meta)
            .await
            .unwrap();
        let query = url
            .strip_prefix("https://login.example/authorize?")
            .unwrap();
        parameters(query)
    }

    fn answer_code(&self, claims: &Value) {
        let tokens = json!({"id_token": self.key.sign(claims), "access_token": "an access token"});
        self.login.provider.answer(TOKEN_URL, 200, &tokens);
    }

    async fn complete(&self, state: &str, client_nonce: &str) -> Result<LoginClaims, LoginError> {
        let verifier = &self.login.verifier;
        verifier
            .oidc_callback(&self.method, state, "the code", client_nonce)
            .await
    }
}

fn parameters(form: &str) -> BTreeMap<String, String> {
    let fields = form.split('&').map(|field| {
        let (name, value) = field.split_once('=').unwrap();
        let value = percent_encoding::percent_decode_str(value);
        (name.to_owned(), value.decode_utf8().unwrap().into_owned())
    });
    fields.collect()
}

fn id_token(nonce: &str, changes: &Value) -> Value {
    let mut claims = claims(&json!({"aud": "weft", "nonce": nonce, "groups": ["dev"]}));
    for (name, value) in changes.as_object().unwrap() {
        claims[name] = value.clone();
    }
    claims
}

#[tokio::test]
async fn browser_login_succeeds_end_to_end() {
    let test = BrowserTest::new();
    let received_requests = test.begin().await;
    for (name, value) in [
        ("tenant", "a"),
        ("response_type", "code"),
        ("client_id", "weft"),
        ("redirect_uri", REDIRECT),
        ("scope", "openid groups"),
        ("code_challenge_method", "S256"),
    ] {
        assert_eq!(received_requests[name], value, "{name}");
    }
    test.answer_code(&id_token(&received_requests["nonce"], &json!({})));
    let claims = test
        .complete(&received_requests["state"], CLIENT_NONCE)
        .await
        .unwrap();
    assert!(claims.matches("value.team == pay and \"dev\" in list.groups"));
    assert_eq!(claims.meta()["host"], "laptop");

    let requests = test.login.provider.requests.lock();
    let request = requests.iter().find(|request| request.uri() == TOKEN_URL);
    let request = request.unwrap();
    // "weft:a%20secret" in Base64.
    assert_eq!(
        request.headers()["authorization"],
        "Basic d2VmdDphJTIwc2VjcmV0"
    );
    let sent = parameters(std::str::from_utf8(request.body()).unwrap());
    assert_eq!(
        (sent["code"].as_str(), sent["redirect_uri"].as_str()),
        ("the code", REDIRECT)
    );
    assert_eq!(sent["code_verifier"].len(), 43);
    assert_ne!(sent["code_verifier"], received_requests["code_challenge"]);
}

#[tokio::test]
async fn public_client_sends_id_and_code_verifier_without_secret() {
    for secret in [json!(null), json!("")] {
        let mut test = BrowserTest::new();
        let mut config: Value = serde_json::from_str(&test.method.config_json).unwrap();
        config["OIDCClientSecret"] = secret;
        test.method = method("oidc", &config);
        test.login.verifier.check_method(&test.method).unwrap();
        let begun = test.begin().await;
        test.answer_code(&id_token(&begun["nonce"], &json!({})));
        test.complete(&begun["state"], CLIENT_NONCE).await.unwrap();
        {
            let requests = test.login.provider.requests.lock();
            let request = requests
                .iter()
                .find(|request| request.uri() == TOKEN_URL)
                .unwrap();
            let sent = parameters(std::str::from_utf8(request.body()).unwrap());
            assert_eq!(sent["client_id"], "weft");
            assert_eq!(sent["code_verifier"].len(), 43);
            assert!(!sent.contains_key("client_secret"));
            assert!(!request.headers().contains_key("authorization"));
        }

        let refusal = json!({"error": "invalid_client"});
        test.login.provider.answer(TOKEN_URL, 401, &refusal);
        let error = test
            .complete(&begun["state"], CLIENT_NONCE)
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("has no OIDCClientSecret"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn tampered_or_expired_login_is_rejected() {
    let test = BrowserTest::new();
    let received_requests = test.begin().await;
    let state = &received_requests["state"];
    let nonce = &received_requests["nonce"];
    test.answer_code(&id_token("of another login", &json!({})));
    assert_eq!(
        test.complete(state, CLIENT_NONCE)
            .await
            .unwrap_err()
            .reason(),
        "login.oidc"
    );
    test.answer_code(&id_token(nonce, &json!({})));
    let other_client = test.complete(state, "another client with a nonce").await;
    assert_eq!(other_client.unwrap_err().reason(), "login.oidc");
    assert!(test.complete(state, CLIENT_NONCE).await.is_ok());
    test.login.advance(601);
    let late = test.complete(state, CLIENT_NONCE).await.unwrap_err();
    assert!(late.to_string().contains("more than 10 minutes"), "{late}");
}

#[tokio::test]
async fn id_token_audience_issuer_and_expiry_are_validated() {
    let test = BrowserTest::new();
    let received_requests = test.begin().await;
    for (changes, expected) in [
        (json!({"aud": "another client"}), "login.token.audience"),
        (json!({"iss": "https://evil.example"}), "login.token.issuer"),
        (json!({"exp": NOW - 3_600}), "login.token.expired"),
        (json!({"exp": null}), "login.token.no_expiry"),
    ] {
        test.answer_code(&id_token(&received_requests["nonce"], &changes));
        let error = test
            .complete(&received_requests["state"], CLIENT_NONCE)
            .await
            .unwrap_err();
        assert_eq!(error.reason(), expected);
    }
}

#[tokio::test]
async fn missing_claims_are_fetched_from_userinfo_endpoint() {
    let test = BrowserTest::new();
    let received_requests = test.begin().await;
    test.answer_code(&id_token(
        &received_requests["nonce"],
        &json!({"groups": null, "team": "pay"}),
    ));
    // If the `userinfo` request fails, the login succeeds without the missing claims.
    let claims = test
        .complete(&received_requests["state"], CLIENT_NONCE)
        .await
        .unwrap();
    assert!(claims.matches("list.groups is empty"));
    for (sub, found) in [("eve", true), ("mallory", false)] {
        let info = json!({"sub": sub, "groups": ["ops"], "team": "changed"});
        test.login.provider.answer(USER_INFO, 200, &info);
        let claims = test
            .complete(&received_requests["state"], CLIENT_NONCE)
            .await
            .unwrap();
        assert_eq!(claims.matches("\"ops\" in list.groups"), found);
        assert!(claims.matches("value.team == pay"));
    }
}

#[tokio::test]
async fn token_endpoint_errors_distinguish_user_from_operator_problems() {
    let test = BrowserTest::new();
    let received_requests = test.begin().await;
    let provider = &test.login.provider;
    provider.answer(
        TOKEN_URL,
        400,
        &json!({"error": "invalid_grant", "error_description": "expired"}),
    );
    let user = test
        .complete(&received_requests["state"], CLIENT_NONCE)
        .await
        .unwrap_err();
    assert!(matches!(user, LoginError::Denied { .. }), "{user}");
    provider.answer(TOKEN_URL, 401, &json!({"error": "invalid_client"}));
    let operator = test
        .complete(&received_requests["state"], CLIENT_NONCE)
        .await
        .unwrap_err();
    assert!(
        matches!(operator, LoginError::Provider { .. }),
        "{operator}"
    );
    assert!(!operator.to_string().contains("a secret"));
}

#[tokio::test]
async fn wrong_login_flow_or_redirect_uri_is_rejected() {
    let test = BrowserTest::new();
    let verifier = &test.login.verifier;
    let with_token = verifier.verify(&test.method, "a.b.c").await.unwrap_err();
    assert!(
        with_token.to_string().contains("weft login -type=oidc"),
        "{with_token}"
    );
    let jwt = method("jwt", &key_set_config());
    let meta = BTreeMap::new();
    let browser = verifier
        .oidc_auth_url(&jwt, REDIRECT, CLIENT_NONCE, &meta)
        .await;
    assert_eq!(browser.unwrap_err().reason(), "login.method_type");
    let elsewhere = "https://evil.example/oidc/callback";
    let refused = verifier
        .oidc_auth_url(&test.method, elsewhere, CLIENT_NONCE, &meta)
        .await;
    assert_eq!(refused.unwrap_err().reason(), "login.oidc.redirect_uri");
}
