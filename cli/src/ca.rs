//! `weft ca status|rotate|drill|cut-off|retire`, a weft extension, and Consul's `connect ca get-config|set-config`.

use bytes::Bytes;
use serde_json::Value;
use weft_api::mesh::ca::{
    CaChangeResponse, CaProviderResponse, IssuedLeafEntry, IssuedLeavesResponse, MeshRootEntry,
    MeshRootsResponse,
};

use super::catalog_names;
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::object_file;
use super::output::{self, OutputFormat, row};

/// Maximum number of leaf certificates in a table.
const LEAVES_SHOWN: usize = 20;

/// Manage the mesh's certificate authority
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft ca status\n  weft ca rotate")]
pub struct CaCommandArgs {
    #[command(subcommand)]
    what: CaSubcommand,
}

#[derive(clap::Subcommand)]
enum CaSubcommand {
    /// Show the mesh's root certificates, and the leaf certificates that expire first
    #[command(after_help = "Examples:\n  weft ca status\n  weft ca status -o json")]
    Status(CaPlainArgs),
    /// Replace the root certificate; the old root cross-signs the new root, so connections keep working
    #[command(after_help = "Examples:\n  weft ca rotate\n  weft ca rotate -force")]
    Rotate(RotateArgs),
    /// Simulate a root rotation without changing anything
    #[command(after_help = "Examples:\n  weft ca drill\n  weft ca drill -o json")]
    Drill(CaPlainArgs),
    /// Revoke all leaf certificates that have been issued for a service
    #[command(after_help = "Examples:\n  weft ca cut-off web\n  weft ca cut-off -o json web")]
    CutOff(CutOffArgs),
    /// Stop trusting an old root and all older roots, for example after a key has leaked
    #[command(
        after_help = "Examples:\n  weft ca retire 3d:91:5c\n  weft ca retire -o json 3d:91:5c"
    )]
    Retire(RetireArgs),
}

#[derive(clap::Args)]
struct CaPlainArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct RotateArgs {
    /// Do not cross-sign the new root; connections fail until every proxy has received the new root
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct CutOffArgs {
    /// Name of the service
    service: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct RetireArgs {
    /// ID of the root certificate, or a unique prefix
    root: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
pub struct ConnectCaArgs {
    #[command(subcommand)]
    what: ConnectCaSubcommand,
}

#[derive(clap::Subcommand)]
enum ConnectCaSubcommand {
    /// Show the CA's configuration
    #[command(
        after_help = "Examples:\n  weft connect ca get-config\n  weft connect ca get-config | grep LeafCertTTL"
    )]
    GetConfig(CaPlainArgs),
    /// Replace the CA's configuration with the contents of a file
    #[command(
        after_help = "Examples:\n  weft connect ca set-config -config-file=ca.json\n  weft connect ca set-config -config-file=ca.json -o json"
    )]
    SetConfig(CaSetConfigArgs),
}

#[derive(clap::Args)]
struct CaSetConfigArgs {
    /// JSON file in the format of get-config
    #[arg(long)]
    config_file: String,
    /// Do not cross-sign a new root; connections fail until every proxy has received the new root
    #[arg(long)]
    force_without_cross_signing: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: CaCommandArgs) -> CliResult {
    match args.what {
        CaSubcommand::Status(args) => super::with_client(&args.client, status),
        CaSubcommand::Rotate(args) => {
            let force = args.force;
            super::with_client(&args.client, move |client| {
                rotate(client, if force { "force" } else { "" })
            })
        }
        CaSubcommand::Drill(args) => {
            super::with_client(&args.client, |client| rotate(client, "drill"))
        }
        CaSubcommand::CutOff(args) => super::with_client(&args.client, |client| {
            revoke_leaf_certificates(client, &args.service)
        }),
        CaSubcommand::Retire(args) => {
            super::with_client(&args.client, |client| retire(client, &args.root))
        }
    }
}

pub fn run_connect(args: ConnectCaArgs) -> CliResult {
    match args.what {
        ConnectCaSubcommand::GetConfig(args) => super::with_client(&args.client, get_config),
        ConnectCaSubcommand::SetConfig(args) => {
            super::with_client(&args.client, |client| set_config(client, &args))
        }
    }
}

async fn status(client: AgentHttpClient) -> CliResult {
    let mut answer = client.get("/v1/connect/ca/roots", &[]).await?;
    // The roots are public, but listing leaf certificates requires operator permission, so ignore errors here.
    let leaves = client.get("/v1/operator/ca/leaves", &[]).await;
    let leaves = leaves.unwrap_or_default();
    let provider = client
        .get("/v1/operator/ca/provider", &[])
        .await
        .unwrap_or_default();
    if client.format() == OutputFormat::Json {
        answer["Leaves"] = leaves["Leaves"].clone();
        answer["Provider"] = provider;
        return output::json(&answer);
    }
    let roots: MeshRootsResponse = decode(&answer)?;
    output::line(format!("Trust domain: {}", roots.trust_domain))?;
    output::lines(provider_lines(&decode(&provider)?))?;
    output::table(&root_rows(&roots.roots, output::is_wide()))?;
    let IssuedLeavesResponse { leaves } = decode(&leaves)?;
    if leaves.is_empty() {
        return Ok(());
    }
    output::line("")?;
    output::table(&leaf_rows(&leaves, output::is_wide()))?;
    match leaves.len().saturating_sub(LEAVES_SHOWN) {
        0 => Ok(()),
        more => output::line(format!("and {more} that expire later: -o json shows them")),
    }
}

fn provider_lines(provider: &CaProviderResponse) -> Vec<String> {
    let mut lines = Vec::new();
    if provider.provider == "vault" {
        lines.push("Provider: vault".to_owned());
    }
    if !provider.reason.is_empty() {
        lines.push(format!(
            "Cannot sign: {} ({})",
            provider.problem, provider.reason
        ));
    }
    lines
}

fn root_rows(roots: &[MeshRootEntry], is_wide: bool) -> Vec<Vec<String>> {
    let mut header = row(["Root", "Active", "Valid until", "Rotated out"]);
    if is_wide {
        header.extend(row(["Valid from", "Key"]));
    }
    let mut rows = vec![header];
    for root in roots {
        let mut cells = row([
            &root.id,
            &root.active.to_string(),
            &root.not_after,
            &root.rotated_out_at,
        ]);
        if is_wide {
            let key = format!("{}-{}", root.private_key_type, root.private_key_bits);
            cells.extend([root.not_before.clone(), key]);
        }
        rows.push(cells);
    }
    rows
}

fn leaf_rows(leaves: &[IssuedLeafEntry], is_wide: bool) -> Vec<Vec<String>> {
    let mut header = row(["Node", "Service", "Leaf valid until"]);
    if is_wide {
        header.extend(row(["Serial number", "Root"]));
    }
    let mut rows = vec![header];
    for leaf in leaves.iter().take(LEAVES_SHOWN) {
        let mut cells = row([&leaf.node, &leaf.service, &leaf.valid_before]);
        if is_wide {
            cells.extend(row([&leaf.serial_number, &leaf.root_id]));
        }
        rows.push(cells);
    }
    rows
}

async fn retire(client: AgentHttpClient, root: &str) -> CliResult {
    let response: MeshRootsResponse = client.get_as("/v1/connect/ca/roots", &[]).await?;
    let ids = response.roots.iter().map(|entry| &entry.id);
    let mut found = ids.filter(|id| id.starts_with(root));
    let (Some(id), None) = (found.next(), found.next()) else {
        let text = format!("{root:?} matches no root id, or several: `weft ca status` lists them");
        return Err(CliFailure::new(CliExit::NotFound, text));
    };
    let path = format!(
        "/v1/operator/ca/retire/{}",
        super::require_path_segment(id)?
    );
    let answer = client.put(&path, &[], Bytes::new()).await?.json()?;
    print_ca_report(&client, &answer)
}

async fn rotate(client: AgentHttpClient, how: &'static str) -> CliResult {
    let query = [(how, "true")];
    let query = if how.is_empty() { &[][..] } else { &query[..] };
    let answer = client.put("/v1/operator/ca/rotate", query, Bytes::new());
    print_ca_report(&client, &answer.await?.json()?)
}

async fn revoke_leaf_certificates(client: AgentHttpClient, service: &str) -> CliResult {
    let key = client.key(super::require_path_segment(service)?);
    let client = client.without_namespace();
    let path = format!("/v1/operator/ca/cut-off/{key}");
    let answer = client.put(&path, &[], Bytes::new()).await?.json()?;
    print_ca_report(&client, &answer)?;
    catalog_names::warn_if_unknown(&client, &[&key]).await;
    Ok(())
}

fn print_ca_report(client: &AgentHttpClient, answer: &Value) -> CliResult {
    if client.format() == OutputFormat::Json {
        return output::json(answer);
    }
    let change: CaChangeResponse = decode(answer)?;
    output::text(change.report)?;
    output::line(format!("Active root: {}", change.active_root_id))
}

async fn get_config(client: AgentHttpClient) -> CliResult {
    let answer = client.get("/v1/connect/ca/configuration", &[]).await?;
    output::json(&answer)
}

async fn set_config(client: AgentHttpClient, args: &CaSetConfigArgs) -> CliResult {
    let mut body = object_file::read(&args.config_file, CliExit::Usage)?;
    if args.force_without_cross_signing {
        body["ForceWithoutCrossSigning"] = Value::Bool(true);
    }
    let body = Bytes::from(body.to_string());
    client
        .put("/v1/connect/ca/configuration", &[], body)
        .await?;
    output::print_result(
        client.format(),
        "Configuration updated!",
        serde_json::json!({"updated": true}),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roots_and_leaf_certificates_are_rendered_as_table_rows() {
        let roots = serde_json::json!({"Roots": [{"ID": "3d:91", "Active": false, "NotBefore": "T1", "NotAfter": "T3",
            "RotatedOutAt": "T2", "PrivateKeyType": "ec", "PrivateKeyBits": 256, "IntermediateCerts": null}]});
        let MeshRootsResponse { roots, .. } = decode(&roots).unwrap();
        assert_eq!(root_rows(&roots, false)[1], ["3d:91", "false", "T3", "T2"]);
        assert_eq!(root_rows(&roots, true)[1][4..], ["T1", "ec-256"]);
        let leaf = serde_json::json!({"Node": "n1", "Service": "web", "SerialNumber": "0a", "ValidBefore": "T4", "RootID": "3d:91"});
        let leaves = vec![decode(&leaf).unwrap(); LEAVES_SHOWN + 5];
        assert_eq!(
            leaf_rows(&leaves, true)[1],
            ["n1", "web", "T4", "0a", "3d:91"]
        );
        assert_eq!(leaf_rows(&leaves, false).len(), 1 + LEAVES_SHOWN);
    }

    #[test]
    fn provider_signing_failure_is_reported() {
        let provider = serde_json::json!({"Provider": "vault", "Reason": "vault.sealed", "Problem": "Vault is sealed"});
        let lines = provider_lines(&decode(&provider).unwrap());
        assert_eq!(
            lines,
            [
                "Provider: vault",
                "Cannot sign: Vault is sealed (vault.sealed)"
            ]
        );
        assert!(provider_lines(&decode(&Value::Null).unwrap()).is_empty());
    }
}
