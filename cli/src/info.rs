//! `weft info`.

use weft_api::agent::agent_self::AgentSelfResponse;

use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::CliResult;
use super::output::{self, OutputFormat};

/// Show runtime information about one agent; see `weft status` for the cluster
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft info\n  weft info -o json -http-addr=10.0.0.7:8500")]
pub struct InfoArgs {
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: InfoArgs) -> CliResult {
    super::with_client(&args.client, show)
}

async fn show(client: AgentHttpClient) -> CliResult {
    let response = client.get("/v1/agent/self", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&response["Stats"]);
    }
    let agent: AgentSelfResponse = decode(&response)?;
    let mut text = String::new();
    for (section, values) in &agent.stats {
        text.push_str(&format!("{section}:\n"));
        for (name, value) in values {
            text.push_str(&format!("\t{name} = {value}\n"));
        }
    }
    output::bytes(text.as_bytes())
}
