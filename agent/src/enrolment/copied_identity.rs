//! Detects a data directory that contains another node's identity, for example on a machine cloned from an image.
//!
//! Such an agent could not renew its certificate and could not be revoked under its own name, so it must enrol again or
//! fail to start.

use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::Context as _;
use weft_base::ShellCommand;
use weft_config::{ConfigSources, MachineFacts, RuntimeConfig};

use super::IdentityFiles;
use super::first_certificate::read_certificate_facts;

/// The identity of another node in this agent's data directory.
pub(super) struct CopiedIdentity {
    /// Node name in the certificate.
    pub(super) node: String,
    pub(super) key_hash: Vec<u8>,
    configured_node: String,
    data_dir: PathBuf,
}

impl CopiedIdentity {
    /// Returns the identity in the data directory if it belongs to another node. `config` must contain only the
    /// operator's settings, without the settings received during enrolment.
    pub(super) fn find(
        files: &IdentityFiles,
        request: &ConfigSources,
        machine: &MachineFacts,
        config: &RuntimeConfig,
    ) -> anyhow::Result<Option<Self>> {
        let own_certificate = config.tls.internal_rpc.cert_file.as_ref();
        let is_in_use = own_certificate.is_none_or(|file| *file == files.certificate);
        let certificate = read_certificate_facts(&files.certificate).filter(|_| is_in_use);
        let (Some(certificate), Some(data_dir)) = (certificate, &config.data_dir) else {
            return Ok(None);
        };
        // Ignore the domain part of the name, because the domain is an enrolment setting that `config` does not
        // include.
        let mut names = certificate.dns_names.iter();
        let Some((node, _)) = names.find_map(|name| name.rsplit_once(".client.")) else {
            return Ok(None);
        };
        let configured = other_configured_name(request, machine, node)?;
        Ok(configured.map(|configured_node| Self {
            node: node.to_owned(),
            key_hash: certificate.key_hash.clone(),
            configured_node,
            data_dir: data_dir.clone(),
        }))
    }

    /// Returns the error message shown when the agent cannot start because it has no usable join token.
    pub(super) fn refusal(&self) -> String {
        format!(
            "{} has the identity of the node {:?}, but node_name is {:?}. Start the agent with a join token of its own (`{}`), or restore the earlier node_name (join.copied_identity)",
            self.data_dir.display(),
            self.node,
            self.configured_node,
            ShellCommand::new("weft join-token create").flag("node", &self.configured_node)
        )
    }

    /// Removes the other node's ID and leaf certificates. The ID would cause a conflict in gossip, and revoking this
    /// node would not revoke those certificates.
    pub(super) fn remove_credentials(&self) -> anyhow::Result<()> {
        let leaves = self.data_dir.join("leaves");
        let node_id = self.data_dir.join("node-id");
        let results = [
            (std::fs::remove_dir_all(&leaves), leaves),
            (std::fs::remove_file(&node_id), node_id),
        ];
        for (result, path) in results {
            if let Err(cause) = result
                && cause.kind() != ErrorKind::NotFound
            {
                return Err(cause).with_context(|| format!("cannot remove {}", path.display()));
            }
        }
        Ok(())
    }
}

/// Returns the configured `node_name` if it differs from `node`.
pub(super) fn other_configured_name(
    request: &ConfigSources,
    machine: &MachineFacts,
    node: &str,
) -> anyhow::Result<Option<String>> {
    // `node_name` defaults to the host name. Override the host name so that only an explicit setting can differ from
    // `node`.
    let machine = MachineFacts {
        host_name: node.to_owned(),
        ..machine.clone()
    };
    let config =
        weft_config::load(request, &machine).map_err(|problems| anyhow::anyhow!("{problems}"))?;
    Ok(Some(config.node.name).filter(|name| !name.eq_ignore_ascii_case(node)))
}
