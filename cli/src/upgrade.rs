//! `weft operator upgrade`, a weft extension.

use bytes::Bytes;
use http::Method;
use serde_json::Value;
use weft_base::terminal::printable_line;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::CliResult;
use super::output::{self, OutputFormat, field_text, row};

#[derive(clap::Subcommand)]
pub(crate) enum UpgradeSubcommand {
    /// Show the version of the cluster, and what each machine runs
    #[command(
        after_help = "Examples:\n  weft operator upgrade status\n  weft operator upgrade status -o json"
    )]
    Status(ClientArgs),
    /// Enable the features of the new version; servers can no longer be downgraded
    #[command(
        after_help = "Examples:\n  weft operator upgrade finalize\n  weft operator upgrade finalize -o json"
    )]
    Finalize(ClientArgs),
}

pub(crate) fn run(command: &UpgradeSubcommand) -> CliResult {
    match command {
        UpgradeSubcommand::Status(args) => super::with_client(args, status),
        UpgradeSubcommand::Finalize(args) => super::with_client(args, finalize),
    }
}

async fn finalize(client: AgentHttpClient) -> CliResult {
    let response = client.call(
        Method::POST,
        "/v1/operator/upgrade/finalize",
        &[],
        Bytes::new(),
    );
    let status = response.await?.json()?;
    let text = format!(
        "The upgrade is final: the cluster is at version {}.",
        status["ClusterVersion"]
    );
    output::print_result(client.format(), text, status)
}

async fn status(client: AgentHttpClient) -> CliResult {
    let status = client.get("/v1/operator/upgrade", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&status);
    }
    let mut rows = vec![row(["Node", "Type", "Status", "Build", "Version"])];
    for member in status["Members"].as_array().into_iter().flatten() {
        let either = |flag: &str, yes, no| if member[flag] == true { yes } else { no };
        let version = member["Version"].to_string()
            + either("IgnoresProtections", " (ignores protections)", "");
        let (node, build) = (field_text(member, "Node"), field_text(member, "Build"));
        rows.push(row([
            &node,
            either("Server", "server", "client"),
            either("Alive", "alive", "failed"),
            &build,
            &version,
        ]));
    }
    output::text(summary(&status) + "\n")?;
    output::table(&rows)
}

fn summary(status: &Value) -> String {
    let (version, target) = (&status["ClusterVersion"], &status["TargetVersion"]);
    if status["Finalized"] == true {
        return format!("The cluster is at version {version}. No upgrade waits to be finalized.");
    }
    let obstacles = status["WaitingFor"].as_array().into_iter().flatten();
    let obstacles: Vec<_> = obstacles.filter_map(Value::as_str).collect();
    let next = match status["FinalizeAt"].as_str() {
        Some(at) => format!("begins at {at}, or with `weft operator upgrade finalize`"),
        None if obstacles.is_empty() => "begins with `weft operator upgrade finalize`".to_owned(),
        None => format!("has to wait: {}", printable_line(&obstacles.join(", "))),
    };
    format!(
        "The cluster is at version {version}, and every machine can still go back.\nVersion {target} {next}."
    )
}
