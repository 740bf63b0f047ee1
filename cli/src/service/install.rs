//! `weft service install`. The command changes the machine only after all checks have passed, and can be repeated.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use serde_json::json;
use weft_base::durable_file;
use weft_base::platform::{
    ServiceDirectories, SystemServiceState, WindowsServiceSpec, service_control,
};
use weft_config::RuntimeConfig;
use weft_identity::enrolment::JoinToken;
use weft_proto::clock::{Clock as _, SystemClock};

use super::files::{self, ServiceFile};
use super::settings::InstallSettings;
use super::{SERVICE_NAME, failed, saved_settings, state, stop};
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::output::{self, FormatArgs, note};
use crate::setup::readiness::{self, SetupOutcome};
use crate::setup::systemd::UnitStatus;
use crate::setup::{JoinTokenInput, require_free_ports};

/// Install the service, start it, and wait until the agent is ready
///
/// The service starts with Windows, and restarts after a failure. Its configuration, data and logs are in %ProgramData%\weft, which
/// only the service and administrators can access. The command requires an administrator.
///
/// You can repeat the command: it updates the service and restarts it. The account and the further configuration remain as they
/// were, unless you pass them again.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  weft service install -join-token-file web-1.token\n  weft service install -account LocalSystem -config-dir C:\\consul\\config"
)]
pub(super) struct ServiceInstallArgs {
    /// File with a token from `weft join-token create`; - reads standard input
    #[arg(long, value_name = "FILE")]
    join_token_file: Option<PathBuf>,
    /// Further configuration file for the agent; may be repeated
    #[arg(long, value_name = "FILE")]
    config_file: Vec<PathBuf>,
    /// Further configuration directory for the agent; may be repeated
    #[arg(long, value_name = "DIR")]
    config_dir: Vec<PathBuf>,
    /// Account without a password that the service runs as, such as LocalSystem. The default is NT SERVICE\weft
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    /// Maximum time to wait until the agent is ready
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = weft_proto::duration::parse)]
    timeout: Duration,
    #[command(flatten)]
    format: FormatArgs,
}

pub(super) fn run(args: &ServiceInstallArgs, directories: &ServiceDirectories) -> CliResult {
    service_control::check_directories(directories).map_err(failed("install the service"))?;
    let given = given_settings(args).map_err(failed("resolve a path"))?;
    let settings = given.or(saved_settings(directories)?);
    let config = settings.load_config(directories)?;
    let new_files = new_files(args, &config, directories)?;
    let spec = WindowsServiceSpec {
        program: installed_program()?,
        arguments: settings.agent_arguments(directories),
        account: settings.account().to_owned(),
    };
    if matches!(state()?, None | Some(SystemServiceState::Stopped)) {
        require_free_ports(&config)?;
    }

    service_control::create_directories(directories).map_err(failed("create a directory"))?;
    for file in &new_files {
        let action = format!("write {}", file.path.display());
        durable_file::write(&file.path, file.content.as_bytes()).map_err(failed(&action))?;
    }
    for warning in service_control::install(&spec).map_err(failed("install the service"))? {
        note!("warning: {warning}");
    }
    settings
        .write(directories)
        .map_err(failed("save the flags"))?;
    stop()?;
    let _ = std::fs::remove_file(&directories.failure_file);
    service_control::start().map_err(failed("start the service"))?;
    crate::block_on(pin!(async {
        match readiness::wait(&config, args.timeout, unit_status).await {
            Ok(outcome) => report(args, &spec, &outcome, directories),
            Err(failure) => Err(with_cause(&failure, directories)),
        }
    }))
}

fn given_settings(args: &ServiceInstallArgs) -> io::Result<InstallSettings> {
    let absolute =
        |paths: &[PathBuf]| -> io::Result<_> { paths.iter().map(std::path::absolute).collect() };
    Ok(InstallSettings {
        config_files: absolute(&args.config_file)?,
        config_dirs: absolute(&args.config_dir)?,
        account: args.account.clone(),
    })
}

fn new_files(
    args: &ServiceInstallArgs,
    config: &RuntimeConfig,
    directories: &ServiceDirectories,
) -> Result<Vec<ServiceFile>, CliFailure> {
    let data_dir = config.data_dir.as_ref().unwrap_or(&directories.data);
    let has_joined = data_dir.join("identity").join("enrolled.json").exists();
    let Some(file) = &args.join_token_file else {
        let enrolment = &config.enrolment;
        let has_token = enrolment.token.is_some() || enrolment.token_file.is_some();
        if !has_joined && !has_token && config.join.retry_join.is_empty() {
            return Err(CliFailure::usage("the agent has no cluster to join").hint(
                "create a token on a server with `weft join-token create -node=NAME`, and pass it \
                 with -join-token-file",
            ));
        }
        return Ok(Vec::new());
    };
    let input = JoinTokenInput::read(file)?;
    // The token that this machine has joined with may have expired since, and the command can still be repeated.
    let installed = weft_config::read_value(&directories.config.join(files::TOKEN_FILE));
    if !(has_joined && installed.is_ok_and(|installed| installed == input.text)) {
        JoinToken::parse(&input.text, SystemClock::new().wall())
            .map_err(|error| CliFailure::new(CliExit::Config, error.to_string()))?;
    }
    let needs_key = !has_joined && !directories.config.join(files::SEALING_KEY_FILE).exists();
    let key = needs_key.then(crate::keygen::random_key).transpose()?;
    files::for_join_token(&directories.config, config, &input.text, key)
}

/// Returns the path of this program, unless a user other than an administrator is likely to control that path.
fn installed_program() -> Result<PathBuf, CliFailure> {
    let program = std::env::current_exe().map_err(failed("find this program"))?;
    let profile = std::env::var_os("USERPROFILE").map(PathBuf::from);
    let profiles = profile.as_deref().and_then(Path::parent);
    let temporary = std::env::temp_dir();
    let mut unsafe_places = profiles.into_iter().chain([temporary.as_path()]);
    if unsafe_places.any(|place| is_inside(&program, place)) {
        let message = format!(
            "{} is in a user's directory, where the service must not run it from",
            program.display()
        );
        return Err(CliFailure::new(CliExit::Config, message)
            .hint(r"copy weft.exe to %ProgramFiles%\weft, and run the command from there"));
    }
    Ok(program)
}

fn is_inside(path: &Path, directory: &Path) -> bool {
    let real = |path: &Path| path.canonicalize().ok();
    directory.parent().is_some()
        && real(path)
            .zip(real(directory))
            .is_some_and(|(path, directory)| path.starts_with(directory))
}

fn unit_status() -> Result<UnitStatus, String> {
    Ok(match state().map_err(|error| error.to_string())? {
        Some(SystemServiceState::Running) => UnitStatus::Running,
        None | Some(SystemServiceState::Stopped) => UnitStatus::Stopped,
        Some(_) => UnitStatus::Starting,
    })
}

fn report(
    args: &ServiceInstallArgs,
    spec: &WindowsServiceSpec,
    outcome: &SetupOutcome,
    directories: &ServiceDirectories,
) -> CliResult {
    let is_ready = *outcome == SetupOutcome::Ready;
    let text = format!(
        "Installed the service {SERVICE_NAME}, which runs {} as {}.\n{}\nNext: add your services \
         to {}, and run `weft service reload`.\n",
        spec.program.display(),
        spec.account,
        if is_ready {
            "The agent is ready, and the cluster has a leader."
        } else {
            "The agent is running."
        },
        directories.config.display()
    );
    let result = json!({
        "service": SERVICE_NAME,
        "program": spec.program,
        "account": spec.account,
        "config_dir": directories.config,
        "state": if is_ready { "ready" } else { "running" },
        "done": "installed",
    });
    output::print_report(args.format.output, text, result)
}

/// Appends the cause that the service has recorded.
fn with_cause(failure: &CliFailure, directories: &ServiceDirectories) -> CliFailure {
    let exit = if failure.has_exit(CliExit::Timeout) {
        CliExit::Timeout
    } else {
        CliExit::Negative
    };
    let cause = std::fs::read_to_string(&directories.failure_file).unwrap_or_default();
    let lines = cause.lines().map(weft_base::terminal::printable_line);
    let lines: String = lines.map(|line| format!("\n  {line}")).collect();
    CliFailure::new(exit, format!("{failure}{lines}")).hint(format!(
        "correct the cause, and repeat the command. The service keeps retrying until `weft \
         service uninstall`; see {} and the Application event log",
        directories.logs.display()
    ))
}
