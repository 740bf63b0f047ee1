//! `weft setup`: installs weft as a systemd service that runs a server or a client agent.
//!
//! The command reads its input (`source`) and the machine's files (`machine`), and then computes a plan without further
//! I/O (`plan`). It modifies the machine only after all checks have passed, and can be rerun after an interruption.

mod layout;
mod machine;
mod plan;
pub(crate) mod readiness;
mod report;
mod source;
pub(crate) mod systemd;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use weft_base::{durable_file, platform};
use weft_proto::clock::{Clock as _, SystemClock};

use crate::failure::{CliExit, CliFailure, CliResult, require_feature};
use crate::output::FormatArgs;
use machine::InstalledFiles;
pub(crate) use machine::require_free_ports;
use plan::{PlannedFile, ServiceAction, SetupPlan};
pub(crate) use source::JoinTokenInput;
use source::SetupSource;
use systemd::UnitStatus;

/// Run weft on this machine as a systemd service
///
/// Sets up a server from its directory of `weft init`, or a client agent from a join token. The command creates the user weft,
/// the configuration in /etc/weft.d, a key that encrypts the secrets in /var/lib/weft, and the systemd units. It then starts the
/// agent, enables it at boot, and waits until it is ready. It requires root.
///
/// Without a directory or a token, it uses the configuration that is already in /etc/weft.d, and updates the units after an
/// upgrade. You can repeat the command: it never overwrites keys, data, or files that you have edited.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft setup cluster/s1\n  weft setup -join-token-file=web-1.token\n  weft setup -dry-run -join-token-file=- <web-1.token"
)]
pub struct SetupArgs {
    /// Directory that `weft init` created for this server
    #[arg(conflicts_with = "join_token_file")]
    directory: Option<PathBuf>,
    /// File with a token from `weft join-token create`, for a client agent; - reads standard input
    #[arg(long, value_name = "FILE")]
    join_token_file: Option<PathBuf>,
    /// Configure systemd-resolved, if it is active, to forward the cluster's DNS names to the agent; =false disables this
    #[arg(long, default_value = "true")]
    dns: bool,
    /// Run the checks and list the changes, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Maximum time to wait until the agent is ready
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = weft_proto::duration::parse)]
    timeout: Duration,
    #[command(flatten)]
    format: FormatArgs,
}

pub fn run(args: SetupArgs) -> CliResult {
    require_feature("weft setup", platform::PlatformFeature::SystemdSetup)?;
    let root = Path::new("/");
    let source = SetupSource::read(args.directory.as_deref(), args.join_token_file.as_deref())?;
    let host = machine::inspect_host(&source, args.dns)?;
    let installed = InstalledFiles::read(root)?;
    let config = machine::effective_config(root, &installed, &source)?;
    let plan = SetupPlan::new(&source, &config, &installed, &host)?;
    if host.service.is_stopped() {
        require_free_ports(&config)?;
    }
    let format = args.format.output;
    if args.dry_run {
        return report::print_dry_run(&plan, format);
    }

    let started = SystemClock::new().wall();
    write_files(root, &plan.files)?;
    activate(&plan)?;
    report::print_changes(&plan, format)?;
    crate::block_on(pin!(async {
        let status = || UnitStatus::read(layout::SERVICE).map_err(|error| error.to_string());
        match readiness::wait(&config, args.timeout, status).await {
            Ok(outcome) => report::print_outcome(&plan, &outcome, format),
            Err(failure) => Err(with_journal(&failure, started.get())),
        }
    }))
}

fn write_files(root: &Path, files: &[PlannedFile]) -> CliResult {
    for file in files.iter().filter(|file| file.action.writes()) {
        let path = layout::path_under_root(root, &file.path);
        let write = || {
            create_directories(path.parent().unwrap_or(root))?;
            durable_file::write_with_mode(&path, &file.content, file.mode())
        };
        write().map_err(|error| incomplete(format!("cannot write {}: {error}", path.display())))?;
    }
    Ok(())
}

/// Creates missing directories with mode 0755 regardless of the umask, because systemd-resolved reads its files as a
/// different user. systemd-tmpfiles restricts the configuration directory afterwards.
fn create_directories(directory: &Path) -> std::io::Result<()> {
    let missing: Vec<_> = directory
        .ancestors()
        .take_while(|ancestor| !ancestor.exists())
        .collect();
    for ancestor in missing.into_iter().rev() {
        std::fs::create_dir(ancestor)?;
        platform::set_mode(ancestor, 0o755)?;
    }
    Ok(())
}

/// Runs the systemd commands that activate the installed files. Each command is idempotent, so rerunning completes an
/// interrupted setup.
fn activate(plan: &SetupPlan) -> CliResult {
    let mut commands: Vec<&[&str]> = vec![
        &["systemd-sysusers", "weft.conf"],
        &["systemd-tmpfiles", "--create", "weft.conf"],
        &["systemctl", "daemon-reload"],
        &["systemctl", "enable", "--quiet", layout::SERVICE],
    ];
    if plan.writes(layout::RESOLVER_FILE) {
        commands.push(&["systemctl", "restart", "systemd-resolved"]);
    }
    if plan.service == ServiceAction::Restart {
        commands.push(&["systemctl", "stop", layout::SERVICE]);
    }
    // Use `--no-block`, because the first server's start job does not complete until a second server is running.
    commands.push(&["systemctl", "start", "--no-block", layout::SERVICE]);
    for command in commands {
        systemd::run(command).map_err(|error| incomplete(error.to_string()))?;
    }
    Ok(())
}

fn incomplete(message: String) -> CliFailure {
    CliFailure::new(CliExit::Negative, message)
        .hint("the setup is incomplete: correct the cause, and run the same command again")
}

/// Appends the agent's journal entries since the start of this command to the error. They usually show why the agent
/// failed to start.
fn with_journal(failure: &CliFailure, since_millis: u64) -> CliFailure {
    let exit = if failure.has_exit(CliExit::Timeout) {
        CliExit::Timeout
    } else {
        CliExit::Negative
    };
    let lines: Vec<_> = systemd::journal_since(since_millis / 1_000)
        .lines()
        .map(|line| format!("\n  {}", weft_base::terminal::printable_line(line)))
        .collect();
    let message = if lines.is_empty() {
        failure.to_string()
    } else {
        format!("{failure}. The end of its log:{}", lines.concat())
    };
    CliFailure::new(exit, message).hint(
        "correct the cause, and run `weft setup` again. The service keeps retrying until \
         `systemctl disable --now weft`; `journalctl -u weft` shows the whole log",
    )
}

/// Builds the error for a preflight check, which fails before anything is modified.
fn refusal(message: impl Into<String>) -> CliFailure {
    CliFailure::new(CliExit::Config, message)
}
