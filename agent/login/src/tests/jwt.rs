use super::*;

#[tokio::test]
async fn token_signed_by_provider_key_is_accepted() {
    for algorithm in ["RS256", "ES256", "ES384", "ES512", "EdDSA"] {
        let key = SigningKey::with_algorithm("k1", algorithm);
        let login = TestLogin::new();
        login.provider.publish(&[&SigningKey::new("other"), &key]);
        let token = key.sign(&claims(&json!({})));
        let in_settings =
            json!({"JWTValidationPubKeys": [key.pem()], "ClaimMappings": {"team": "team"}});
        for config in [key_set_config(), in_settings] {
            let claims = login.log_in(&config, &token).await.unwrap();
            assert_eq!(claims.variable("value.team"), Some("pay"), "{algorithm}");
        }
        // The `kid` header is optional, and a token read from a file may end with a newline.
        let nameless = key.sign_with_header(&json!({"alg": algorithm}), &claims(&json!({})));
        let nameless = format!("{nameless}\n");
        assert_eq!(login.refusal(&key_set_config(), &nameless).await, "");
    }
}

#[tokio::test]
async fn token_without_valid_asymmetric_signature_is_rejected() {
    let key = SigningKey::new("k1");
    let login = TestLogin::new();
    login.provider.publish(&[&key]);
    let claims = claims(&json!({}));
    let signed = key.sign(&claims);
    let (head, signature) = signed.rsplit_once('.').unwrap();
    let with_header = |header: Value| key.sign_with_header(&header, &claims);
    let unsigned = with_header(json!({"alg": "none", "kid": "k1"}));
    let stranger = SigningKey::new("k1");
    for (token, reason) in [
        (
            format!("{}.", unsigned.rsplit_once('.').unwrap().0),
            "login.token.algorithm",
        ),
        (unsigned, "login.token.algorithm"),
        (with_header(json!({"alg": "None"})), "login.token.algorithm"),
        (with_header(json!({"kid": "k1"})), "login.token.algorithm"),
        // Reject symmetric algorithms, which would use the public key as the HMAC secret.
        (
            with_header(json!({"alg": "HS256", "kid": "k1"})),
            "login.token.algorithm",
        ),
        // The algorithm in the header does not match the key.
        (
            with_header(json!({"alg": "RS256", "kid": "k1"})),
            "login.token.signature",
        ),
        (
            with_header(json!({"alg": "ES384", "kid": "k1"})),
            "login.token.signature",
        ),
        (stranger.sign(&claims), "login.token.signature"),
        (format!("{head}x.{signature}"), "login.token.signature"),
        (format!("{head}."), "login.token.signature"),
        (
            with_header(json!({"alg": "ES256", "crit": ["exp"], "exp": 1})),
            "login.token.malformed",
        ),
        (
            format!("{signed}.{signature}.{signature}"),
            "login.token.malformed",
        ),
        (
            json!({"payload": "e30", "signatures": []}).to_string(),
            "login.token.malformed",
        ),
        ("x".repeat(70_000), "login.token.malformed"),
        ("not.a.token".into(), "login.token.malformed"),
        (String::new(), "login.token.malformed"),
    ] {
        let found = login.refusal(&key_set_config(), &token).await;
        assert_eq!(found, reason, "{token}");
    }
}

#[tokio::test]
async fn key_with_wrong_use_or_algorithm_does_not_verify_token() {
    let key = SigningKey::new("k1");
    let token = key.sign(&claims(&json!({})));
    for (name, value) in [
        ("use", json!("enc")),
        ("key_ops", json!(["sign"])),
        ("alg", json!("ES384")),
        ("crv", json!("secp256k1")),
    ] {
        let mut jwk = key.jwk();
        jwk[name] = value;
        let login = TestLogin::new();
        let keys = json!({"keys": [jwk, SigningKey::new("k2").jwk()]});
        login.provider.answer(KEYS_URL, 200, &keys);
        let found = login.refusal(&key_set_config(), &token).await;
        assert_eq!(found, "login.token.signature", "{name}");
    }
}

#[tokio::test]
async fn accepted_algorithms_can_be_restricted() {
    let key = SigningKey::new("k1");
    let login = TestLogin::new();
    let mut config = json!({"JWTValidationPubKeys": [key.pem()], "JWTSupportedAlgs": ["RS256"]});
    let token = key.sign(&claims(&json!({})));
    assert_eq!(
        login.refusal(&config, &token).await,
        "login.token.algorithm"
    );
    config["JWTSupportedAlgs"] = json!(["RS256", "ES256"]);
    assert_eq!(login.refusal(&config, &token).await, "");
}

#[tokio::test]
async fn time_claims_are_checked_with_consul_leeways() {
    let key = SigningKey::new("k1");
    let login = TestLogin::new();
    let config =
        |leeway: Value| json!({"JWTValidationPubKeys": key.pem(), "ClockSkewLeeway": leeway});
    let expired = "login.token.expired";
    let early = "login.token.not_yet_valid";
    for (leeway, times, expected) in [
        (json!(0), json!({"exp": NOW - 60}), ""),
        (json!(0), json!({"exp": NOW - 61}), expired),
        (json!("-1ns"), json!({"exp": NOW}), ""),
        (json!("-1ns"), json!({"exp": NOW - 1}), expired),
        (json!(300_000_000_000_i64), json!({"exp": NOW - 300}), ""),
        (json!(0), json!({"nbf": NOW + 60}), ""),
        (json!(0), json!({"nbf": NOW + 61}), early),
        (json!(0), json!({"iat": NOW + 61}), early),
        (json!(0), json!({"exp": (NOW + 10) as f64 + 0.5}), ""),
        // A token with no `exp` is valid for 150 seconds after it was issued, plus the clock skew leeway.
        (json!(0), json!({"exp": null, "iat": NOW - 210}), ""),
        (json!(0), json!({"exp": null, "iat": NOW - 211}), expired),
        // A token with only `exp` becomes valid 150 seconds before it expires.
        (json!(0), json!({"iat": null, "exp": NOW + 210}), ""),
        (json!(0), json!({"iat": null, "exp": NOW + 211}), early),
        (
            json!(0),
            json!({"iat": null, "exp": null}),
            "login.token.no_expiry",
        ),
        (
            json!(0),
            json!({"exp": "tomorrow"}),
            "login.token.malformed",
        ),
    ] {
        let token = key.sign(&claims(&times));
        let found = login.refusal(&config(leeway.clone()), &token).await;
        assert_eq!(found, expected, "{times} with {leeway}");
    }
    let token = key.sign(&claims(&json!({"exp": NOW - 3_600})));
    let error = login.log_in(&config(json!(0)), &token).await.unwrap_err();
    let text = error.to_string();
    assert!(
        text.contains("expired 1h0m0s ago") && text.contains("2027-01-15T08:00:00.000Z"),
        "{text}"
    );
}

#[tokio::test]
async fn error_mentions_missing_time_claim_instead_of_clock_skew() {
    let key = SigningKey::new("k1");
    let login = TestLogin::new();
    for (times, expected, setting) in [
        (
            json!({"iat": null, "exp": NOW + 3_600}),
            "no iat or nbf claim, so it is valid only for the last 2m30s before it expires, which is in 1h0m0s",
            "NotBeforeLeeway",
        ),
        (
            json!({"iat": NOW - 3_600, "exp": null}),
            "no exp claim, so it is valid for only 2m30s, and it is 1h0m0s old",
            "ExpirationLeeway",
        ),
    ] {
        let mut config = json!({"JWTValidationPubKeys": key.pem()});
        let token = key.sign(&claims(&times));
        let text = login.log_in(&config, &token).await.unwrap_err().to_string();
        assert!(text.contains(expected) && text.contains(setting), "{text}");
        assert!(!text.contains("clock"), "{text}");
        config[setting] = json!("1h");
        assert_eq!(login.refusal(&config, &token).await, "", "{setting}");
    }
}

#[tokio::test]
async fn issuer_and_audience_must_match_auth_method() {
    let key = SigningKey::new("k1");
    let login = TestLogin::new();
    let config = json!({
        "JWTValidationPubKeys": [key.pem()], "BoundIssuer": "https://login.example", "BoundAudiences": ["weft", "ci"],
    });
    for (changes, expected) in [
        (json!({"aud": "ci"}), ""),
        (json!({"aud": ["web", "weft"]}), ""),
        (json!({"aud": ["web"]}), "login.token.audience"),
        (json!({}), "login.token.audience"),
        (
            json!({"aud": "ci", "iss": "https://login.example/"}),
            "login.token.issuer",
        ),
        (json!({"aud": "ci", "iss": null}), "login.token.issuer"),
    ] {
        let found = login.refusal(&config, &key.sign(&claims(&changes))).await;
        assert_eq!(found, expected, "{changes}");
    }
    // A token with an `aud` claim is rejected if the auth method has no `BoundAudiences`.
    let config = json!({"JWTValidationPubKeys": [key.pem()]});
    let token = key.sign(&claims(&json!({"aud": "web"})));
    assert_eq!(login.refusal(&config, &token).await, "login.token.audience");
}

#[tokio::test]
async fn keys_are_fetched_through_oidc_discovery() {
    let key = SigningKey::new("k1");
    let login = TestLogin::new();
    login.provider.publish(&[&key]);
    let url = "https://login.example/.well-known/openid-configuration";
    let mut metadata = json!({"issuer": "https://login.example", "jwks_uri": KEYS_URL});
    login.provider.answer(url, 200, &metadata);
    let config = json!({"OIDCDiscoveryURL": "https://login.example"});
    let discovered = |changes: Value| key.sign(&claims(&changes));
    assert_eq!(
        login
            .refusal(&config, &discovered(json!({"aud": "any"})))
            .await,
        ""
    );
    for (changes, expected) in [
        (json!({"iss": "https://evil.example"}), "login.token.issuer"),
        (json!({"exp": null}), "login.token.no_expiry"),
    ] {
        let found = login.refusal(&config, &discovered(changes)).await;
        assert_eq!(found, expected);
    }
    // Metadata is rejected if the issuer does not match or `jwks_uri` does not use HTTPS.
    for (name, value) in [
        ("issuer", "https://login.example/"),
        ("jwks_uri", "http://login.example/keys"),
        ("jwks_uri", "http://localhost/keys"),
    ] {
        let login = TestLogin::new();
        let before = metadata[name].clone();
        metadata[name] = value.into();
        login.provider.answer(url, 200, &metadata);
        metadata[name] = before;
        let found = login.refusal(&config, &discovered(json!({}))).await;
        assert_eq!(found, "login.provider.response", "{name} {value}");
    }
}
