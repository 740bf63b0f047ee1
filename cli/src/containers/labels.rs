//! `weft containers labels`: observes a Compose project and prints the labels for its containers.
//!
//! The command is read-only. Audit mode is enabled by a label in the printed file, so interrupting the command cannot
//! leave audit mode enabled.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use weft_proto::clock::{Clock as _, SystemClock};
use weft_proto::service_name::WILDCARD;

use super::ContainersResponse;
use super::compose_config::{self, DeclaredServices};
use super::override_file::{ComposeProject, ObservedCall};
use crate::child::ForwardedSignals;
use crate::client::{AgentHttpClient, ClientArgs, decode};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::note;
use crate::progress::TimedProgress;
use crate::{object_file, observation, output};

const READ_INTERVAL: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub(super) struct ContainerLabelsArgs {
    /// Name of the Compose project
    project: String,
    /// Compose services to include even if they are not running, such as jobs
    services: Vec<String>,
    /// Output of `docker compose --profile '*' config --format json`, or - for standard input. Adds all services that are not running, with their
    /// published ports and the calls that their settings suggest
    #[arg(long, value_name = "FILE")]
    compose_config: Option<String>,
    /// How long to observe traffic; press Ctrl-C to stop earlier. Calls made before the command started are included
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = weft_proto::duration::parse)]
    duration: Duration,
    /// Print the file for audit mode, also for services that are in the mesh already
    #[arg(long)]
    audit: bool,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// The response of `/v1/internal/ui/calls`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ContainerCallsResponse {
    calls: Vec<ObservedCall>,
}

pub(super) async fn print(client: AgentHttpClient, args: &ContainerLabelsArgs) -> CliResult {
    let declared = match &args.compose_config {
        Some(file) => {
            let source = object_file::source(file, CliExit::Usage)?;
            compose_config::parse(&source.text, &source.name, &args.project)?
        }
        None => DeclaredServices::new(),
    };
    let report: ContainersResponse = decode(&super::read_report(&client).await?)?;
    super::require_enabled(&report, &client)?;
    let Some(containers) = report.projects else {
        return Err(CliFailure::new(
            CliExit::Negative,
            "the agent does not show its Compose projects",
        )
        .hint("this command requires an agent of this version on a Docker host"));
    };
    let project = ComposeProject::new(&args.project, containers, &args.services, declared)?;
    let file = if args.audit || !project.is_in_mesh() {
        note!(
            "note: start {} with this file, send it typical traffic, and run this command again",
            args.project
        );
        project.audit_file(args.audit)
    } else {
        project.require_registered()?;
        let calls = watch(&client.in_namespace(WILDCARD), &project, args.duration).await;
        if project.is_audited() {
            note!(
                "note: {} stays in audit mode until it is started without weft.audit=true",
                args.project
            );
        }
        project.enforcing_file(&calls?)
    };
    output::print_report(client.format(), file.yaml(), json!(file))
}

/// Polls for the calls made to the project. Results are accumulated across polls, because a proxy loses its call
/// history when it is replaced.
async fn watch(
    client: &AgentHttpClient,
    project: &ComposeProject,
    duration: Duration,
) -> Result<Vec<ObservedCall>, CliFailure> {
    let clock = SystemClock::new();
    let mut signals = ForwardedSignals::listen();
    let mut progress = TimedProgress::new("watching", duration);
    let mut calls = BTreeMap::new();
    let mut is_stopped = false;
    loop {
        let seen = observation::read(client, "/v1/internal/ui/calls", &[]).await?;
        for call in decode::<ContainerCallsResponse>(&seen)?.calls {
            if project.label_name(&call.destination).is_some() {
                calls.insert((call.source.clone(), call.destination.clone()), call);
            }
        }
        if is_stopped || clock.monotonic() >= duration {
            progress.finish();
            observation::note_missing(&seen);
            return Ok(calls.into_values().collect());
        }
        progress.at(clock.monotonic(), || {
            format!("callers seen: {}", calls.len())
        });
        is_stopped = tokio::time::timeout(READ_INTERVAL, signals.stop_requested())
            .await
            .is_ok();
    }
}
