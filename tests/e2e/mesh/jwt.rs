//! Tests intentions that require JSON Web Tokens, including issuer key rotation and an issuer outage.

use serde_json::{Value, json};
use weft_harness::World;
use weft_harness::issuer::TokenIssuer;
use weft_harness::mesh::{problems, web_calls_keys};

/// Unix timestamp in the year 2126.
const IN_A_CENTURY: u64 = 4_922_899_200;

fn claims(changes: &Value) -> Value {
    let mut claims = json!({"sub": "eve", "aud": "keys", "role": "reader", "exp": IN_A_CENTURY});
    for (name, value) in changes.as_object().unwrap() {
        claims[name] = value.clone();
    }
    claims
}

#[test]
fn jwt_is_enforced_through_issuer_key_rotation_and_outage() {
    let w = World::servers(1).clients(1).start();
    let issuer = TokenIssuer::start();
    let there = w.at(1);
    let provider = json!({
        "Kind": "jwt-provider", "Name": "corp", "Issuer": issuer.url(), "Audiences": ["keys"],
        "JSONWebKeySet": {"Remote": {"URI": format!("{}/keys", issuer.url()), "CacheDuration": "1h"}},
    });
    let readers =
        json!([{"Name": "corp", "VerifyClaims": [{"Path": ["role"], "Value": "reader"}]}]);
    let permissions = json!([
        {"Action": "allow", "HTTP": {"PathPrefix": "/v1/status/"}},
        {"Action": "allow", "HTTP": {"PathPrefix": "/v1/kv/"}, "JWT": {"Providers": readers}},
    ]);
    for entry in [
        json!({"Kind": "service-defaults", "Name": "keys", "Protocol": "http"}),
        provider,
        json!({"Kind": "service-intentions", "Name": "keys",
            "Sources": [{"Name": "web", "Permissions": permissions}]}),
    ] {
        there.put("/v1/config", entry.to_string()).unwrap().ok();
    }
    there.kv_put("color", "red");

    let keys = web_calls_keys(&w);
    w.until("keys to answer web", || {
        let answer = keys.get("/v1/status/leader").ok()?;
        (answer.status == 200).then_some(())
    });
    let ask = |token: &str| {
        let header = format!("Authorization: Bearer {token}");
        let answer = keys.get_with("/v1/kv/color?raw", &header).unwrap();
        let reason = answer.header("x-weft-reason").unwrap_or_default();
        (answer.status, reason.to_owned())
    };
    let accepted = (200, String::new());
    let refused = |status: u16, reason: &str| (status, reason.to_owned());

    let answer = keys.get("/v1/kv/color?raw").unwrap();
    assert_eq!(
        (answer.status, answer.header("x-weft-reason")),
        (401, Some("jwt.missing"))
    );
    assert_eq!(
        answer.header("www-authenticate"),
        Some("Bearer realm=\"weft\"")
    );
    let token = issuer.sign(&claims(&json!({})));
    w.until("the keys to be fetched", || {
        (ask(&token).0 == 200).then_some(())
    });
    for (changes, expected) in [
        (json!({"aud": "billing"}), refused(401, "jwt.audience")),
        (json!({"exp": 1}), refused(401, "jwt.expired")),
        (json!({"role": "guest"}), refused(403, "jwt.claims")),
    ] {
        assert_eq!(ask(&issuer.sign(&claims(&changes))), expected, "{changes}");
    }
    let stranger = TokenIssuer::start().sign(&claims(&json!({})));
    assert_eq!(ask(&stranger), refused(401, "jwt.issuer"));

    // The proxy must fetch a new key even though its key cache is valid for an hour. Until then, it must return 503
    // rather than 401.
    issuer.rotate();
    let token = issuer.sign(&claims(&json!({})));
    w.until("the new key to be found", || match ask(&token) {
        (200, _) => Some(()),
        other => {
            assert_eq!(other, refused(503, "jwt.keys_unavailable"));
            None
        }
    });
    issuer.stop();
    for _ in 0..20 {
        assert_eq!(ask(&token), accepted);
    }
    assert_eq!(problems(&there), Vec::<String>::new());
}
