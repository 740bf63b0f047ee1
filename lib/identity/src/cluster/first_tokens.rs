//! A cluster's initial ACL tokens: a management token for the operator and an agent token for each server.
//!
//! Generates the tokens and the `acl` section of each server's configuration. The management token's secret is never
//! written to a file, and servers receive only its hash.

use std::fmt::Write as _;

use weft_base::hcl_string;
use weft_proto::ids::new_uuid;

use super::PlannedServer;
use crate::enrolment::secret_hash;
use crate::secret::Secret;

/// A new ACL token with its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenWithSecret {
    /// Public identifier of the token.
    pub accessor_id: String,
    /// Secret that authenticates requests. It should be shown only once, to the token's owner.
    pub secret: Secret<String>,
}

impl TokenWithSecret {
    fn random() -> Self {
        Self {
            accessor_id: new_uuid(),
            secret: Secret::new(new_uuid()),
        }
    }

    /// Formats the token as an `acl.initial_tokens` entry. `grants` contains additional HCL lines that assign its
    /// permissions.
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
    /// Each server's name and agent token.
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

    /// Returns the `acl` section of a server's configuration.
    ///
    /// The server's agent token can write its own node and read the catalog for DNS. These are the same permissions
    /// that a machine receives when it joins with a join token.
    pub(super) fn configuration(&self, server: &str, is_docker_host: bool) -> String {
        let own = self.servers.iter().find(|(name, _)| name == server);
        let own = hcl_string(own.map_or("", |(_, token)| token.secret.reveal().as_str()));
        let (registration, templates) = if is_docker_host {
            (
                format!("\n    config_file_service_registration = {own}"),
                r#"templated_policies = ["builtin/dns", "builtin/docker-host", "builtin/api-gateway:weft-edge"]"#,
            )
        } else {
            (String::new(), r#"templated_policies = ["builtin/dns"]"#)
        };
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
    dns   = {own}{registration}
  }}
  initial_tokens = [
"#
        );
        let grants = [r#"policies = ["global-management"]"#];
        text += &self.management.entry("Initial Management Token", &grants);
        for (name, token) in &self.servers {
            let node = format!("node_identities = [{{ node_name = {} }}]", hcl_string(name));
            let grants = [node.as_str(), templates];
            text += &token.entry(&format!("Agent token of {name}"), &grants);
        }
        text.push_str("  ]\n}\n");
        text
    }
}
