//! The certificates and settings of a cluster with mutual TLS, encrypted gossip, and ACLs that deny.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use weft_harness::process::output_of;

use crate::acl::{MANAGEMENT, MEASURED};

const GOSSIP_KEY: &str = "YmVuY2htYXJrcy1vbi1sb29wYmFjay1vbmx5LTAwMDA=";

/// Lets a system make its own CA and certificates in `dir`.
pub(crate) fn make_certificates(program: &Path, dir: &Path) -> Result<()> {
    for arguments in ["ca create", "cert create -server", "cert create -client"] {
        let mut command = Command::new(program);
        output_of(
            command
                .current_dir(dir)
                .arg("tls")
                .args(arguments.split(' ')),
        )?;
    }
    Ok(())
}

/// The flag with an agent's settings. The rows fill the catalog through servers, so only client agents have a narrow token.
pub(crate) fn settings(dir: &Path, is_server: bool) -> String {
    let (role, token) = if is_server {
        ("server", MANAGEMENT)
    } else {
        ("client", MEASURED)
    };
    let dir = dir.display();
    format!(
        r#"-hcl=encrypt = "{GOSSIP_KEY}" verify_incoming = true verify_outgoing = true verify_server_hostname = true
        ca_file = "{dir}/consul-agent-ca.pem" cert_file = "{dir}/dc1-{role}-consul-0.pem" key_file = "{dir}/dc1-{role}-consul-0-key.pem"
        acl {{ enabled = true default_policy = "deny" tokens {{ master = "{MANAGEMENT}" agent = "{MANAGEMENT}" default = "{token}" }} }}"#
    )
}

/// The flag with an agent's settings if servers issue the certificates of client agents, which have only the narrow token.
pub(crate) fn auto_encrypt_settings(dir: &Path, is_server: bool) -> String {
    let own = if is_server {
        // On loopback, the connections of all agents may come from one address.
        settings(dir, true)
            + " auto_encrypt { allow_tls = true } limits { rpc_max_conns_per_client = 10000 }"
    } else {
        format!(
            r#"-hcl=encrypt = "{GOSSIP_KEY}" verify_outgoing = true verify_server_hostname = true
            ca_file = "{}/consul-agent-ca.pem" auto_encrypt {{ tls = true }}
            acl {{ enabled = true default_policy = "deny" tokens {{ agent = "{MEASURED}" default = "{MEASURED}" }} }}"#,
            dir.display()
        )
    };
    own + r#" connect { enabled = true } primary_datacenter = "dc1""#
}
