//! Measures the cluster that users run: mutual TLS, encrypted gossip, ACLs that deny, and a client agent in between.
//!
//! Owns: its certificates, settings and tokens. Never: has load of its own: the rows of a client agent run again.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;
use weft_harness::process::output_of;

use crate::acl::{self, MANAGEMENT, MEASURED};
use crate::agents;
use crate::cluster::BenchCluster;
use crate::rows::{self, RowSink};

const GOSSIP_KEY: &str = "YmVuY2htYXJrcy1vbi1sb29wYmFjay1vbmx5LTAwMDA=";
const RULES: &str = r#"key_prefix "bench/" { policy = "write" } node_prefix "" { policy = "read" }
    service_prefix "svc" { policy = "read" } service_prefix "ag-" { policy = "write" }"#;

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
    let (role, token) = match is_server {
        true => ("server", MANAGEMENT),
        false => ("client", MEASURED),
    };
    let dir = dir.display();
    format!(
        r#"-hcl=encrypt = "{GOSSIP_KEY}" verify_incoming = true verify_outgoing = true verify_server_hostname = true
        ca_file = "{dir}/consul-agent-ca.pem" cert_file = "{dir}/dc1-{role}-consul-0.pem" key_file = "{dir}/dc1-{role}-consul-0-key.pem"
        acl {{ enabled = true default_policy = "deny" tokens {{ master = "{MANAGEMENT}" agent = "{MANAGEMENT}" default = "{token}" }} }}"#
    )
}

/// The rows of [`agents::one`].
pub(crate) async fn rows(
    cluster: &BenchCluster,
    time: Duration,
    data: &Path,
    wanted: &[String],
    found: RowSink<'_>,
) -> Result<()> {
    let leader = cluster.client(rows::leader(cluster).await?);
    let policy = json!({"Name": "bench", "Rules": RULES});
    acl::put(leader, "/v1/acl/policy", &policy).await?;
    let token = json!({"SecretID": MEASURED, "Policies": [{"Name": "bench"}]});
    acl::put(leader, "/v1/acl/token", &token).await?;
    let mut found = |row: String, figures| found(format!("{row}.production"), figures);
    agents::one(cluster, time, data, wanted, &mut found).await
}
