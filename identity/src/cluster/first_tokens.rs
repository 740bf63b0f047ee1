//! The first ACL tokens of a cluster: one for its operator, and one for each server.
//!
//! Owns: their secrets, and the part of a server's configuration that contains them.
//! Never: writes the operator's secret to a file. The servers get its hash.

use std::fmt::Write as _;

use weft_base::hcl_string;
use weft_proto::ids::new_uuid;

use super::PlannedServer;
use crate::enrolment::secret_hash;
use crate::secret::Secret;

/// A new ACL token with its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenWithSecret {
    /// Names the token. It is no secret.
    pub accessor_id: String,
    /// Sent with requests. Show it once, to the token's owner.
    pub secret: Secret<String>,
}

impl TokenWithSecret {
    fn random() -> Self {
        Self {
            accessor_id: new_uuid(),
            secret: Secret::new(new_uuid()),
        }
    }

    /// The token as an entry of `acl.initial_tokens`. `grants`: further lines.
    fn entry(&self, description: &str, grants: &[&str]) -> String {
        let hash = hex::encode(secret_hash(self.secret.reveal().as_bytes()));
        let mut text = String::from("    {\n");
        let fields = [
            format!("accessor_id   = {}", hcl_string(&self.accessor_id)),
            format!("description   = {}", hcl_string(description)),
            format!("secret_sha256 = {}", hcl_string(&hash)),
        ];
        let fields = fields.iter().map(String::as_str);
        for line in fields.chain(grants.iter().copied()) {
            // Writing into a String cannot fail.
            let _ = writeln!(text, "      {line}");
        }
        text.push_str("    },\n");
        text
    }
}

/// All tokens that `weft init` creates.
pub(super) struct FirstTokens {
    pub(super) management: TokenWithSecret,
    /// With the names of the servers.
    servers: Vec<(String, TokenWithSecret)>,
}

impl FirstTokens {
    pub(super) fn create(servers: &[PlannedServer]) -> Self {
        let servers = servers.iter();
        Self {
            management: TokenWithSecret::random(),
            servers: servers
                .map(|server| (server.name.clone(), TokenWithSecret::random()))
                .collect(),
        }
    }

    /// The section `acl` of a server's configuration. The server's own token may write its node and read the catalog for
    /// DNS, like that of a machine that joins with a token.
    pub(super) fn configuration(&self, server: &str) -> String {
        let own = self.servers.iter().find(|(name, _)| name == server);
        let own = hcl_string(own.map_or("", |(_, token)| token.secret.reveal().as_str()));
        let mut text = format!(
            r#"
# Requests need a token. The first one was in the output of `weft init`: here is only its hash.
acl {{
  enabled                  = true
  default_policy           = "deny"
  enable_token_persistence = true
  readable_secrets         = false
  tokens {{
    agent = {own}
    dns   = {own}
  }}
  initial_tokens = [
"#
        );
        let grants = [r#"policies = ["global-management"]"#];
        text += &self.management.entry("Initial Management Token", &grants);
        for (name, token) in &self.servers {
            let node = format!("node_identities = [{{ node_name = {} }}]", hcl_string(name));
            let grants = [node.as_str(), r#"templated_policies = ["builtin/dns"]"#];
            text += &token.entry(&format!("Agent token of {name}"), &grants);
        }
        text.push_str("  ]\n}\n");
        text
    }
}
