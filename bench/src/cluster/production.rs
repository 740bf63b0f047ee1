//! Certificates and settings for a cluster with mutual TLS, encrypted gossip and default-deny ACLs.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use weft_harness::process::output_of;

use crate::acl_settings::{MANAGEMENT, MEASURED};

const GOSSIP_KEY: &str = "YmVuY2htYXJrcy1vbi1sb29wYmFjay1vbmx5LTAwMDA=";

/// Runs the `tls` subcommands of `program` to create a CA and certificates in `dir`.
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

/// Returns the `-hcl` flag with an agent's settings. Only client agents get the least-privilege token, because the
/// benchmarks fill the catalog through the servers.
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

/// Returns the `-hcl` flag for a cluster in which the servers issue the client agents' certificates. Client agents get
/// only the least-privilege token.
pub(crate) fn auto_encrypt_settings(dir: &Path, is_server: bool) -> String {
    let own = if is_server {
        // Raise the per-client connection limit, because on loopback all agents may connect from one address.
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
