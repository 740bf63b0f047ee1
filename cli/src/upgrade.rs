//! `weft operator upgrade`, a weft extension.

use bytes::Bytes;
use http::Method;
use weft_api::upgrade::{UpgradeMemberEntry, UpgradeStatusResponse};
use weft_base::terminal::printable_line;

use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::CliResult;
use super::output::{self, OutputFormat, row};

#[derive(clap::Subcommand)]
pub(crate) enum UpgradeSubcommand {
    /// Show the cluster version and the weft version of each machine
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
        decode::<UpgradeStatusResponse>(&status)?.cluster_version
    );
    output::print_result(client.format(), text, status)
}

async fn status(client: AgentHttpClient) -> CliResult {
    let status = client.get("/v1/operator/upgrade", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&status);
    }
    let status: UpgradeStatusResponse = decode(&status)?;
    let mut rows = vec![row(["Node", "Type", "Status", "Build", "Version"])];
    rows.extend(status.members.iter().map(member_row));
    output::text(summary(&status) + "\n")?;
    output::table(&rows)
}

fn member_row(member: &UpgradeMemberEntry) -> Vec<String> {
    let mut version = member.version.to_string();
    if member.ignores_protections {
        version.push_str(" (ignores protections)");
    }
    row([
        &member.node,
        if member.server { "server" } else { "client" },
        if member.alive { "alive" } else { "failed" },
        &member.build,
        &version,
    ])
}

fn summary(status: &UpgradeStatusResponse) -> String {
    let version = status.cluster_version;
    if status.finalized {
        return format!(
            "The cluster is at version {version}. No upgrade is waiting to be finalized."
        );
    }
    let next = match &status.finalize_at {
        Some(at) => format!("begins at {at}, or with `weft operator upgrade finalize`"),
        None if status.waiting_for.is_empty() => {
            "begins with `weft operator upgrade finalize`".to_owned()
        }
        None => format!(
            "has to wait: {}",
            printable_line(&status.waiting_for.join(", "))
        ),
    };
    format!(
        "The cluster is at version {version}, and every machine can still be rolled back.\nVersion {} {next}.",
        status.target_version
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn upgrade_summary_shows_when_next_version_is_enabled() {
        let pending =
            |name: &str, value| json!({"ClusterVersion": 2, "TargetVersion": 3, name: value});
        for (response, expected) in [
            (
                json!({"ClusterVersion": 3, "Finalized": true}),
                "at version 3. No upgrade",
            ),
            (
                pending("FinalizeAt", json!("2030-01-01T00:00:00Z")),
                "Version 3 begins at 2030",
            ),
            (pending("WaitingFor", json!([])), "Version 3 begins with"),
            (
                pending("WaitingFor", json!(["s1", "s2"])),
                "Version 3 has to wait: s1, s2.",
            ),
        ] {
            let text = summary(&decode(&response).unwrap());
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn member_row_shows_role_status_and_versions() {
        let member = json!({"Node": "s1", "Server": true, "Alive": true, "Build": "weft-0.2.0", "Version": 2, "IgnoresProtections": true});
        assert_eq!(
            member_row(&decode(&member).unwrap()),
            [
                "s1",
                "server",
                "alive",
                "weft-0.2.0",
                "2 (ignores protections)"
            ]
        );
    }
}
