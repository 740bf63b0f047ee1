use weft_identity::pki::{CaRequest, create_ca};

use super::*;

fn check(method_type: &str, config: &Value) -> Result<String, String> {
    let verifier = TestLogin::new().verifier;
    let checked = verifier.check_method(&method(method_type, config));
    checked.map_err(|error| {
        assert_eq!(error.reason(), "login.method");
        error.to_string()
    })
}

#[test]
fn canonical_config_normalizes_names_and_preserves_values() {
    let config = json!({
        "jwksurl": KEYS_URL, "BoundAudiences": "weft", "ExpirationLeeway": 1_000_000_000, "JWKSCACert": null,
        "OIDCClientID": "",
    });
    let expected =
        json!({"BoundAudiences": "weft", "ExpirationLeeway": 1_000_000_000, "JWKSURL": KEYS_URL});
    let canonical = check("jwt", &config).unwrap();
    assert_eq!(canonical, expected.to_string());
    assert_eq!(
        check("jwt", &serde_json::from_str(&canonical).unwrap()),
        Ok(canonical)
    );
}

#[test]
fn token_name_format_rejects_unknown_variables() {
    let check = |format: &str| {
        let config = json!({"JWKSURL": KEYS_URL, "ClaimMappings": {"team": "team"}});
        let mut method = method("jwt", &config);
        method.token_name_format = format.into();
        let checked = TestLogin::new().verifier.check_method(&method);
        checked.map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(check("${auth_method_name}: ${value.team}"), Ok(()));
    let text =
        "Invalid Auth Method: invalid TokenNameFormat: unknown variable accessed: value.role";
    assert_eq!(check("${value.role}"), Err(text.to_owned()));
}

#[test]
fn error_identifies_invalid_setting() {
    let key = SigningKey::new("k").pem();
    let oidc = json!({
        "OIDCDiscoveryURL": "https://login.example", "OIDCClientID": "weft", "OIDCClientSecret": "s",
        "AllowedRedirectURIs": ["http://localhost:8550/oidc/callback"],
    });
    assert!(check("oidc", &oidc).is_ok());
    let without = |name: &str| {
        let mut config = oidc.clone();
        config[name] = Value::Null;
        config
    };
    for (method_type, config, expected) in [
        (
            "",
            json!({}),
            "Type should be one of: [aws-iam jwt kubernetes oidc]",
        ),
        ("aws-iam", json!({}), "BoundIAMPrincipalARNs is required"),
        ("jwt", json!([]), "error decoding config"),
        ("jwt", json!({}), "exactly one of"),
        (
            "jwt",
            json!({"JWKSURL": KEYS_URL, "JWTValidationPubKeys": [key]}),
            "exactly one of",
        ),
        (
            "jwt",
            json!({"JWKSURL": KEYS_URL, "JWKSUrls": 1}),
            "invalid keys: JWKSUrls (did you mean JWKSURL?)",
        ),
        (
            "jwt",
            json!({"JWKSURL": KEYS_URL, "OIDCClientID": "x"}),
            "'OIDCClientID' must not be set",
        ),
        (
            "jwt",
            json!({"JWKSURL": "http://login.example/keys"}),
            "must begin with https://",
        ),
        (
            "jwt",
            json!({"JWKSURL": "https://user:password@login.example/"}),
            "user name or password",
        ),
        (
            "jwt",
            json!({"JWKSURL": KEYS_URL, "JWKSCACert": "x"}),
            "no CA certificate",
        ),
        (
            "jwt",
            json!({"JWTValidationPubKeys": ["x"]}),
            "JWTValidationPubKeys[0]",
        ),
        (
            "jwt",
            json!({"JWKSURL": KEYS_URL, "JWTSupportedAlgs": ["HS256"]}),
            "algorithm: HS256",
        ),
        (
            "jwt",
            json!({"JWKSURL": KEYS_URL, "JWTSupportedAlgs": ["none"]}),
            "algorithm: none",
        ),
        (
            "jwt",
            json!({"JWKSURL": KEYS_URL, "ClockSkewLeeway": "soon"}),
            "'ClockSkewLeeway' must be",
        ),
        (
            "jwt",
            json!({"JWKSURL": KEYS_URL, "ClaimMappings": {"a": "x", "b": "x"}}),
            "multiple mappings",
        ),
        (
            "oidc",
            without("OIDCClientID"),
            "'OIDCClientID' must be set",
        ),
        (
            "oidc",
            without("AllowedRedirectURIs"),
            "'AllowedRedirectURIs' must be set",
        ),
        (
            "oidc",
            without("OIDCDiscoveryURL"),
            "'OIDCDiscoveryURL' must be set",
        ),
        ("kubernetes", json!({}), "Config.Host is required"),
        (
            "kubernetes",
            json!({"Host": "10.0.0.1"}),
            "Config.CACert is required",
        ),
    ] {
        let error = check(method_type, &config).unwrap_err();
        assert!(error.starts_with("Invalid Auth Method: "), "{error}");
        assert!(error.contains(expected), "{error}");
        assert!(!error.contains("password@"), "{error}");
    }
}

#[test]
fn http_jwks_url_is_allowed_for_loopback_addresses() {
    for host in ["localhost", "127.0.0.1:8080", "[::1]:8080"] {
        let config = json!({"JWKSURL": format!("http://{host}/keys")});
        assert!(check("jwt", &config).is_ok(), "{host}");
    }
}

#[test]
fn certificate_is_accepted_in_place_of_public_key() {
    let now = TestClock::default().wall();
    let ca = create_ca(&CaRequest::new("consul"), now).unwrap();
    let config = json!({"JWTValidationPubKeys": [ca.certificate]});
    assert!(check("jwt", &config).is_ok());
}
