use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::json;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::intention::intentions;

use super::test_key::{TestKey, key_set};
use super::*;

/// Current time used by the tests, in Unix seconds.
const NOW: i64 = 1_800_000_000;

fn at(seconds: i64) -> UnixMillis {
    UnixMillis(seconds as u64 * 1_000)
}

/// Builds the provider `corp`, with keys that were fetched one minute ago.
fn corp(keys: &[&TestKey]) -> JwtProviderPlan {
    JwtProviderPlan {
        name: "corp".to_owned(),
        issuer: "https://id.corp.example".to_owned(),
        audiences: vec!["orders".to_owned(), "stock".to_owned()],
        locations: JwtProviderPlan::default_locations(),
        forwarding: None,
        clock_skew_seconds: 30,
        keys: ProviderKeysPlan {
            key_set: Some(key_set(keys).into()),
            as_of: at(NOW - 60),
            ..ProviderKeysPlan::default()
        },
    }
}

/// Returns claims that `corp` accepts, with `changes` applied. A `null` value removes a claim.
fn claims(changes: &Value) -> Value {
    let mut claims = json!({
        "iss": "https://id.corp.example", "aud": "orders", "iat": NOW - 300, "exp": NOW + 600, "role": "buyer",
    });
    for (name, value) in changes.as_object().unwrap() {
        claims[name] = value.clone();
    }
    claims
        .as_object_mut()
        .unwrap()
        .retain(|_, value| !value.is_null());
    claims
}

/// Builds a JWT requirement from the `Providers` field of an intention.
fn requirement(providers: Value) -> JwtRequirement {
    let entry =
        json!({"Kind": "service-intentions", "Name": "orders", "JWT": {"Providers": providers}});
    let entry = ParsedConfigEntry::parse(&entry).unwrap();
    intentions(&entry).unwrap().jwt.clone().unwrap()
}

/// Calls `then` with a test request. `lines` contains headers in the form `name: value`, separated by `|`.
fn with_request<T>(lines: &str, query: &str, then: impl FnOnce(&RequestAttributes<'_>) -> T) -> T {
    let fields: Vec<(&str, &str)> = lines
        .split('|')
        .filter_map(|line| line.split_once(": "))
        .collect();
    let field = |name: &str| {
        let same = fields
            .iter()
            .filter(|(other, _)| other.eq_ignore_ascii_case(name));
        same.map(|(_, value)| value.as_bytes()).collect()
    };
    then(&RequestAttributes {
        method: "GET",
        path: "/",
        query,
        field: &field,
    })
}

fn verify(
    verifier: &RequestTokenVerifier,
    providers: Value,
    cache: &mut VerifiedTokenCache,
    lines: &str,
    query: &str,
    now: i64,
) -> Result<VerifiedTokens, TokenRefusal> {
    let wanted = requirement(providers);
    with_request(lines, query, |request| {
        verifier.verify(request, &[&wanted], cache, at(now))
    })
}

fn reason(result: &Result<VerifiedTokens, TokenRefusal>) -> &'static str {
    result
        .as_ref()
        .map_or_else(|refusal| refusal.reason, |_| "")
}

#[test]
fn token_requires_valid_signature_and_standard_claims() {
    let key = TestKey::new("k1", "ES256");
    let other = TestKey::new("k1", "ES256");
    let unknown = TestKey::new("k2", "ES256");
    let verifier = RequestTokenVerifier::new(&[corp(&[&key])]);
    let sign = |changes: Value| key.sign(&claims(&changes));
    let with_header = |header: Value| key.sign_with_header(&header, &claims(&json!({})));
    let valid = sign(json!({}));
    let (head, signature) = valid.rsplit_once('.').unwrap();
    let richer = URL_SAFE_NO_PAD.encode(claims(&json!({"role": "admin"})).to_string());
    let changed = format!("{}.{richer}.{signature}", head.split_once('.').unwrap().0);
    for (what, token, expected) in [
        ("valid", valid.clone(), ""),
        ("without a key id", with_header(json!({"alg": "ES256"})), ""),
        (
            "signed with another key",
            other.sign(&claims(&json!({}))),
            "jwt.signature",
        ),
        (
            "old, with an unknown key",
            unknown.sign(&claims(&json!({}))),
            "jwt.signature",
        ),
        (
            "new, with an unknown key",
            unknown.sign(&claims(&json!({"iat": NOW}))),
            "jwt.keys_unavailable",
        ),
        ("with changed claims", changed, "jwt.signature"),
        ("without a signature", format!("{head}."), "jwt.signature"),
        (
            "of no algorithm",
            with_header(json!({"alg": "none", "kid": "k1"})),
            "jwt.algorithm",
        ),
        (
            "with the public key as a secret",
            with_header(json!({"alg": "HS256", "kid": "k1"})),
            "jwt.algorithm",
        ),
        (
            "of another algorithm",
            with_header(json!({"alg": "ES384", "kid": "k1"})),
            "jwt.signature",
        ),
        (
            "with unknown extensions",
            with_header(json!({"alg": "ES256", "crit": ["b64"]})),
            "jwt.malformed",
        ),
        ("encrypted", format!("{valid}.a.b"), "jwt.malformed"),
        ("nonsense", "nonsense".to_owned(), "jwt.malformed"),
        (
            "of another issuer",
            sign(json!({"iss": "https://id.other.example"})),
            "jwt.issuer",
        ),
        (
            "without an issuer",
            sign(json!({"iss": null})),
            "jwt.issuer",
        ),
        (
            "for another service",
            sign(json!({"aud": "billing"})),
            "jwt.audience",
        ),
        ("for nobody", sign(json!({"aud": null})), "jwt.audience"),
        (
            "for several services",
            sign(json!({"aud": ["billing", "stock"]})),
            "",
        ),
        (
            "expired within the skew",
            sign(json!({"exp": NOW - 29})),
            "",
        ),
        ("expired", sign(json!({"exp": NOW - 31})), "jwt.expired"),
        ("without an expiry", sign(json!({"exp": null})), ""),
        (
            "with an invalid expiry",
            sign(json!({"exp": "soon"})),
            "jwt.malformed",
        ),
        (
            "valid soon, within the skew",
            sign(json!({"nbf": NOW + 29})),
            "",
        ),
        (
            "valid soon",
            sign(json!({"nbf": NOW + 31})),
            "jwt.not_yet_valid",
        ),
        (
            "with a fraction of a second",
            sign(json!({"exp": NOW as f64 + 0.5})),
            "",
        ),
        (
            "with another role",
            sign(json!({"role": "seller"})),
            "jwt.claims",
        ),
    ] {
        assert_token(&verifier, what, &token, expected);
    }
}

#[test]
fn token_must_contain_claims_required_by_intention() {
    let key = TestKey::new("k1", "ES256");
    let verifier = RequestTokenVerifier::new(&[corp(&[&key])]);
    let sign = |changes: Value| key.sign(&claims(&changes));
    for (what, token, expected) in [
        ("without a role", sign(json!({"role": null})), "jwt.claims"),
        (
            "with several roles",
            sign(json!({"role": ["seller", "buyer"]})),
            "",
        ),
        (
            "with other roles",
            sign(json!({"role": ["seller", ["buyer"]]})),
            "jwt.claims",
        ),
        (
            "with a number for a role",
            sign(json!({"role": 7})),
            "jwt.claims",
        ),
    ] {
        assert_token(&verifier, what, &token, expected);
    }
}

/// Asserts that `token` is rejected with the reason `expected`, or accepted if `expected` is empty.
fn assert_token(verifier: &RequestTokenVerifier, what: &str, token: &str, expected: &str) {
    let providers =
        json!([{"Name": "corp", "VerifyClaims": [{"Path": ["role"], "Value": "buyer"}]}]);
    let lines = format!("authorization: Bearer {token}");
    let mut cache = VerifiedTokenCache::default();
    // Verify twice, so that the second iteration exercises the cache.
    for _ in 0..2 {
        let result = verify(verifier, providers.clone(), &mut cache, &lines, "", NOW);
        assert_eq!(reason(&result), expected, "{what}: {result:?}");
    }
}

#[test]
fn all_public_key_algorithms_are_supported() {
    for algorithm in [
        "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA",
    ] {
        let key = TestKey::new("k1", algorithm);
        let verifier = RequestTokenVerifier::new(&[corp(&[&TestKey::new("k0", "ES256"), &key])]);
        let lines = format!("authorization: bearer {}", key.sign(&claims(&json!({}))));
        let cache = &mut VerifiedTokenCache::default();
        let result = verify(&verifier, json!([{"Name": "Corp"}]), cache, &lines, "", NOW);
        assert_eq!(reason(&result), "", "{algorithm}: {result:?}");
    }
}

#[test]
fn cached_token_is_rejected_after_expiry_or_key_change() {
    let old = TestKey::new("k1", "EdDSA");
    let new = TestKey::new("k1", "EdDSA");
    let lines = format!("authorization: Bearer {}", old.sign(&claims(&json!({}))));
    let cache = &mut VerifiedTokenCache::default();
    let mut verify_with = |keys: &TestKey, now| {
        let verifier = RequestTokenVerifier::new(&[corp(&[keys])]);
        reason(&verify(
            &verifier,
            json!([{"Name": "corp"}]),
            cache,
            &lines,
            "",
            now,
        ))
    };
    assert_eq!(verify_with(&old, NOW), "");
    assert_eq!(verify_with(&old, NOW + 630), "");
    assert_eq!(verify_with(&old, NOW + 631), "jwt.expired");
    assert_eq!(verify_with(&new, NOW), "jwt.signature");
    assert_eq!(verify_with(&old, NOW), "");
}

#[test]
fn tokens_are_extracted_from_configured_locations() {
    let key = TestKey::new("k1", "EdDSA");
    let token = key.sign(&claims(&json!({})));
    let payload = token.split('.').nth(1).unwrap().to_owned();
    let padded = format!("{payload}{}", "=".repeat((4 - payload.len() % 4) % 4));
    let header = |name: &str, prefix: &str, forwards| TokenLocation::Header {
        name: name.to_owned(),
        prefix: prefix.to_owned(),
        forwards,
    };
    let own = vec![
        header("X-Token", "", true),
        header("X-Key", "Key", false),
        TokenLocation::Cookie("session".to_owned()),
        TokenLocation::Query("jwt".to_owned()),
    ];
    let default = JwtProviderPlan::default_locations();
    for (locations, lines, query, expected, removed) in [
        (
            &default,
            "authorization: Bearer {t}",
            "",
            "",
            vec!["Authorization"],
        ),
        (
            &default,
            "authorization: Basic dTpw",
            "",
            "jwt.missing",
            vec![],
        ),
        (&default, "x-token: {t}", "", "jwt.missing", vec![]),
        (&default, "", "a=1&access_token={t}", "", vec![]),
        // Multiple tokens are rejected, because the application might not use the first token.
        (
            &default,
            "authorization: Bearer {t}|authorization: Bearer x",
            "",
            "jwt.malformed",
            vec![],
        ),
        (
            &default,
            "",
            "access%5Ftoken=x&access_token={t}",
            "jwt.malformed",
            vec![],
        ),
        (
            &default,
            "authorization: Bearer {t}",
            "access_token=x",
            "jwt.malformed",
            vec![],
        ),
        (&own, "x-token: {t}", "", "", vec![]),
        (&own, "x-key: Key {t}", "", "", vec!["X-Key"]),
        (&own, "cookie: a=b; session={t}; c=d", "", "", vec![]),
        (&own, "cookie: a=b|cookie: session=\"{t}\"", "", "", vec![]),
        (&own, "cookie: mysession={t}", "", "jwt.missing", vec![]),
        (&own, "", "jwt={t}", "", vec![]),
        (&own, "authorization: Bearer {t}", "", "jwt.missing", vec![]),
    ] {
        let provider = JwtProviderPlan {
            locations: locations.clone(),
            forwarding: Some(PayloadForwarding {
                header: "x-claims".to_owned(),
                is_padded: true,
            }),
            ..corp(&[&key])
        };
        let verifier = RequestTokenVerifier::new(&[provider]);
        assert_eq!(verifier.payload_headers().collect::<Vec<_>>(), ["x-claims"]);
        let [lines, query] = [lines, query].map(|text| text.replace("{t}", &token));
        let cache = &mut VerifiedTokenCache::default();
        let result = verify(
            &verifier,
            json!([{"Name": "corp"}]),
            cache,
            &lines,
            &query,
            NOW,
        );
        assert_eq!(reason(&result), expected, "{lines} {query}");
        if let Ok(verified) = result {
            assert_eq!(verified.removed, removed, "{lines} {query}");
            assert_eq!(verified.set, [("x-claims".to_owned(), padded.clone())]);
        }
    }
}

#[test]
fn every_requirement_must_be_satisfied_by_at_least_one_provider() {
    let corp_key = TestKey::new("k1", "EdDSA");
    let bank_key = TestKey::new("k1", "EdDSA");
    let bank = JwtProviderPlan {
        name: "bank".to_owned(),
        issuer: "https://bank.example".to_owned(),
        locations: vec![TokenLocation::Query("bank".to_owned())],
        ..corp(&[&bank_key])
    };
    let verifier = RequestTokenVerifier::new(&[corp(&[&corp_key]), bank]);
    let lines = format!(
        "authorization: Bearer {}",
        corp_key.sign(&claims(&json!({})))
    );
    let of_bank = bank_key.sign(&claims(&json!({"iss": "https://bank.example"})));
    let of_bank = format!("bank={of_bank}");
    let either = requirement(json!([{"Name": "bank"}, {"Name": "corp"}]));
    let [corp, bank] = ["corp", "bank"].map(|name| requirement(json!([{ "Name": name }])));
    for (lines, query, requirements, expected) in [
        (&*lines, "", vec![&either], ""),
        ("", &*of_bank, vec![&either], ""),
        ("", "", vec![&either], "jwt.missing"),
        (&*lines, "", vec![&corp, &bank], "jwt.missing"),
        (&*lines, &*of_bank, vec![&corp, &bank], ""),
        ("", "", vec![], ""),
    ] {
        let result = with_request(lines, query, |request| {
            let cache = &mut VerifiedTokenCache::default();
            verifier.verify(request, &requirements, cache, at(NOW))
        });
        assert_eq!(reason(&result), expected, "{lines} {query}");
    }
}

#[test]
fn token_with_unknown_key_waits_for_key_refresh_only_once() {
    let known = TestKey::new("k1", "EdDSA");
    let new = TestKey::new("k2", "EdDSA");
    let lines = format!(
        "authorization: Bearer {}",
        new.sign(&claims(&json!({"iat": NOW})))
    );
    let cache = &mut VerifiedTokenCache::default();
    let mut verify_with = |keys: ProviderKeysPlan, now| {
        let provider = JwtProviderPlan {
            keys,
            ..corp(&[&known])
        };
        let verifier = RequestTokenVerifier::new(&[provider]);
        let result = verify(&verifier, json!([{"Name": "corp"}]), cache, &lines, "", now);
        let waits = result
            .as_ref()
            .err()
            .and_then(|refusal| refusal.waits_for.clone());
        (reason(&result), waits.is_some())
    };
    let keys = |keys: &[&TestKey], as_of| ProviderKeysPlan {
        key_set: Some(key_set(keys).into()),
        as_of: at(as_of),
        ..ProviderKeysPlan::default()
    };
    let unavailable = "jwt.keys_unavailable";
    assert_eq!(
        verify_with(keys(&[&known], NOW - 60), NOW),
        (unavailable, true)
    );
    assert_eq!(verify_with(keys(&[&known, &new], NOW), NOW), ("", false));
    // The keys were refreshed after the token was first seen and still lack its key, so the token is rejected without
    // waiting again.
    assert_eq!(
        verify_with(keys(&[&known], NOW + 1), NOW),
        ("jwt.signature", false)
    );
    assert_eq!(
        verify_with(keys(&[&known], NOW + 1), NOW + 9),
        ("jwt.signature", false)
    );
    let pending = ProviderKeysPlan::default();
    let failed = ProviderKeysPlan {
        has_failed: true,
        ..ProviderKeysPlan::default()
    };
    assert_eq!(verify_with(pending, NOW), (unavailable, true));
    assert_eq!(verify_with(failed, NOW), (unavailable, false));
}
