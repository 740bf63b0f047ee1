//! `weft event`: sends a user event.

use weft_api::events::UserEventEntry;

use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliFailure, CliResult};
use super::output::{self, OutputFormat};

/// Send a user event to the agents
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft event -name=deploy 1.4.2\n  weft event -name=flush -service='^web$' -tag=blue"
)]
pub struct EventArgs {
    /// Name of the event
    #[arg(long, default_value = "", hide_default_value = true)]
    name: String,
    /// Send the event only to agents with a node name that matches this regular expression
    #[arg(long, value_name = "REGEX")]
    node: Option<String>,
    /// Send the event only to agents with a service name or ID that matches this regular expression
    #[arg(long, value_name = "REGEX")]
    service: Option<String>,
    /// Match only services with a tag that matches this regular expression; requires -service
    #[arg(long, value_name = "REGEX")]
    tag: Option<String>,
    /// Payload of the event; at most 512 bytes including name and filters
    payload: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: EventArgs) -> CliResult {
    if args.name.is_empty() {
        return Err(CliFailure::usage("Event name must be specified (-name)"));
    }
    if args.tag.is_some() && args.service.is_none() {
        return Err(CliFailure::usage(
            "Cannot provide tag filter without service filter.",
        ));
    }
    super::with_client(&args.client, |client| fire(client, &args))
}

async fn fire(client: AgentHttpClient, args: &EventArgs) -> CliResult {
    let mut query = Vec::new();
    let filters = [
        ("node", &args.node),
        ("service", &args.service),
        ("tag", &args.tag),
    ];
    for (name, filter) in filters {
        query.extend(filter.as_deref().map(|text| (name, text)));
    }
    let path = format!("/v1/event/fire/{}", args.name);
    let payload = args.payload.clone().unwrap_or_default();
    let event = client.put(&path, &query, payload).await?.json()?;
    if client.format() == OutputFormat::Json {
        return output::json(&event);
    }
    let event: UserEventEntry = decode(&event)?;
    output::line(format!("Event ID: {}", event.id))
}
