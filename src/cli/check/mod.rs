//! `weft check`: diagnoses problems with an agent, its servers and its mesh, and suggests fixes. The command is
//! read-only.
//!
//! This module handles the arguments, output and exit code. The checks that run before an agent starts are in
//! [`preflight`], and the checks for a running agent are in [`weft_diagnostics`].

mod finding_list;
mod preflight;
mod report;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};
use weft_cli::client::{AgentHttpClient, ClientArgs};
use weft_cli::failure::{CliExit, CliFailure, CliResult};
use weft_cli::output::{self, OutputFormat};
use weft_cli::status::OpenFinding;
use weft_diagnostics::{AGENT_ANSWERS, CheckDescription, CheckGroupReport, FactSource};
use weft_proto::clock::{Clock, SystemClock};
use weft_proto::duration;

use report::CheckTally;

/// Find problems of the agent, its servers and its mesh, with remedies
///
/// Only problems are shown: failures first, and consequences below their cause. The exit code is 1 if a check fails;
/// warnings do not change it. Every check has a stable id; the guide lists them all (reference, "Checks").
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft check\n  weft check -v -only=servers\n  weft check -pre -config-dir=/etc/weft.d\n  weft check -wait=1m -o json"
)]
pub(crate) struct HealthCheckArgs {
    /// Check this machine and its configuration before an agent starts
    #[arg(long)]
    pre: bool,
    /// Configuration file for -pre; may be repeated
    #[arg(long, value_name = "FILE", requires = "pre")]
    config_file: Vec<PathBuf>,
    /// Directory of configuration files for -pre; may be repeated
    #[arg(long, value_name = "DIR", requires = "pre")]
    config_dir: Vec<PathBuf>,
    /// Repeat failing checks for at most this time, until nothing fails
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration::parse, conflicts_with = "pre")]
    wait: Duration,
    /// Only run checks whose id starts with this, such as servers or ca.root; may be repeated
    #[arg(long, value_name = "ID")]
    only: Vec<String>,
    /// Show all findings, and the checks that pass
    #[arg(long = "v")]
    verbose: bool,
    /// List all checks without running them
    #[arg(long, conflicts_with = "pre")]
    list: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Heading shown above the `-pre` checks.
const PREFLIGHT_HEADING: &str = "Before starting an agent on this machine";

/// Delay before failing checks are retried.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time to retry failing checks, even without `-wait`. This avoids false alarms while a cluster is forming or
/// electing a leader.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// The agent selected on the command line.
struct QueriedAgent(AgentHttpClient);

#[async_trait]
impl FactSource for QueriedAgent {
    async fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Value, String> {
        let answer = self.0.get(path, query).await;
        answer.map_err(|failure| failure.to_string())
    }

    fn is_local(&self) -> bool {
        self.0.is_on_this_machine()
    }
}

pub(crate) fn run(args: HealthCheckArgs) -> CliResult {
    let is_wanted =
        |id: &str| args.only.is_empty() || args.only.iter().any(|begin| id.starts_with(begin));
    let checks = descriptions(args.pre || args.list, !args.pre);
    let is_known = |begin: &&String| {
        checks
            .iter()
            .any(|check| check.id.starts_with(begin.as_str()))
    };
    if let Some(unknown) = args.only.iter().find(|begin| !is_known(begin)) {
        return Err(CliFailure::usage(format!(
            "no check id begins with {unknown:?}: weft check -list shows all checks"
        )));
    }
    if args.list {
        let wanted = checks.iter().filter(|check| is_wanted(check.id));
        return list(args.client.format.output, wanted);
    }
    if args.pre {
        let facts = preflight::PreflightFacts::gather(&args.config_file, &args.config_dir);
        let wanted = preflight::CHECKS.iter().filter(|check| is_wanted(check.id));
        let outcomes = wanted.map(|check| check.outcome(check.verdict(&facts)));
        let report = CheckGroupReport {
            group: PREFLIGHT_HEADING,
            outcomes: outcomes.collect(),
        };
        return print_reports(args.client.format.output, &[report], args.verbose);
    }
    weft_cli::with_client(&args.client, async |client: AgentHttpClient| {
        let reports = run_until_settled(&client, &is_wanted, args.wait).await;
        print_reports(client.format(), &reports, args.verbose)
    })
}

/// Runs all checks and returns the root causes, failures first. Used by `weft status`.
pub(super) async fn open_findings(client: &AgentHttpClient) -> Vec<OpenFinding> {
    let reports = run_until_settled(client, &|_| true, Duration::ZERO).await;
    finding_list::GroupedFindings::of(&reports).causes()
}

/// Runs the checks, retrying while any check fails. Gives up after `wait` or [`SETTLE_TIME`], whichever is longer.
async fn run_until_settled(
    client: &AgentHttpClient,
    is_wanted: &(dyn Fn(&str) -> bool + Sync),
    wait: Duration,
) -> Vec<CheckGroupReport> {
    let clock = SystemClock::new();
    let agent = QueriedAgent(client.without_namespace());
    loop {
        let reports = weft_diagnostics::run_checks(&agent, &clock, is_wanted).await;
        let give_up_at = match report::first_failure(&reports) {
            None => return reports,
            // Skip the settle time if the agent is unreachable, because that is unlikely to resolve within seconds.
            Some(AGENT_ANSWERS) => wait,
            Some(_) => wait.max(SETTLE_TIME),
        };
        if clock.monotonic() + REPEAT_INTERVAL > give_up_at {
            return reports;
        }
        tokio::time::sleep(REPEAT_INTERVAL).await;
    }
}

/// Returns the check descriptions. `running` includes the checks for a running agent, and `before` includes the `-pre`
/// checks.
fn descriptions(before: bool, running: bool) -> Vec<CheckDescription> {
    let of_running = weft_diagnostics::check_descriptions().filter(|_| running);
    let of_before = preflight::CHECKS.iter().filter(|_| before);
    let of_before = of_before.map(|check| CheckDescription {
        group: PREFLIGHT_HEADING,
        id: check.id,
        condition: check.condition,
        hint: check.hint,
    });
    of_running.chain(of_before).collect()
}

fn print_reports(
    format: OutputFormat,
    reports: &[CheckGroupReport],
    is_verbose: bool,
) -> CliResult {
    let tally = CheckTally::of(reports);
    let is_json = format == OutputFormat::Json;
    if is_json {
        output::json(&report::as_json(reports))?;
    } else {
        output::bytes(report::text(reports, is_verbose).as_bytes())?;
    }
    match tally.failed {
        0 if is_json => Ok(()),
        0 => output::line(tally.summary()),
        // Exit without an error message, because the JSON output already describes the failures.
        _ if is_json => Err(CliFailure::exit_with(CliExit::Negative as u8)),
        _ => Err(CliFailure::new(CliExit::Negative, tally.summary())),
    }
}

/// Prints the list of checks. The check reference in the user guide is generated from this output.
fn list<'a>(format: OutputFormat, checks: impl Iterator<Item = &'a CheckDescription>) -> CliResult {
    if format == OutputFormat::Json {
        let row = |check: &CheckDescription| json!({"ID": check.id, "Group": check.group, "What": check.condition, "Hint": check.hint});
        return output::json(&checks.map(row).collect());
    }
    let rows = checks.map(|check| output::row([check.id, check.condition]));
    output::table(&rows.collect::<Vec<_>>())
}
