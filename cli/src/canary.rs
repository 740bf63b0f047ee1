//! `weft canary start|status|list|pause|resume|promote|abort`, a weft extension.
//!
//! Canaries are evaluated by the leader, so a canary keeps running after the command exits.

use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use weft_api::mesh::canary::CanaryStatusEntry;
use weft_base::ShellCommand;
use weft_base::terminal::printable_line;
use weft_proto::service_name::ServiceName;

use super::absent_objects::{closest_existing, with_closest};
use super::client::{AgentHttpClient, ClientArgs, decode};
use super::empty_lists::read_list;
use super::failure::{CliExit, CliFailure, CliResult};
use super::observation;
use super::output::{self, OutputFormat, note, row, short_millis};

const CANARIES: &str = "/v1/canaries";
/// Polling interval for `status -watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// Gradually shift traffic to a new version of a service, and roll back if it fails
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft canary start db -to=v2 -steps=5,25,50,100 -every=5m -max-errors=1%\n  weft canary status -watch db"
)]
pub struct CanaryArgs {
    #[command(subcommand)]
    what: CanarySubcommand,
}

#[derive(clap::Subcommand)]
enum CanarySubcommand {
    /// End a canary, and return all requests to the current version
    #[command(after_help = "Examples:\n  weft canary abort db\n  weft canary abort -o json db")]
    Abort(CanaryServiceArgs),
    /// List active and finished canaries
    #[command(after_help = "Examples:\n  weft canary list\n  weft canary list -o json")]
    List(CanaryListArgs),
    /// Pause a canary at its current step; the canary still rolls back if the new version fails
    #[command(after_help = "Examples:\n  weft canary pause db\n  weft canary pause -o json db")]
    Pause(CanaryServiceArgs),
    /// Advance to the next step without waiting for the step duration and the minimum number of requests
    #[command(after_help = "Examples:\n  weft canary promote db\n  weft canary promote -full db")]
    Promote(CanaryPromoteArgs),
    /// Resume a paused canary
    #[command(after_help = "Examples:\n  weft canary resume db\n  weft canary resume -o json db")]
    Resume(CanaryServiceArgs),
    /// Start a canary
    #[command(
        after_help = "Examples:\n  weft canary start db -to=v2\n  weft canary start db -to-service=db-next -steps=10,50,100 -every=10m -max-latency=300ms"
    )]
    Start(CanaryStartArgs),
    /// Show the canary of a service
    #[command(after_help = "Examples:\n  weft canary status db\n  weft canary status -watch db")]
    Status(CanaryStatusArgs),
}

#[derive(clap::Args)]
struct CanaryServiceArgs {
    /// Name of the service
    service: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct CanaryListArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct CanaryPromoteArgs {
    /// Route all requests to the new version
    #[arg(long)]
    full: bool,
    /// Name of the service
    service: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct CanaryStatusArgs {
    /// Print each change until the canary has ended; the exit code is 1 if the new version was not promoted
    #[arg(long)]
    watch: bool,
    /// Name of the service
    service: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(clap::Args)]
struct CanaryStartArgs {
    /// Duration of each step; default: 5m
    #[arg(long, value_name = "DURATION")]
    every: Option<String>,
    /// Maximum error rate; default: 1%
    #[arg(long, value_name = "PERCENT")]
    max_errors: Option<String>,
    /// Maximum p99 latency; default: 1.5 times the p99 latency of the current version
    #[arg(long, value_name = "DURATION")]
    max_latency: Option<String>,
    /// Minimum number of requests to the new version in each step; default: 100
    #[arg(long, value_name = "NUMBER")]
    min_requests: Option<u32>,
    /// Start before the new version has instances; the first step begins when an instance is healthy
    #[arg(long, requires = "to")]
    prepare: bool,
    /// Percentage of requests for the new version at each step; default: 5,25,50,100
    #[arg(long, value_name = "PERCENT,…", value_delimiter = ',')]
    steps: Vec<String>,
    /// The new version: a subset of the service, or the `version` in the metadata or a tag of its instances
    #[arg(long, value_name = "VERSION")]
    to: Option<String>,
    /// Use another service as the new version
    #[arg(long, value_name = "SERVICE")]
    to_service: Option<String>,
    /// Name of the service
    service: String,
    #[command(flatten)]
    client: ClientArgs,
}

/// The body of `/v1/canary/start/SERVICE`. The agent parses the values and supplies the defaults.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CanaryStartRequest<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to_service: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    steps: Vec<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    every: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_errors: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_latency: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prepare: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    min_requests: Option<u32>,
}

pub fn run(args: CanaryArgs) -> CliResult {
    let change = |args: CanaryServiceArgs, verb: &'static str| {
        super::with_client(&args.client, async |client| {
            change_canary(client, verb, &args.service, &[]).await
        })
    };
    match args.what {
        CanarySubcommand::Abort(args) => change(args, "abort"),
        CanarySubcommand::Pause(args) => change(args, "pause"),
        CanarySubcommand::Resume(args) => change(args, "resume"),
        CanarySubcommand::List(args) => super::with_client(&args.client, list),
        CanarySubcommand::Promote(args) => super::with_client(&args.client, async |client| {
            let query: &[(&str, &str)] = if args.full { &[("full", "")] } else { &[] };
            change_canary(client, "promote", &args.service, query).await
        }),
        CanarySubcommand::Start(args) => {
            super::with_client(&args.client, |client| start(client, &args))
        }
        CanarySubcommand::Status(args) => {
            super::with_client(&args.client, |client| status(client, &args))
        }
    }
}

/// Returns the client and request path for a canary operation on `service`.
fn path(
    client: &AgentHttpClient,
    verb: &str,
    service: &str,
) -> Result<(AgentHttpClient, String), CliFailure> {
    let service = client.key(super::require_path_segment(service)?);
    Ok((
        client.without_namespace(),
        format!("/v1/canary/{verb}/{service}"),
    ))
}

/// If `service` has no canary, adds a hint that suggests the most similarly named service with a canary.
async fn with_suggestion(
    client: &AgentHttpClient,
    service: &str,
    failure: CliFailure,
) -> CliFailure {
    if !failure.has_exit(CliExit::NotFound) {
        return failure;
    }
    let key = client.key(service);
    let written = ServiceName::parse(&key);
    let client = client.in_namespace_of(&key);
    let canaries: Vec<CanaryStatusEntry> = client.get_as(CANARIES, &[]).await.unwrap_or_default();
    let services = canaries.iter().map(|one| ServiceName::parse(&one.service));
    let names = services.filter(|one| one.is_in(written.namespace()));
    let closest = closest_existing(written.name(), names.map(|one| one.name().to_owned()));
    with_closest(
        failure,
        closest.map(|name| written.sibling(&name).to_string()),
    )
}

fn without_percent_sign(text: &str) -> &str {
    text.trim().trim_end_matches('%').trim_end()
}

async fn start(client: AgentHttpClient, args: &CanaryStartArgs) -> CliResult {
    let request = CanaryStartRequest {
        to: args.to.as_deref(),
        to_service: args.to_service.as_deref(),
        steps: args
            .steps
            .iter()
            .map(|step| without_percent_sign(step))
            .collect(),
        every: args.every.as_deref(),
        max_errors: args.max_errors.as_deref().map(without_percent_sign),
        max_latency: args.max_latency.as_deref(),
        prepare: args.prepare.then_some(true),
        min_requests: args.min_requests,
    };
    let (client, path) = path(&client, "start", &args.service)?;
    let response = client.put(&path, &[], json!(request).to_string()).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&response.json()?);
    }
    let canary: CanaryStatusEntry = response.decode()?;
    let service = &canary.service;
    let version = &canary.version;
    for (subset, filter) in &canary.created_subsets {
        output::line(format!(
            "New subset in service-resolver/{service}: {subset}, with the instances for which {filter}"
        ))?;
    }
    output::line(format!("Started: {}", summary(&canary)))?;
    note!("To follow it until {version} gets all requests or has failed:");
    note!(
        "  {}",
        ShellCommand::new("weft canary status -watch").arg(service)
    );
    Ok(())
}

async fn change_canary(
    client: AgentHttpClient,
    verb: &str,
    service: &str,
    query: &[(&str, &str)],
) -> CliResult {
    let (sender, path) = path(&client, verb, service)?;
    let canary = match sender.put(&path, query, "").await {
        Ok(response) => response.json()?,
        Err(failure) => return Err(with_suggestion(&client, service, failure).await),
    };
    output::print_result(client.format(), summary(&decode(&canary)?), canary)
}

async fn list(client: AgentHttpClient) -> CliResult {
    let canaries = read_list(&client, CANARIES, &[], "canaries").await?;
    if client.format() == OutputFormat::Json {
        return output::json(&canaries);
    }
    output::table(&list_rows(&decode::<Vec<_>>(&canaries)?))
}

fn list_rows(canaries: &[CanaryStatusEntry]) -> Vec<Vec<String>> {
    let mut header = row(["Service", "Version", "State", "Share", "Started"]);
    if output::is_wide() {
        header.extend(row(["Ended", "Baseline", "Step", "Every"]));
    }
    header.push("Result".to_owned());
    let mut rows = vec![header];
    for canary in canaries {
        let share = format!("{} %", canary.share);
        let mut cells = row([
            &canary.service,
            &canary.version,
            &canary.state,
            &share,
            &canary.started_at,
        ]);
        if output::is_wide() {
            let step = format!("{}/{}", canary.step, canary.steps.len());
            cells.extend(row([
                &canary.ended_at,
                &canary.baseline,
                &step,
                &canary.every,
            ]));
        }
        cells.push(canary.message.clone());
        rows.push(cells);
    }
    rows
}

async fn status(client: AgentHttpClient, args: &CanaryStatusArgs) -> CliResult {
    let (sender, path) = path(&client, "status", &args.service)?;
    let result = if args.watch {
        watch(&sender, &path).await
    } else {
        print_status(&sender, &path).await
    };
    match result {
        Ok(()) => Ok(()),
        Err(failure) => Err(with_suggestion(&client, &args.service, failure).await),
    }
}

async fn print_status(client: &AgentHttpClient, path: &str) -> CliResult {
    let response = observation::read(client, path, &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&response);
    }
    let canary = decode(&response)?;
    output::line(summary(&canary))?;
    let rows = metric_rows(&canary);
    if rows.len() > 1 {
        output::table(&rows)?;
    }
    observation::note_missing(&response);
    Ok(())
}

/// Prints each change until the canary has ended.
async fn watch(client: &AgentHttpClient, path: &str) -> CliResult {
    let mut printed = String::new();
    loop {
        let response = client.get(path, &[]).await?;
        let canary = decode(&response)?;
        let text = match client.format() {
            OutputFormat::Json => output::stream_item(&response),
            OutputFormat::Table => printable_line(&progress(&canary)),
        };
        if text != printed && !output::bytes_while_read(format!("{text}\n").as_bytes())? {
            return Ok(());
        }
        printed = text;
        match canary.state.as_str() {
            "running" | "paused" => tokio::time::sleep(WATCH_INTERVAL).await,
            "completed" => return Ok(()),
            _ => return Err(CliFailure::exit_with(CliExit::Negative as u8)),
        }
    }
}

/// Summarizes the canary's state in one sentence.
fn summary(canary: &CanaryStatusEntry) -> String {
    let split = format!(
        "{} % of the requests to {} go to {}, the others to {}",
        canary.share, canary.service, canary.version, canary.baseline
    );
    match canary.state.as_str() {
        "running" if canary.step == 0 => {
            format!(
                "{split}; waits for a healthy instance of {}",
                canary.version
            )
        }
        "running" => {
            let steps = canary.steps.len();
            format!(
                "{split} (step {} of {steps}){}",
                canary.step,
                wait_reason(canary)
            )
        }
        "paused" => format!(
            "{split}; paused: `{}`",
            ShellCommand::new("weft canary resume").arg(&canary.service)
        ),
        state => format!("{state}: {}", canary.message),
    }
}

/// Describes what the canary is waiting for before the next step, such as `; waits for requests: 37 of 100`.
fn wait_reason(canary: &CanaryStatusEntry) -> String {
    match canary.waits_for.as_str() {
        "requests" => {
            let requests = canary.current.as_ref().map_or(0, |step| step.new.requests);
            format!(
                "; waits for requests: {requests} of {}",
                canary.min_requests
            )
        }
        "reports" => "; waits for reports of the agents".to_owned(),
        _ => String::new(),
    }
}

/// Formats one line of `status -watch` output.
fn progress(canary: &CanaryStatusEntry) -> String {
    match &canary.current {
        Some(step) if step.new.requests > 0 => format!(
            "{}; {} requests, {} errors",
            summary(canary),
            step.new.requests,
            step.new.errors
        ),
        _ => summary(canary),
    }
}

/// Builds one table row per step, with the requests, errors and latency of both versions.
fn metric_rows(canary: &CanaryStatusEntry) -> Vec<Vec<String>> {
    let mut rows = vec![vec![
        "Share".to_owned(),
        format!("Requests to {}", canary.version),
        "Errors".to_owned(),
        "p99".to_owned(),
        format!("Requests to {}", canary.baseline),
        "Errors".to_owned(),
        "p99".to_owned(),
    ]];
    let evaluated = canary.checks.iter().map(|step| (step.share, step));
    let current = canary.current.iter().map(|step| (canary.share, step));
    for (share, step) in evaluated.chain(current) {
        let mut row = vec![format!("{share} %")];
        for metrics in [&step.new, &step.baseline] {
            row.push(metrics.requests.to_string());
            row.push(metrics.errors.to_string());
            row.push(short_millis(metrics.p99_millis));
        }
        rows.push(row);
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_summary_for_each_canary_state() {
        let canary = |state: &str, wait_reason: &str| {
            let response = json!({"Service": "db", "Version": "v2", "Baseline": "v1", "State": state, "Share": 25, "Step": 2,
                "Steps": [5, 25, 100], "MinRequests": 100, "WaitsFor": wait_reason, "Message": "v2 has no healthy instance left",
                "Checks": [{"Share": 5, "New": {"Requests": 120, "Errors": 0, "P99Millis": 12.5}}],
                "Current": {"New": {"Requests": 37, "Errors": 1, "P99Millis": 9}, "Present": {"Requests": 111}}});
            decode::<CanaryStatusEntry>(&response).unwrap()
        };
        let split = "25 % of the requests to db go to v2, the others to v1";
        for (state, wait_reason, expected) in [
            ("running", "time", format!("{split} (step 2 of 3)")),
            (
                "running",
                "requests",
                format!("{split} (step 2 of 3); waits for requests: 37 of 100"),
            ),
            (
                "paused",
                "resume",
                format!("{split}; paused: `weft canary resume db`"),
            ),
            (
                "failed",
                "",
                "failed: v2 has no healthy instance left".to_owned(),
            ),
        ] {
            assert_eq!(summary(&canary(state, wait_reason)), expected);
        }
        let rows = metric_rows(&canary("running", "time"));
        assert_eq!(rows[1][..4], ["5 %", "120", "0", "12ms"]);
        assert_eq!(rows[2][..5], ["25 %", "37", "1", "9.0ms", "111"]);
        let running = canary("running", "time");
        assert!(progress(&running).ends_with("; 37 requests, 1 errors"));
        assert_eq!(
            list_rows(&[running])[1][..4],
            ["db", "v2", "running", "25 %"]
        );
    }
}
