//! `weft canary start|status|list|pause|resume|promote|abort`, a weft extension.
//!
//! Owns: arguments and output. Never: judges a version: the leader does, also while no command runs.

use std::time::Duration;

use serde_json::{Map, Value, json};
use weft_base::ShellCommand;
use weft_base::terminal::printable_line;

use super::client::{AgentHttpClient, ClientArgs};
use super::failure::{CliExit, CliFailure, CliResult};
use super::observation;
use super::output::{self, OutputFormat, field_text, note, row, short_millis};

/// Time between two reads of `status -watch`.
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
    /// List the canaries, also those that have ended
    #[command(after_help = "Examples:\n  weft canary list\n  weft canary list -o json")]
    List(CanaryListArgs),
    /// Pause a canary at its current step; it still rolls back if the new version fails
    #[command(after_help = "Examples:\n  weft canary pause db\n  weft canary pause -o json db")]
    Pause(CanaryServiceArgs),
    /// Go to the next step now, without waiting for its time and requests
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
    /// Give the new version all requests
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
    /// Time of each step; default: 5m
    #[arg(long, value_name = "DURATION")]
    every: Option<String>,
    /// Highest share of requests with errors; default: 1%
    #[arg(long, value_name = "PERCENT")]
    max_errors: Option<String>,
    /// Highest 99th percentile of the latency; default: 1.5 times that of the current version
    #[arg(long, value_name = "DURATION")]
    max_latency: Option<String>,
    /// Requests to the new version that each step needs; default: 100
    #[arg(long, value_name = "NUMBER")]
    min_requests: Option<u32>,
    /// Start before the new version has instances; it gets its first share when one is healthy
    #[arg(long, requires = "to")]
    prepare: bool,
    /// Percentage of requests for the new version at each step; default: 5,25,50,100
    #[arg(long, value_name = "PERCENT,…", value_delimiter = ',')]
    steps: Vec<String>,
    /// The new version: a subset of the service, or the `version` in the metadata or a tag of its instances
    #[arg(long, value_name = "VERSION")]
    to: Option<String>,
    /// The new version is another service
    #[arg(long, value_name = "SERVICE")]
    to_service: Option<String>,
    /// Name of the service
    service: String,
    #[command(flatten)]
    client: ClientArgs,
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

/// The path for a service, and the client that sends it.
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

async fn start(client: AgentHttpClient, args: &CanaryStartArgs) -> CliResult {
    let share = |text: &String| json!(text.trim().trim_end_matches('%').trim_end());
    let steps: Vec<Value> = args.steps.iter().map(share).collect();
    let fields = [
        ("To", args.to.as_ref().map(|to| json!(to))),
        ("ToService", args.to_service.as_ref().map(|to| json!(to))),
        ("Steps", (!steps.is_empty()).then(|| json!(steps))),
        ("Every", args.every.as_ref().map(|every| json!(every))),
        ("MaxErrors", args.max_errors.as_ref().map(share)),
        (
            "MaxLatency",
            args.max_latency.as_ref().map(|time| json!(time)),
        ),
        ("Prepare", args.prepare.then_some(json!(true))),
        ("MinRequests", args.min_requests.map(|count| json!(count))),
    ];
    let fields = fields.into_iter();
    let body: Map<String, Value> = fields
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect();
    let (client, path) = path(&client, "start", &args.service)?;
    let answer = client.put(&path, &[], Value::Object(body).to_string());
    let canary = answer.await?.json()?;
    if client.format() == OutputFormat::Json {
        return output::json(&canary);
    }
    let [service, version] = ["Service", "Version"].map(|name| field_text(&canary, name));
    for (subset, filter) in canary["CreatedSubsets"].as_object().into_iter().flatten() {
        let filter = filter.as_str().unwrap_or_default();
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
    let (client, path) = path(&client, verb, service)?;
    let answer = client.put(&path, query, "").await?;
    let canary = answer.json()?;
    output::print_result(client.format(), summary(&canary), canary.clone())
}

async fn list(client: AgentHttpClient) -> CliResult {
    let canaries = client.get("/v1/canaries", &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&canaries);
    }
    let mut rows = vec![row([
        "Service", "Version", "State", "Share", "Started", "Result",
    ])];
    for canary in canaries.as_array().into_iter().flatten() {
        let text = |name: &str| field_text(canary, name);
        rows.push(vec![
            text("Service"),
            text("Version"),
            text("State"),
            format!("{} %", text("Share")),
            text("StartedAt"),
            text("Message"),
        ]);
    }
    output::table(&rows)
}

async fn status(client: AgentHttpClient, args: &CanaryStatusArgs) -> CliResult {
    let (client, path) = path(&client, "status", &args.service)?;
    if args.watch {
        return watch(&client, &path).await;
    }
    let canary = observation::read(&client, &path, &[]).await?;
    if client.format() == OutputFormat::Json {
        return output::json(&canary);
    }
    output::line(summary(&canary))?;
    let rows = figures(&canary);
    if rows.len() > 1 {
        output::table(&rows)?;
    }
    observation::note_missing(&canary);
    Ok(())
}

/// Prints each change, one line each, until the canary has ended.
async fn watch(client: &AgentHttpClient, path: &str) -> CliResult {
    let mut printed = String::new();
    loop {
        let canary = client.get(path, &[]).await?;
        let text = match client.format() {
            OutputFormat::Json => canary.to_string(),
            OutputFormat::Table => printable_line(&progress(&canary)),
        };
        if text != printed && !output::bytes_while_read(format!("{text}\n").as_bytes())? {
            return Ok(());
        }
        printed = text;
        match canary["State"].as_str() {
            Some("running" | "paused") => tokio::time::sleep(WATCH_INTERVAL).await,
            Some("completed") => return Ok(()),
            _ => return Err(CliFailure::exit_with(CliExit::Negative as u8)),
        }
    }
}

/// The state in one sentence.
fn summary(canary: &Value) -> String {
    let text = |name: &str| field_text(canary, name);
    let split = format!(
        "{} % of the requests to {} go to {}, the others to {}",
        text("Share"),
        text("Service"),
        text("Version"),
        text("Baseline")
    );
    let state = text("State");
    match state.as_str() {
        "running" if canary["Step"] == 0 => format!(
            "{split}; waits for a healthy instance of {}",
            text("Version")
        ),
        "running" => {
            let steps = canary["Steps"].as_array().map_or(0, Vec::len);
            format!(
                "{split} (step {} of {steps}){}",
                text("Step"),
                waits(canary)
            )
        }
        "paused" => format!(
            "{split}; paused: `{}`",
            ShellCommand::new("weft canary resume").arg(text("Service"))
        ),
        _ => format!("{state}: {}", text("Message")),
    }
}

/// What the step waits for, such as `; waits for requests: 37 of 100`.
fn waits(canary: &Value) -> String {
    match canary["WaitsFor"].as_str() {
        Some("requests") => format!(
            "; waits for requests: {} of {}",
            canary["Current"]["New"]["Requests"],
            field_text(canary, "MinRequests")
        ),
        Some("reports") => "; waits for reports of the agents".to_owned(),
        _ => String::new(),
    }
}

/// One line of `status -watch`.
fn progress(canary: &Value) -> String {
    let figures = &canary["Current"]["New"];
    if figures["Requests"].as_u64().unwrap_or_default() == 0 {
        return summary(canary);
    }
    format!(
        "{}; {} requests, {} errors",
        summary(canary),
        figures["Requests"],
        figures["Errors"]
    )
}

/// A row for each step: requests, errors and latency of both versions.
fn figures(canary: &Value) -> Vec<Vec<String>> {
    let [version, baseline] = ["Version", "Baseline"].map(|name| field_text(canary, name));
    let mut rows = vec![vec![
        "Share".to_owned(),
        format!("Requests to {version}"),
        "Errors".to_owned(),
        "p99".to_owned(),
        format!("Requests to {baseline}"),
        "Errors".to_owned(),
        "p99".to_owned(),
    ]];
    let checks = canary["Checks"].as_array().into_iter().flatten();
    let checks = checks.map(|check| (field_text(check, "Share"), check));
    let current = canary.get("Current");
    let current = current.map(|current| (field_text(canary, "Share"), current));
    for (share, counts) in checks.chain(current) {
        let mut row = vec![format!("{share} %")];
        for side in ["New", "Present"] {
            let figures = &counts[side];
            row.push(field_text(figures, "Requests"));
            row.push(field_text(figures, "Errors"));
            row.push(short_millis(
                figures["P99Millis"].as_f64().unwrap_or_default(),
            ));
        }
        rows.push(row);
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_is_one_sentence() {
        let canary = |state: &str, waits: &str| {
            json!({"Service": "db", "Version": "v2", "Baseline": "v1", "State": state, "Share": 25, "Step": 2,
                "Steps": [5, 25, 100], "MinRequests": 100, "WaitsFor": waits, "Message": "v2 has no healthy instance left",
                "Checks": [{"Share": 5, "New": {"Requests": 120, "Errors": 0, "P99Millis": 12.5}}],
                "Current": {"New": {"Requests": 37, "Errors": 1, "P99Millis": 9}}})
        };
        let split = "25 % of the requests to db go to v2, the others to v1";
        for (state, waits, expected) in [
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
            assert_eq!(summary(&canary(state, waits)), expected);
        }
        let rows = figures(&canary("running", "time"));
        assert_eq!(rows[1][..4], ["5 %", "120", "0", "12ms"]);
        assert_eq!(rows[2][..4], ["25 %", "37", "1", "9.0ms"]);
    }
}
