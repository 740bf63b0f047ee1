//! `weft force-leave`.

use serde_json::json;
use weft_api::agent::members::GossipMemberEntry;

use super::absent_objects::{optional_get, spelling_hint, with_hint};
use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliResult};
use super::output::{self, OutputFormat, note};

/// Mark a failed node as having left the cluster
///
/// A node that is alive remains a member. To remove such a node, run `weft leave` on its machine.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft force-leave vm-7\n  weft force-leave -prune vm-7")]
pub struct ForceLeaveArgs {
    /// Also remove the node from the member list
    #[arg(long)]
    prune: bool,
    /// Use the WAN gossip pool, which contains the servers of all datacenters
    #[arg(long)]
    wan: bool,
    /// Name of the node
    node: String,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: ForceLeaveArgs) -> CliResult {
    super::with_client(&args.client, |client| force_leave(client, &args))
}

async fn force_leave(client: AgentHttpClient, args: &ForceLeaveArgs) -> CliResult {
    let node = super::require_path_segment(&args.node)?;
    let mut query = Vec::new();
    query.extend(args.prune.then_some(("prune", "1")));
    query.extend(args.wan.then_some(("wan", "1")));
    let result = client
        .put(&format!("/v1/agent/force-leave/{node}"), &query, "")
        .await;
    if let Err(failure) = result {
        let mut hint = None;
        // The agent returns a generic 500 for an unknown node name, so check for a typo.
        if failure.has_exit(CliExit::Negative) {
            let members = members(&client, args).await;
            hint = spelling_hint(node, members.iter().map(|member| member.name.as_str()));
        }
        return Err(with_hint(failure.context("Error force leaving"), hint));
    }
    // The request is a successful no-op if the member is alive, so report that case.
    let members = members(&client, args).await;
    if members
        .iter()
        .any(|member| member.name.eq_ignore_ascii_case(node) && member.status_name() == "alive")
    {
        note!(
            "note: {node} is alive and remains a member; to remove it, run weft leave on that machine"
        );
    }
    // Consul prints nothing on success.
    if client.format() == OutputFormat::Json {
        output::json(&json!({"node": node, "pruned": args.prune, "done": "left"}))?;
    }
    Ok(())
}

/// Returns the members of the selected gossip pool, or an empty list if the request fails.
async fn members(client: &AgentHttpClient, args: &ForceLeaveArgs) -> Vec<GossipMemberEntry> {
    let query = Vec::from_iter(args.wan.then_some(("wan", "1")));
    optional_get(client, "/v1/agent/members", &query)
        .await
        .unwrap_or_default()
}
