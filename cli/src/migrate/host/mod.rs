//! `weft migrate host`: replaces the Consul agent on this machine with a weft agent, or rolls back to Consul.
//!
//! Each step inspects the running processes instead of recording progress, so the command can be rerun after any
//! interruption.
//!
//! An agent is stopped only after its instances have been removed from the catalog.

mod local_changes;
mod plan;
mod preflight;
mod process;
mod readiness;
mod stop;
mod undo;
mod unit;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use weft_base::{ShellCommand, shell_word};
use weft_config::stderr::note;
use weft_proto::clock::{Clock as _, SystemClock};
use weft_proto::migration::{CONSUL, WEFT};
use weft_proto::v1::MigrationPhase;

use super::api::refusal;
use super::state;
use crate::child::ForwardedSignals;
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output;
use plan::{SwitchPlan, consul_processes};
use readiness::ExpectedNode;
use stop::{leave, stop};
use weft_base::platform::{self, FileLock, PlatformFeature};

/// Default value of `-dir`.
const DEFAULT_DIRECTORY: &str = "/var/lib/weft-host";

/// Replace the Consul agent on this machine with a weft agent that uses the same flags and configuration files
///
/// Run the command as root, with a token that has agent:write and node:write for this node and can read services and sessions. Consul's
/// data directory is not modified. If the weft agent fails to start, the host is rolled back to Consul.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft migrate host -dry-run\n  weft migrate host\n  weft migrate host -undo"
)]
pub(super) struct MigrateHostArgs {
    /// Roll back to Consul
    #[arg(long, conflicts_with_all = ["join", "hcl", "dry_run"])]
    undo: bool,
    /// Run all checks and print the command line of the weft agent, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Continue even if this host holds locks whose lock-delay is below 10 s
    #[arg(long)]
    release_locks: bool,
    /// With -undo or -join: continue even if this host will see different key/value data
    #[arg(long)]
    force: bool,
    /// Directory for weft's data and the state needed for a rollback
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIRECTORY)]
    dir: PathBuf,
    /// Address of a weft server, to migrate without a bridge; may be repeated
    #[arg(long, value_name = "ADDRESS")]
    join: Vec<String>,
    /// Additional configuration for weft's agent; may be repeated
    #[arg(long, value_name = "TEXT")]
    hcl: Vec<String>,
    /// Maximum time to wait until the services of the new agent are registered and healthy
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = weft_proto::duration::parse)]
    timeout: Duration,
    #[command(flatten)]
    client: ClientArgs,
}

impl From<std::io::Error> for CliFailure {
    fn from(why: std::io::Error) -> Self {
        Self::new(CliExit::Negative, why.to_string())
    }
}

/// Formats a program and its arguments as a shell-quoted command line.
fn command_line(program: &Path, arguments: &[String]) -> String {
    let program = program.to_string_lossy();
    let words = std::iter::once(&*program).chain(arguments.iter().map(String::as_str));
    words.map(shell_word).collect::<Vec<_>>().join(" ")
}

/// Returns the command that rolls back the host migration saved in `directory`.
fn undo_command(directory: &Path) -> ShellCommand {
    let command = ShellCommand::new("weft migrate host -undo");
    if directory == Path::new(DEFAULT_DIRECTORY) {
        return command;
    }
    command.flag("dir", directory.display())
}

pub(super) fn run(args: &MigrateHostArgs) -> CliResult {
    crate::failure::require_feature("weft migrate host", PlatformFeature::HostMigration)?;
    crate::with_client(&args.client, async |agent: AgentHttpClient| {
        let directory = std::path::absolute(&args.dir)?;
        let _lock = if args.dry_run {
            None
        } else {
            Some(lock(&directory)?)
        };
        let saved = SwitchPlan::load(&directory)
            .map_err(|why| CliFailure::from(why).context(&directory.display().to_string()))?;
        let plan = match (&consul_processes(&["agent"])[..], saved) {
            (_, Some(plan)) if args.undo => return undo::run(&agent, &plan, args).await,
            (_, None) if args.undo => {
                return Err(CliFailure::new(
                    CliExit::NotFound,
                    format!("{} has no migration to roll back", directory.display()),
                ));
            }
            ([_], Some(saved)) if !saved.weft.running().is_empty() => {
                return Err(
                    refusal("the agents of both Consul and weft run on this machine")
                        .hint("stop one of them"),
                );
            }
            ([pid], saved) => {
                let mut plan = SwitchPlan::make(&agent, args, &directory, *pid).await?;
                // Carry over proxies from the saved plan, because an interrupted run may already have stopped them.
                plan.proxies.extend(
                    saved
                        .into_iter()
                        .flat_map(|saved| saved.proxies)
                        .filter(|proxy| proxy.running().is_empty()),
                );
                plan
            }
            ([], Some(plan)) => plan,
            ([], None) => {
                return Err(CliFailure::new(
                    CliExit::NotFound,
                    "no `consul agent` runs on this machine",
                )
                .hint(
                    "run the command as root, beside the running agent; in a container, replace \
                     the image instead",
                ));
            }
            (several, _) => {
                return Err(CliFailure::new(
                    CliExit::Negative,
                    format!("several agents of Consul run on this machine: {several:?}"),
                ));
            }
        };
        if args.dry_run {
            let command = command_line(&plan.weft.program, &plan.weft.arguments);
            let text = format!(
                "{} can be migrated, with {} services. The agent's command line would \
                 be:\n{command}",
                plan.node,
                plan.services.len()
            );
            return output::print_report(
                agent.format(),
                text,
                json!({"Node": plan.node, "Command": command, "Unit": plan.weft.unit}),
            );
        }
        switch(&agent, &plan, args.timeout).await
    })
}

fn lock(directory: &Path) -> Result<FileLock, CliFailure> {
    let opened = platform::dir_with_mode(0o755)
        .recursive(true)
        .create(directory)
        .and_then(|()| File::open(directory));
    let file = opened.map_err(|why| {
        CliFailure::from(why)
            .context(&directory.display().to_string())
            .hint("run the command as root, or choose another -dir")
    })?;
    FileLock::try_acquire(&file).map_err(|_| {
        CliFailure::new(
            CliExit::Conflict,
            "another `weft migrate host` runs on this machine",
        )
    })
}

async fn switch(agent: &AgentHttpClient, plan: &SwitchPlan, timeout: Duration) -> CliResult {
    // Intercept signals from here on, because exiting on Ctrl-C would leave the host without an agent.
    let _signals = ForwardedSignals::listen();
    let clock = SystemClock::new();
    let running = plan.consul.running();
    if !running.is_empty() {
        plan.save()?;
    }
    if let Some(name) = &plan.weft.unit {
        unit::replace_program(
            name,
            &plan.weft.program,
            &plan.weft.arguments,
            &plan.directory,
        )?;
    }
    if !running.is_empty() {
        note!("{} leaves Consul's cluster", plan.node);
        if let Err(refused) = leave(agent, &plan.consul, true).await {
            plan.consul
                .unit
                .as_deref()
                .map(unit::restore_program)
                .transpose()?;
            return Err(refused.context("Consul's agent does not leave, and keeps running"));
        }
    }
    let stopped_at = clock.monotonic();
    let mut expected = ExpectedNode {
        name: plan.node.clone(),
        runs_weft: true,
        is_mirror: false,
        services: plan.services.clone(),
        checks: plan.checks.clone(),
        healthy: plan.healthy_checks.clone(),
    };
    let started = async {
        for proxy in &plan.proxies {
            stop(proxy).await?;
        }
        plan.copy_data()?;
        let child = plan.weft.start(&plan.directory.join("weft.log"))?;
        expected
            .wait(&agent.for_cluster(WEFT), child, timeout)
            .await?;
        for name in plan
            .proxies
            .iter()
            .filter_map(|proxy| proxy.unit.as_deref())
        {
            unit::control(&["disable", name])?;
        }
        Ok::<_, CliFailure>(())
    };
    if let Err(failure) = started.await {
        let log = plan.weft.unit.as_ref().map_or_else(
            || plan.directory.join("weft.log").display().to_string(),
            |name| {
                ShellCommand::new("journalctl")
                    .spaced_flag("u", name)
                    .to_string()
            },
        );
        // Do not roll back automatically if an earlier run stopped Consul, because the host may have been running weft
        // for a long time.
        if running.is_empty() {
            let undo = undo_command(&plan.directory);
            return Err(failure.hint(format!("see {log}; to roll back, run `{undo}`")));
        }
        note!("the weft agent failed to start; rolling back to Consul");
        undo::roll_back(agent, plan, timeout)
            .await
            .map_err(|second| second.context(&format!("{failure}; the rollback also failed")))?;
        return Err(CliFailure::new(
            CliExit::Negative,
            format!("{failure}; this host runs Consul again"),
        )
        .hint(format!("see {log}")));
    }
    let seconds = clock.monotonic().saturating_sub(stopped_at).as_secs_f64();
    let is_bridged = state::phase_name(agent).await? == MigrationPhase::Bridged.name();
    if is_bridged && plan.is_mirrored {
        expected.is_mirror = true;
        expected
            .wait(&agent.for_cluster(CONSUL), None, timeout)
            .await
            .map_err(|why| {
                why.context(&format!(
                    "{} runs weft, but Consul's hosts do not see it",
                    plan.node
                ))
                .hint(
                    "see `weft migrate status`, and repeat this command before you migrate \
                     another host",
                )
            })?;
    }
    let mut text = format!(
        "{} runs weft; its {} services were in the catalog after {seconds:.1} s.",
        plan.node,
        plan.services.len()
    );
    if is_bridged {
        text.push_str(&format!(
            " To roll back, run `{}`.",
            undo_command(&plan.directory)
        ));
    }
    let command = command_line(&plan.weft.program, &plan.weft.arguments);
    if plan.weft.unit.is_none() {
        text.push_str(&format!(
            "\nConsul did not run as a systemd service: change the script that starts Consul at boot to run\n{command}"
        ));
    }
    output::print_report(
        agent.format(),
        text,
        json!({"Node": plan.node, "Runs": "weft", "Services": plan.services, "Seconds": seconds, "Command": command, "Unit": plan.weft.unit}),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_commands_quote_paths_and_arguments() {
        let arguments = ["agent".to_owned(), "-node=$a".to_owned()];
        assert_eq!(
            command_line(Path::new("/opt/a b/weft"), &arguments),
            "'/opt/a b/weft' agent '-node=$a'"
        );
        for (directory, expected) in [
            (DEFAULT_DIRECTORY, "weft migrate host -undo"),
            ("/srv/a b", "weft migrate host -undo -dir='/srv/a b'"),
        ] {
            assert_eq!(undo_command(Path::new(directory)).to_string(), expected);
        }
    }
}
