//! `weft reload`.

use serde_json::json;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::CliResult;
use super::output;

/// Reload the agent's configuration files
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft reload\n  weft reload -http-addr=unix:///run/weft/weft.sock"
)]
pub struct ReloadArgs {
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: ReloadArgs) -> CliResult {
    super::with_client(&args.client, reload)
}

async fn reload(client: AgentHttpClient) -> CliResult {
    client.put("/v1/agent/reload", &[], "").await?;
    output::print_result(
        client.format(),
        "Configuration reload triggered",
        json!({"done": "reloaded"}),
    )
}
