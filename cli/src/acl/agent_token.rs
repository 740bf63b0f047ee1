//! `weft acl set-agent-token`.

use serde_json::json;

use super::text_argument;
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::CliResult;
use crate::output;
use crate::with_client;

/// Set a token that the agent itself uses
///
/// The agent keeps the token across restarts if acl.enable_token_persistence is set, which weft init does.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft acl set-agent-token agent 5b6c1d77-6f1b-4f52-8f0e-1d6a3c1a9e21\n  weft acl set-agent-token config_file_service_registration @service.token"
)]
pub(super) struct SetAgentTokenArgs {
    /// Purpose of the token
    #[arg(value_enum)]
    purpose: AgentTokenPurpose,
    /// Secret ID of the token; @file reads a file, - reads standard input
    secret: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Clone, Copy, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
enum AgentTokenPurpose {
    /// Requests without a token, and the fallback for the other purposes
    Default,
    /// The registration of the node, and other requests of the agent itself
    Agent,
    /// The agent's local API while no server can be reached
    #[value(alias = "agent_recovery")]
    Recovery,
    /// Services and checks in files that have no token
    ConfigFileServiceRegistration,
    /// DNS queries
    Dns,
    /// Replication from the primary datacenter
    Replication,
}

impl AgentTokenPurpose {
    /// Returns the name used on the command line and the name used in the API path.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Default => ("default", "default"),
            Self::Agent => ("agent", "agent"),
            Self::Recovery => ("recovery", "agent_recovery"),
            Self::ConfigFileServiceRegistration => (
                "config_file_service_registration",
                "config_file_service_registration",
            ),
            Self::Dns => ("dns", "dns"),
            Self::Replication => ("replication", "replication"),
        }
    }
}

pub(super) fn run(args: &SetAgentTokenArgs) -> CliResult {
    with_client(&args.client, |client| set(client, args))
}

async fn set(client: AgentHttpClient, args: &SetAgentTokenArgs) -> CliResult {
    let secret = text_argument("the token", &args.secret)?;
    let (name, path) = args.purpose.names();
    let path = format!("/v1/agent/token/{path}");
    let body = json!({"Token": secret.trim()}).to_string();
    let set = client.put(&path, &[], body).await;
    set.map_err(|failure| failure.context(&format!("Failed to set ACL token {name:?}")))?;
    output::print_result(
        client.format(),
        format!("ACL token {name:?} set successfully"),
        json!({"token": name, "done": "set"}),
    )
}
