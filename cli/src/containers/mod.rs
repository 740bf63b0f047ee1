//! `weft containers`.

mod compose_config;
mod labels;
mod override_file;

use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use weft_base::platform::PlatformFeature;

use super::client::{AgentHttpClient, ClientArgs, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::output::{self, OutputFormat, note, row};
use override_file::ComposeContainer;

/// List the containers that are registered as services, and their problems
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft containers\n  weft containers -o json\n  weft containers labels shop",
    args_conflicts_with_subcommands = true
)]
pub struct ContainersArgs {
    #[command(subcommand)]
    command: Option<ContainersCommand>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Subcommand)]
enum ContainersCommand {
    /// Print a Compose override file with the labels for a running project
    ///
    /// For a project outside the mesh, the file adds the project to the mesh in audit mode. For a project in the mesh, the command observes
    /// its traffic, and the file allows the observed callers and ends audit mode. The command itself changes nothing.
    #[command(
        after_help = "Examples:\n  weft containers labels shop\n  weft containers labels -duration=10m shop migrate\n  weft containers labels -compose-config=config.json shop"
    )]
    Labels(labels::ContainerLabelsArgs),
}

/// The response of `/v1/agent/containers`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ContainersResponse {
    enabled: Option<bool>,
    containers: Vec<ListedContainer>,
    /// Problems that concern all containers.
    problems: Vec<String>,
    /// Older agents omit this field.
    projects: Option<Vec<ComposeContainer>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ListedContainer {
    name: String,
    services: Vec<String>,
    state: String,
    problems: Vec<String>,
}

pub fn run(args: ContainersArgs) -> CliResult {
    match &args.command {
        None => super::with_client(&args.client, |client| list(client.without_namespace())),
        Some(ContainersCommand::Labels(args)) => super::with_client(&args.client, |client| {
            labels::print(client.without_namespace(), args)
        }),
    }
}

async fn list(client: AgentHttpClient) -> CliResult {
    let report = read_report(&client).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&report);
    }
    let report: ContainersResponse = decode(&report)?;
    require_enabled(&report, &client)?;
    output::table(&container_rows(&report))?;
    problem_lines(&report)
        .into_iter()
        .try_for_each(output::line)?;
    note!(
        "note: only the containers of this agent's host are shown; `weft services list` and `weft check` cover all hosts"
    );
    Ok(())
}

fn container_rows(report: &ContainersResponse) -> Vec<Vec<String>> {
    let mut rows = vec![row(["Container", "Service", "State"])];
    for container in &report.containers {
        let services = container.services.join(",");
        let services = if services.is_empty() { "-" } else { &services };
        rows.push(row([&container.name, services, &container.state]));
    }
    rows[1..].sort();
    rows
}

fn problem_lines(report: &ContainersResponse) -> Vec<String> {
    let mut lines = report.problems.clone();
    for ListedContainer { name, problems, .. } in &report.containers {
        lines.extend(problems.iter().map(|problem| format!("{name}: {problem}")));
    }
    for container in report.projects.iter().flatten() {
        if container.is_audited() {
            let name = &container.name;
            lines.push(format!(
                "{name}: weft.audit lets every service of the mesh call it"
            ));
        }
    }
    lines
}

async fn read_report(client: &AgentHttpClient) -> Result<Value, CliFailure> {
    let response = client
        .send(
            Method::GET,
            "/v1/agent/containers",
            &[],
            bytes::Bytes::new(),
        )
        .await?;
    match response.status {
        StatusCode::OK => response.json(),
        StatusCode::FORBIDDEN if client.token().is_none() => {
            Err(response.failure_of_status().hint(
                "set CONSUL_HTTP_TOKEN or -token-file to a token with operator:read; without one, \
                 the agent's log has each container's state and problems",
            ))
        }
        _ => Err(response.failure_of_status()),
    }
}

fn require_enabled(report: &ContainersResponse, client: &AgentHttpClient) -> CliResult {
    if report.enabled != Some(false) {
        return Ok(());
    }
    let hint = match PlatformFeature::Containers.require() {
        // The agent is local and this platform does not support containers, so do not suggest enabling the setting.
        Err(unsupported) if client.is_on_this_machine() => {
            format!("{unsupported}: {}", unsupported.hint())
        }
        _ => "set docker { enabled = true } in the agent's configuration".to_owned(),
    };
    Err(CliFailure::new(CliExit::Negative, "this agent does not watch containers").hint(hint))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_sorted_containers_and_their_problems() {
        let response = json!({
            "Enabled": true,
            "Containers": [
                {"ID": "2", "Name": "web-1", "Services": ["web", "admin"], "State": "captured", "Problems": []},
                {"ID": "1", "Name": "job-1", "Services": [], "State": "refused", "Problems": ["no port"]},
            ],
            "Problems": ["Docker is slow"],
            "Projects": [{"Name": "web-1", "Project": "shop", "Labels": {"weft.audit": "true"}}],
        });
        let report: ContainersResponse = decode(&response).unwrap();
        assert_eq!(
            container_rows(&report)[1..],
            [
                ["job-1", "-", "refused"],
                ["web-1", "web,admin", "captured"]
            ]
        );
        assert_eq!(
            problem_lines(&report),
            [
                "Docker is slow",
                "job-1: no port",
                "web-1: weft.audit lets every service of the mesh call it"
            ]
        );
    }
}
