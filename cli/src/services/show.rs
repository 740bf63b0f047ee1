//! `weft services show`: prints the tags, metadata and weights of an instance, and where each comes from.

use weft_api::agent::service_sources::{ServiceSourcesEntry, SourcedServiceResponse};

use super::{agent_too_old, with_instance_hint};
use crate::client::{AgentHttpClient, ClientArgs, decode};
use crate::failure::CliResult;
use crate::output::{self, OutputFormat, row};
use crate::service_names::locate;

#[derive(clap::Args)]
pub(super) struct ServiceShowArgs {
    /// ID of the service instance
    id: String,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

pub(super) async fn run(client: AgentHttpClient, args: &ServiceShowArgs) -> CliResult {
    let (client, id) = locate(&client, &args.id).await;
    let path = format!("/v1/agent/service/{}", crate::require_path_segment(&id)?);
    let response = match client.get(&path, &[("sources", "")]).await {
        Ok(response) => response,
        Err(failure) => return Err(with_instance_hint(&client, &id, failure).await),
    };
    let service: SourcedServiceResponse = decode(&response)?;
    let Some(sources) = &service.sources else {
        return Err(agent_too_old("show the sources of a service's values"));
    };
    if client.format() == OutputFormat::Json {
        return output::json(&response);
    }
    output::table(&[
        row(["Instance:", &id]),
        row(["Service:", &service.service]),
        row(["Content hash:", &service.content_hash]),
    ])?;
    output::line("")?;
    output::table(&value_rows(&service, sources))?;
    if sources.tag_checks.is_empty() {
        return Ok(());
    }
    let mut rows = vec![row(["Tag check", "Type", "Status", "Output"])];
    for check in &sources.tag_checks {
        let first_line = output::cell(check.output.lines().next().unwrap_or_default().trim_end());
        rows.push(row([&check.tag, &check.r#type, &check.status, &first_line]));
    }
    output::line("")?;
    output::table(&rows)
}

fn value_rows(service: &SourcedServiceResponse, sources: &ServiceSourcesEntry) -> Vec<Vec<String>> {
    let registered = &sources.registered;
    let source = |field: &str, is_registered: bool| match &sources.inherited {
        Some(parent) if parent.fields.iter().any(|name| name == field) => {
            format!("service {}", parent.service_id)
        }
        _ if field == "Tags" && service.enable_tag_override => "catalog".to_owned(),
        _ if is_registered => "definition".to_owned(),
        _ => "update".to_owned(),
    };
    let mut rows = vec![row(["Kind", "Value", "Source"])];
    for tag in &service.tags {
        if sources.tag_checks.iter().any(|check| check.tag == *tag) {
            rows.push(row(["tag", tag, "tag check"]));
        } else {
            rows.push(row([
                "tag",
                tag,
                &source("Tags", registered.tags.contains(tag)),
            ]));
        }
    }
    for tag in registered
        .tags
        .iter()
        .filter(|tag| !service.tags.contains(tag))
    {
        rows.push(row(["removed tag", tag, &source("Tags", false)]));
    }
    for (key, value) in &service.meta {
        let source = source("Meta", registered.meta.get(key) == Some(value));
        rows.push(row(["meta", &format!("{key}={value}"), &source]));
    }
    for key in registered
        .meta
        .keys()
        .filter(|key| !service.meta.contains_key(*key))
    {
        rows.push(row(["removed meta", key, &source("Meta", false)]));
    }
    for (name, weight, defined) in [
        (
            "passing",
            service.weights.passing,
            registered.weights.passing,
        ),
        (
            "warning",
            service.weights.warning,
            registered.weights.warning,
        ),
    ] {
        let source = source("Weights", weight == defined);
        rows.push(row(["weight", &format!("{name}={weight}"), &source]));
    }
    rows
}
