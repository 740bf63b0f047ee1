//! `weft leave`.

use serde_json::json;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::CliResult;
use super::output;

/// Gracefully leave the cluster and stop the agent
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft leave\n  weft leave -http-addr=127.0.0.2:8500")]
pub struct LeaveArgs {
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: LeaveArgs) -> CliResult {
    super::with_client(&args.client, leave)
}

async fn leave(client: AgentHttpClient) -> CliResult {
    client.put("/v1/agent/leave", &[], "").await?;
    output::print_result(
        client.format(),
        "Graceful leave complete",
        json!({"done": "left"}),
    )
}
