//! `weft migrate status`: shows which hosts have been migrated and the status of the bridge.

use serde_json::json;
use weft_proto::migration::WEFT;
use weft_proto::v1::MigrationPhase;

use super::bridge::lease;
use super::nodes::CatalogNode;
use super::{api, state};
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, OutputFormat, row};

/// Show which hosts still run Consul, and whether the bridge is healthy
///
/// Requires a management token. The exit code is 1 if the bridge is not running or has a problem.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft migrate status\n  weft migrate status -o json")]
pub(super) struct MigrateStatusArgs {
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: &MigrateStatusArgs) -> CliResult {
    crate::with_client(&args.client, async |weft: AgentHttpClient| {
        // Require full permissions, because a node list filtered by ACLs could make the migration look complete.
        api::require_management_token(&weft, "weft").await?;
        let weft = weft.for_cluster(WEFT);
        let phase = state::read(&weft).await?.phase();
        if phase == MigrationPhase::Finished {
            return Err(CliFailure::new(
                CliExit::Negative,
                "the migration is finished, and weft owns the data",
            ));
        }
        let Some(seen) = lease::observe(&weft).await? else {
            return Err(CliFailure::new(
                CliExit::Negative,
                "no migration is in progress in this cluster",
            )
            .hint("start a migration with weft migrate bridge -from=ADDRESS"));
        };
        let report = seen.report;
        let nodes = CatalogNode::list(&weft).await?;
        let hosts = nodes
            .values()
            .filter(|node| node.has_agent() || node.is_mirror());
        let (left, moved): (Vec<_>, Vec<_>) = hosts.partition(|node| node.is_mirror());
        if weft.format() == OutputFormat::Json {
            let names =
                |nodes: &[&CatalogNode]| nodes.iter().map(|node| node.name()).collect::<Vec<_>>();
            output::json(
                &json!({"Running": seen.is_running, "Phase": phase.name(), "Bridge": report, "Consul": names(&left), "Weft": names(&moved)}),
            )?;
        } else {
            let state = if seen.is_running {
                "runs"
            } else {
                "does not run; it last ran"
            };
            output::text(format!(
                "The bridge {state} on {}. Hosts left in Consul: {}; in weft: {}.\n",
                report.host,
                left.len(),
                moved.len()
            ))?;
            output::text(if phase.is_owned_by_consul() {
                "Consul owns keys, sessions, ACLs and config entries; weft forwards requests for them.\n"
            } else {
                "Each cluster has keys and sessions of its own; no bridge of this version has started.\n"
            })?;
            let mut rows = vec![row(["Node", "Runs", "Role", "Agent", "Services"])];
            for (program, node) in left
                .iter()
                .map(|node| ("consul", node))
                .chain(moved.iter().map(|node| ("weft", node)))
            {
                let role = if node.is_server { "server" } else { "client" };
                let agent = if node.is_alive() { "alive" } else { "failed" };
                rows.push(row([
                    &node.name(),
                    program,
                    role,
                    agent,
                    &node.services.len().to_string(),
                ]));
            }
            output::table(&rows)?;
            let problems: Vec<_> = report.problems.values().flatten().cloned().collect();
            for (title, lines) in [
                (
                    "Only in weft; hosts that run Consul do not see these",
                    &report.only_in_weft,
                ),
                ("Problems", &problems),
            ] {
                if !lines.is_empty() {
                    output::text(format!("\n{title}:\n  {}", lines.join("\n  ")))?;
                }
            }
        }
        match (seen.is_running, report.problems.is_empty()) {
            (true, true) => Ok(()),
            (true, false) => Err(CliFailure::new(
                CliExit::Negative,
                "the bridge has problems",
            )),
            (false, _) => Err(CliFailure::new(
                CliExit::Negative,
                "the bridge does not run: each cluster shows the last known state of the other cluster's hosts",
            )),
        }
    })
}
