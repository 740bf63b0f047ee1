//! Tests login through an OpenID provider, including key rotation and a provider outage.

use std::process::Output;

use serde_json::{Value, json};
use weft_harness::issuer::TokenIssuer;
use weft_harness::{World, acl, output_text};

/// Unix timestamp in the year 2126.
const IN_A_CENTURY: u64 = 4_922_899_200;
const REDIRECT: &str = "http://localhost:8550/oidc/callback";

/// Creates an auth method, and a binding rule that gives its users a token for their service.
fn allow_logins(w: &World, method: &Value) {
    let rule = json!({
        "AuthMethod": method["Name"], "BindType": "service", "BindName": "${value.service}",
    });
    for (path, body) in [("auth-method", method), ("binding-rule", &rule)] {
        let path = format!("/v1/acl/{path}");
        w.at(1).put(&path, body.to_string()).unwrap().ok();
    }
}

fn claims(audience: &str) -> Value {
    json!({
        "sub": "ci-7", "aud": audience, "svc": "web", "iat": 1_767_225_600, "exp": IN_A_CENTURY,
    })
}

/// Runs `weft login` with a bearer token issued by the provider. The new secret is written to the file `secret`.
fn login(w: &World, bearer: &str) -> Output {
    std::fs::write(w.path("bearer"), bearer).unwrap();
    let arguments = [
        "login",
        "-method=ci",
        "-bearer-token-file=bearer",
        "-token-sink-file=secret",
    ];
    w.cli_with(1, "", &arguments)
}

#[test]
fn login_survives_provider_key_rotation_and_outage() {
    let w = acl::denying(1).start();
    let provider = TokenIssuer::start();
    let config = json!({
        "OIDCDiscoveryURL": provider.url(), "BoundAudiences": ["weft"],
        "ClaimMappings": {"svc": "service"},
    });
    allow_logins(&w, &json!({"Name": "ci", "Type": "jwt", "Config": config}));
    let own_token = || {
        let secret = std::fs::read_to_string(w.path("secret")).unwrap();
        let api = w.at(1).with_token(secret.trim());
        api.get("/v1/acl/token/self").unwrap()
    };
    let succeeds = |bearer: &str| {
        let output = login(&w, bearer);
        assert!(output.status.success(), "{}", output_text(&output));
        let own = own_token().ok().json();
        assert_eq!(own["ServiceIdentities"][0]["ServiceName"], "web", "{own}");
    };
    succeeds(&provider.sign(&claims("weft")));
    succeeds(&provider.sign(&claims("weft")));
    assert_eq!(provider.key_requests(), 1, "the keys are cached");
    let of_another = login(&w, &provider.sign(&claims("another")));
    assert!(!of_another.status.success(), "it is for somebody else");

    provider.rotate();
    let second = provider.sign(&claims("weft"));
    succeeds(&second);
    assert_eq!(provider.key_requests(), 2);

    provider.stop();
    succeeds(&second);
    provider.rotate();
    let unknown = login(&w, &provider.sign(&claims("weft")));
    let text = output_text(&unknown);
    assert!(
        !unknown.status.success() && text.contains(&provider.url()),
        "{text}"
    );

    let logout = w.cli_with(1, "", &["logout", "-token-file=secret"]);
    assert!(logout.status.success(), "{}", output_text(&logout));
    assert_eq!(own_token().status, 403);
}

/// Returns the value of a URL query parameter. Does not percent-decode the value.
fn parameter(url: &str, name: &str) -> String {
    let mut pairs = url
        .split(['?', '&'])
        .filter_map(|pair| pair.split_once('='));
    let found = pairs.find(|(key, _)| *key == name);
    let (_, value) = found.unwrap_or_else(|| panic!("no {name} in {url}"));
    value.to_owned()
}

#[test]
fn oidc_browser_login_succeeds_with_authorization_code() {
    check_browser_login(Some("of the client"));
}

#[test]
fn oidc_public_client_logs_in_without_client_secret() {
    check_browser_login(None);
}

fn check_browser_login(client_secret: Option<&str>) {
    let w = acl::denying(1).start();
    let provider = TokenIssuer::start();
    let config = json!({
        "OIDCDiscoveryURL": provider.url(), "OIDCClientID": "weft", "OIDCClientSecret": client_secret,
        "AllowedRedirectURIs": [REDIRECT], "ClaimMappings": {"svc": "service"},
    });
    let method = json!({"Name": "people", "Type": "oidc", "MaxTokenTTL": "1h", "Config": config});
    allow_logins(&w, &method);
    let unused = w.at(1).with_token("");
    let post = |path: &str, body: Value| {
        let path = format!("/v1/acl/oidc/{path}");
        let reply = unused.request("POST", &path, body.to_string().as_bytes());
        reply.unwrap()
    };
    let nonce = "chosen-by-the-command-for-this-login";
    let begin = json!({"AuthMethod": "people", "RedirectURI": REDIRECT, "ClientNonce": nonce});
    let begun = post("auth-url", begin).ok().json();
    let url = begun["AuthURL"].as_str().unwrap();
    assert!(url.starts_with(&provider.url()), "{url}");

    // Simulate the browser returning from the provider's login page with the state and an authorization code.
    let callback = |state: &str| {
        let body = json!({
            "AuthMethod": "people", "State": state, "Code": "c0de", "ClientNonce": nonce,
        });
        post("callback", body)
    };
    let state = parameter(url, "state");
    let mut user = claims("weft");
    user["nonce"] = json!("of-another-login");
    provider.expect_code(&user);
    assert_eq!(callback(&state).status, 403);
    user["nonce"] = json!(parameter(url, "nonce"));
    provider.expect_code(&user);
    assert_eq!(callback("of.another").status, 403);
    let token = callback(&state).ok().json();
    let identity = &token["ServiceIdentities"][0];
    assert_eq!(identity["ServiceName"], "web", "{token}");
    assert!(token["ExpirationTime"].is_string(), "{token}");
}
