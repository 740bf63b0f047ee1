use super::*;

/// How long fetched keys are cached, in seconds.
const CACHE_TTL_SECONDS: u64 = 600;
const DAY: u64 = 86_400;

fn valid_at(login: &TestLogin, key: &SigningKey) -> String {
    let now = (login.clock.wall().get() / 1_000) as i64;
    key.sign(&claims(&json!({"iat": now, "exp": now + 600})))
}

#[tokio::test]
async fn rotated_provider_keys_take_effect_immediately() {
    let old = SigningKey::new("1");
    let new = SigningKey::new("2");
    let newest = SigningKey::new("3");
    let login = TestLogin::new();
    let config = key_set_config();
    login.provider.publish(&[&old]);
    assert_eq!(login.refusal(&config, &valid_at(&login, &old)).await, "");
    login.provider.publish(&[&old, &new]);
    assert_eq!(login.refusal(&config, &valid_at(&login, &new)).await, "");
    login.provider.publish(&[&newest]);
    assert_eq!(login.refusal(&config, &valid_at(&login, &newest)).await, "");
    // Refetching the key set also drops the keys that the provider has removed.
    let refusal = login.refusal(&config, &valid_at(&login, &old)).await;
    assert_eq!(refusal, "login.token.signature");
}

#[tokio::test]
async fn keys_are_fetched_once_per_cache_ttl() {
    let key = SigningKey::new("1");
    let login = TestLogin::new();
    login.provider.publish(&[&key]);
    let token = valid_at(&login, &key);
    for _ in 0..20 {
        assert_eq!(login.refusal(&key_set_config(), &token).await, "");
    }
    assert_eq!(login.provider.requests_to(KEYS_URL), 1);
    login.advance(CACHE_TTL_SECONDS);
    let token = valid_at(&login, &key);
    assert_eq!(login.refusal(&key_set_config(), &token).await, "");
    assert_eq!(login.provider.requests_to(KEYS_URL), 2);
}

#[tokio::test]
async fn refetches_for_unknown_keys_are_rate_limited() {
    let key = SigningKey::new("1");
    let unknown = SigningKey::new("?");
    let login = TestLogin::new();
    login.provider.publish(&[&key]);
    for _ in 0..50 {
        let refusal = login
            .refusal(&key_set_config(), &valid_at(&login, &unknown))
            .await;
        assert_eq!(refusal, "login.token.signature");
    }
    assert_eq!(login.provider.requests_to(KEYS_URL), 4);
    // Logins with valid tokens are not affected by the rate limit.
    assert_eq!(
        login
            .refusal(&key_set_config(), &valid_at(&login, &key))
            .await,
        ""
    );
    login.advance(15);
    login
        .refusal(&key_set_config(), &valid_at(&login, &unknown))
        .await;
    assert_eq!(login.provider.requests_to(KEYS_URL), 5);
}

#[tokio::test]
async fn cached_keys_are_used_for_one_day_while_provider_is_down() {
    let key = SigningKey::new("1");
    let new = SigningKey::new("2");
    let login = TestLogin::new();
    let config = key_set_config();
    login.provider.publish(&[&key]);
    assert_eq!(login.refusal(&config, &valid_at(&login, &key)).await, "");
    login.provider.set(Availability::Down);
    for _ in 0..23 {
        login.advance(3_600);
        assert_eq!(login.refusal(&config, &valid_at(&login, &key)).await, "");
    }
    // A token with an unknown key may be valid, so the error reports the unreachable provider rather than a bad
    // signature.
    let refusal = login.refusal(&config, &valid_at(&login, &new)).await;
    assert_eq!(refusal, "login.provider.unreachable");
    login.advance(2 * 3_600);
    let refusal = login.refusal(&config, &valid_at(&login, &key)).await;
    assert_eq!(refusal, "login.provider.unreachable");
    login.provider.set(Availability::Up);
    login.advance(DAY);
    assert_eq!(login.refusal(&config, &valid_at(&login, &key)).await, "");
}

#[tokio::test]
async fn error_for_unreachable_provider_includes_url_and_cause() {
    let key = SigningKey::new("1");
    let login = TestLogin::new();
    login.provider.set(Availability::Down);
    for _ in 0..10 {
        let error = login
            .log_in(&key_set_config(), &valid_at(&login, &key))
            .await;
        let error = error.unwrap_err();
        assert!(matches!(error, LoginError::Provider { .. }), "{error}");
        let text = error.to_string();
        assert!(
            text.contains(KEYS_URL) && text.contains("connection refused"),
            "{text}"
        );
    }
    assert_eq!(login.provider.requests_to(KEYS_URL), 4);
    login.provider.set(Availability::Up);
    login.provider.publish(&[&key]);
    login.advance(15);
    assert_eq!(
        login
            .refusal(&key_set_config(), &valid_at(&login, &key))
            .await,
        ""
    );
}

#[tokio::test(start_paused = true)]
async fn request_to_slow_provider_times_out_after_five_seconds() {
    let key = SigningKey::new("1");
    let login = TestLogin::new();
    login.provider.set(Availability::Slow);
    let began = tokio::time::Instant::now();
    // Concurrent logins share one request.
    let token = valid_at(&login, &key);
    let config = key_set_config();
    let (first, second) =
        tokio::join!(login.log_in(&config, &token), login.log_in(&config, &token));
    for error in [first.unwrap_err(), second.unwrap_err()] {
        assert!(
            error.to_string().contains("no response within 5s"),
            "{error}"
        );
    }
    assert_eq!(began.elapsed().as_secs(), 5);
    assert_eq!(login.provider.requests_to(KEYS_URL), 1);
}

#[tokio::test]
async fn error_for_invalid_provider_response_includes_cause() {
    let key = SigningKey::new("1");
    let enough = json!({"keys": [key.jwk()]});
    for (status, body, cause) in [
        (302, &enough, "redirects to \"https://elsewhere.example/\""),
        (503, &enough, "status 503"),
        (200, &json!({"keys": []}), "no public key"),
        (
            200,
            &json!({"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}),
            "no public key",
        ),
        (200, &json!(["keys"]), "not a JSON Web Key Set"),
    ] {
        let login = TestLogin::new();
        login.provider.answer(KEYS_URL, status, body);
        let error = login
            .log_in(&key_set_config(), &valid_at(&login, &key))
            .await;
        let error = error.unwrap_err();
        assert_eq!(error.reason(), "login.provider.response");
        assert!(error.to_string().contains(cause), "{error}");
    }
}
