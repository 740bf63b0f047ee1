//! `weft ca status|rotate|drill|cut-off|retire`, a weft extension, and Consul's `connect ca get-config|set-config`.

use bytes::Bytes;
use serde_json::Value;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::object_file;
use super::output::{self, OutputFormat, field_text, row};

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
    /// Replace the root certificate; the old root signs the new one, so connections keep working
    #[command(after_help = "Examples:\n  weft ca rotate\n  weft ca rotate -force")]
    Rotate(RotateArgs),
    /// Test a rotation of the root without changing anything
    #[command(after_help = "Examples:\n  weft ca drill\n  weft ca drill -o json")]
    Drill(CaPlainArgs),
    /// Reject all leaf certificates of a service that were issued until now
    #[command(after_help = "Examples:\n  weft ca cut-off web\n  weft ca cut-off -o json web")]
    CutOff(CutOffArgs),
    /// Stop trusting an old root whose key may have leaked, and all older roots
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
    /// Do not sign the new root with the old one: connections fail until every proxy knows it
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
    /// Id of the root certificate, or a unique prefix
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
    /// Show the settings of the CA
    #[command(
        after_help = "Examples:\n  weft connect ca get-config\n  weft connect ca get-config | grep LeafCertTTL"
    )]
    GetConfig(CaPlainArgs),
    /// Replace the settings of the CA by those of a file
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
    /// Do not sign a new root with the old one: connections fail until every proxy knows it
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
    // Everyone may read the roots; leaf certificates need operator permission.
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
    output::line(format!(
        "Trust domain: {}",
        field_text(&answer, "TrustDomain")
    ))?;
    if provider["Provider"] == "vault" {
        output::line("Provider: vault")?;
    }
    if let Some(reason) = provider["Reason"]
        .as_str()
        .filter(|reason| !reason.is_empty())
    {
        output::line(format!(
            "Cannot sign: {} ({reason})",
            field_text(&provider, "Problem")
        ))?;
    }
    let mut rows = vec![row(["Root", "Active", "Valid until", "Rotated out"])];
    for root in answer["Roots"].as_array().into_iter().flatten() {
        let active = root["Active"] == Value::Bool(true);
        rows.push(vec![
            field_text(root, "ID"),
            active.to_string(),
            field_text(root, "NotAfter"),
            field_text(root, "RotatedOutAt"),
        ]);
    }
    output::table(&rows)?;
    let leaves = leaves["Leaves"]
        .as_array()
        .filter(|leaves| !leaves.is_empty());
    let Some(leaves) = leaves else { return Ok(()) };
    output::line("")?;
    let mut rows = vec![row(["Node", "Service", "Leaf valid until"])];
    let first = leaves.iter().take(LEAVES_SHOWN);
    rows.extend(first.map(|leaf| {
        let text = |name: &str| field_text(leaf, name);
        vec![text("Node"), text("Service"), text("ValidBefore")]
    }));
    output::table(&rows)?;
    match leaves.len().saturating_sub(LEAVES_SHOWN) {
        0 => Ok(()),
        more => output::line(format!("and {more} that expire later: -o json shows them")),
    }
}

async fn retire(client: AgentHttpClient, root: &str) -> CliResult {
    let answer = client.get("/v1/connect/ca/roots", &[]).await?;
    let roots = answer["Roots"].as_array().into_iter().flatten();
    let ids: Vec<String> = roots.map(|root| field_text(root, "ID")).collect();
    let mut found = ids.iter().filter(|id| id.starts_with(root));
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
    let path = format!(
        "/v1/operator/ca/cut-off/{}",
        client.key(super::require_path_segment(service)?)
    );
    let client = client.without_namespace();
    let answer = client.put(&path, &[], Bytes::new()).await?.json()?;
    print_ca_report(&client, &answer)
}

fn print_ca_report(client: &AgentHttpClient, answer: &Value) -> CliResult {
    if client.format() == OutputFormat::Json {
        return output::json(answer);
    }
    output::text(field_text(answer, "Report"))?;
    output::line(format!(
        "Active root: {}",
        field_text(answer, "ActiveRootID")
    ))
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
