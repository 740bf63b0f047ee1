//! Signs certificates for the HTTPS and gRPC ports of client agents that use `auto_encrypt`.
//!
//! This module validates the requested names. The HTTP API authorizes the request.

use weft_identity::ca::SpiffeId;
use weft_proto::v1;

use super::call::ca_not_ready;
use super::config::CaConfig;
use super::{CaError, CertificateAuthority, domain_of, invalid_request};

const NAMES_MAX: usize = 64;

impl CertificateAuthority {
    pub(super) async fn sign_agent(&self, sign: &v1::CaSignAgent) -> Result<v1::CaLeaf, CaError> {
        if !self.server.config.auto_encrypt {
            return Err(invalid_request(
                "ca.agent_certificate",
                "the leader's configuration lacks auto_encrypt { allow_tls = true }",
            ));
        }
        let mut names = ["localhost", "127.0.0.1", "::1"]
            .map(str::to_owned)
            .to_vec();
        names.extend(sign.names.iter().cloned());
        if let Some(name) = sign.names.iter().find(|name| is_reserved_server_name(name)) {
            return Err(invalid_request(
                "ca.agent_certificate",
                format!("auto_encrypt.dns_san {name:?} is reserved for servers"),
            ));
        }
        if names.len() > NAMES_MAX {
            return Err(invalid_request(
                "ca.agent_certificate",
                format!("a certificate has at most {NAMES_MAX} names"),
            ));
        }
        let config = CaConfig::from_stored(&self.row().ok_or_else(ca_not_ready)?.config_json);
        let _permit = self.signing_permit(&config)?;

        self.confirm_leadership().await?;
        let row = self.row().ok_or_else(ca_not_ready)?;
        let id = SpiffeId::agent(
            &domain_of(&row)?,
            &self.server.config.datacenter,
            &sign.node,
        );
        let id = id.map_err(|why| invalid_request(why.reason(), why.to_string()))?;
        let leaf = self.sign_port(&row, &id, &names, &sign.csr).await?;
        tracing::info!(ca.serial = %leaf.serial, ca.root = %leaf.root_id, node.name = %sign.node, "certificate of an agent's ports signed");
        Ok(leaf)
    }
}

/// Returns `true` if peers or agents could mistake the name for `server.<dc>.<domain>` or `server.<dc>.peering.<trust
/// domain>`.
fn is_reserved_server_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with("server.")
        || (name.starts_with("*.") && name.trim_end_matches('.').ends_with(".consul"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_reserved_for_servers_are_detected() {
        for (name, expected) in [
            ("Server.dc1.example", true),
            ("*.dc1.peering.a.consul", true),
            ("web-1.node.consul", false),
            ("*.example.org", false),
        ] {
            assert_eq!(super::is_reserved_server_name(name), expected, "{name}");
        }
    }
}
