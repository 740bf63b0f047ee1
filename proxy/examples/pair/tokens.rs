//! Benchmark intentions that require a JWT, and a valid token for them.

use std::path::Path;
use std::sync::Arc;

use serde_json::json;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::intention::DefaultPolicy;
use weft_catalog::intention::requests::RequestRules;
use weft_proto::clock::{Clock as _, SystemClock};
use weft_proxy::config::DestinationIntentions;
use weft_proxy::jwt::{JwtProviderPlan, ProviderKeysPlan, RequestTokenVerifier};

use super::read;

// Reuse the signing key from the unit tests.
#[path = "../../src/jwt/test_key.rs"]
mod test_key;

/// Writes the issuer's key set and a signed token for the caller to `dir`.
pub(super) fn write_token(dir: &Path) {
    let key = test_key::TestKey::new("1", "ES256");
    let claims = json!({
        "iss": "https://login.example.com", "aud": "shop", "sub": "4711",
        "email": "someone@example.com", "roles": ["buyer", "seller"]
    });
    std::fs::write(dir.join("token"), key.sign(&claims)).unwrap();
    std::fs::write(dir.join("keys.json"), test_key::key_set(&[&key])).unwrap();
}

/// Authorization rules and token verifier of a service.
pub(super) struct ServiceAccess {
    pub(super) intentions: DestinationIntentions,
    pub(super) rules: RequestRules,
    pub(super) verifier: RequestTokenVerifier,
}

/// Builds an authorization config that allows all benchmark requests.
///
/// `PAIR_TOKENS=0` authorizes requests with a path-based intention. `PAIR_TOKENS=1` additionally requires a token.
pub(super) fn access(dir: &Path) -> ServiceAccess {
    let intentions = DestinationIntentions {
        entries: [None, None, None],
        default: DefaultPolicy::Allow,
        index: Some(1),
        audits_all: false,
    };
    let Ok(setting) = std::env::var("PAIR_TOKENS") else {
        return ServiceAccess {
            intentions,
            rules: RequestRules::default(),
            verifier: RequestTokenVerifier::default(),
        };
    };
    let mut permission = json!({"Action": "allow", "HTTP": {"PathPrefix": "/v1/"}});
    if setting == "1" {
        permission["JWT"] = json!({"Providers": [{"Name": "login"}]});
    }
    let entry = ParsedConfigEntry::parse(&json!({
        "Kind": "service-intentions", "Name": "db",
        "Sources": [{"Name": "web", "Permissions": [permission]}]
    }));
    let entry = Arc::new(entry.unwrap());
    let provider = JwtProviderPlan {
        name: "login".to_owned(),
        issuer: "https://login.example.com".to_owned(),
        audiences: vec!["shop".to_owned()],
        locations: JwtProviderPlan::default_locations(),
        forwarding: None,
        clock_skew_seconds: 30,
        keys: ProviderKeysPlan {
            key_set: Some(read(dir, "keys.json").into()),
            as_of: SystemClock::new().wall(),
            ..ProviderKeysPlan::default()
        },
    };
    ServiceAccess {
        rules: RequestRules::new([Some(&entry), None, None]),
        intentions: DestinationIntentions {
            entries: [Some(entry), None, None],
            default: DefaultPolicy::Deny,
            ..intentions
        },
        verifier: RequestTokenVerifier::new(&[provider]),
    }
}
