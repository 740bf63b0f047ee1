//! Tokens with given rules, and plain clusters on which a test turns ACLs on by itself.

use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::{Value, json};

use crate::{Api, World};

/// Secret of a token that may do everything, if the configuration is [`settings`].
pub const MANAGEMENT: &str = "5ec2e700-0000-4000-8000-000000000001";

/// A token, with the secret that is shown only once.
#[derive(Clone, Debug)]
pub struct Token {
    pub accessor: String,
    pub secret: String,
}

/// Argument that enables ACLs. The agents use the management token for themselves.
pub fn settings(default_policy: &str) -> String {
    format!(
        "-hcl=acl {{ enabled = true default_policy = \"{default_policy}\" \
         tokens {{ initial_management = \"{MANAGEMENT}\" agent = \"{MANAGEMENT}\" }} }}"
    )
}

/// Servers, not started yet, that deny what no rule allows. Requests have the management token.
pub fn denying(servers: usize) -> World {
    World::plain(servers)
        .with(settings("deny"))
        .with_token(MANAGEMENT)
}

/// Creates a policy with these rules, and a token with it. `api` has a management token.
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

/// Creates a token as described in Consul's JSON.
pub fn create(api: &Api, token: &Value) -> Token {
    let made = api.put("/v1/acl/token", token.to_string());
    Token::read(&made.unwrap().ok().json())
}

impl Token {
    /// Reads the response that created a token.
    pub fn read(made: &Value) -> Self {
        let text = |name: &str| made[name].as_str().unwrap().to_owned();
        Self {
            accessor: text("AccessorID"),
            secret: text("SecretID"),
        }
    }
}
