//! Creates ACL policies and tokens through the HTTP API.

use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::{Value, json};

use super::Api;

/// An ACL token's accessor ID and secret.
#[derive(Clone, Debug)]
pub struct Token {
    pub accessor: String,
    pub secret: String,
}

/// Creates a policy with the given rules and a token linked to that policy. `api` must use a management token.
pub fn token(api: &Api, rules: &str) -> Token {
    let name = policy(api, rules);
    let token = json!({"Description": name, "Policies": [{"Name": name}]});
    create(api, &token)
}

/// Creates a policy, and returns its name.
pub fn policy(api: &Api, rules: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let name = format!("test-{}", NEXT.fetch_add(1, Ordering::Relaxed));
    let policy = json!({"Name": name, "Rules": rules}).to_string();
    api.put("/v1/acl/policy", policy).unwrap().ok();
    name
}

/// Creates a token from a JSON body in Consul's format.
pub fn create(api: &Api, token: &Value) -> Token {
    let made = api.put("/v1/acl/token", token.to_string());
    Token::read(&made.unwrap().ok().json())
}

impl Token {
    /// Parses the response to a token creation request.
    pub fn read(made: &Value) -> Self {
        let text = |name: &str| made[name].as_str().unwrap().to_owned();
        Self {
            accessor: text("AccessorID"),
            secret: text("SecretID"),
        }
    }
}
