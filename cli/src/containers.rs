//! `weft containers`.

use serde_json::Value;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, field_text, row};

/// List the containers that the agent has made services of, and their problems
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  weft containers\n  weft containers -o json")]
pub struct ContainersArgs {
    #[command(flatten)]
    client: ClientArgs,
}

pub fn run(args: ContainersArgs) -> CliResult {
    super::with_client(&args.client, |client| list(client.without_namespace()))
}

async fn list(client: AgentHttpClient) -> CliResult {
    let report = client.get("/v1/agent/containers", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&report);
    }
    if report["Enabled"] == false {
        return Err(
            CliFailure::new(CliExit::Negative, "this agent does not follow containers")
                .hint("set docker { enabled = true } in its configuration"),
        );
    }
    let mut rows = vec![row(["Container", "Service", "State"])];
    let mut problems: Vec<String> = texts(&report["Problems"])
        .into_iter()
        .map(str::to_owned)
        .collect();
    for container in report["Containers"].as_array().into_iter().flatten() {
        let (name, services) = (
            field_text(container, "Name"),
            texts(&container["Services"]).join(","),
        );
        rows.push(row([
            &name,
            if services.is_empty() { "-" } else { &services },
            &field_text(container, "State"),
        ]));
        problems.extend(
            texts(&container["Problems"])
                .iter()
                .map(|problem| format!("{name}: {problem}")),
        );
    }
    rows[1..].sort();
    output::table(&rows)?;
    problems.into_iter().try_for_each(output::line)
}

fn texts(list: &Value) -> Vec<&str> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect()
}
