//! `weft service`: installs and controls the Windows service that runs a client agent.

mod files;
mod install;
mod settings;

use std::io::{self, ErrorKind};
use std::time::Duration;

use serde_json::json;
use weft_base::platform::{
    self, PlatformFeature, ServiceDirectories, SystemServiceState, service_control,
};
use weft_proto::clock::{Clock as _, SystemClock};

use crate::failure::{CliExit, CliFailure, CliResult, require_feature};
use crate::output::{self, FormatArgs};
use crate::progress::TimedProgress;
use settings::InstallSettings;

const SERVICE_NAME: &str = "weft";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time for the agent to leave the cluster and drain its proxies.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// Run weft on this machine as a Windows service
#[derive(clap::Args)]
#[command(
    after_help = "To show, stop or restart the service, use Get-Service, Stop-Service and Restart-Service.\n\n\
                  Examples:\n  weft service install -join-token-file web-1.token\n  weft service uninstall"
)]
pub struct WindowsServiceArgs {
    #[command(subcommand)]
    command: WindowsServiceCommand,
}

#[derive(clap::Subcommand)]
enum WindowsServiceCommand {
    Install(install::ServiceInstallArgs),
    /// Validate the configuration, and ask the service to reload it, without an ACL token
    ///
    /// The agent logs the result. `weft reload` also prints the result, but needs a token with agent:write.
    #[command(after_help = "Examples:\n  weft service reload\n  weft service reload -o json")]
    Reload(FormatArgs),
    /// Stop the service and remove it. Its configuration, data and logs remain
    #[command(after_help = "Examples:\n  weft service uninstall\n  weft service uninstall -o json")]
    Uninstall(FormatArgs),
}

pub fn run(args: WindowsServiceArgs) -> CliResult {
    require_feature("weft service", PlatformFeature::WindowsServices)?;
    let directories = platform::service_directories()
        .ok_or_else(|| CliFailure::new(CliExit::Internal, "no service directories"))?;
    service_control::require_administrator().map_err(failed("manage services"))?;
    match args.command {
        WindowsServiceCommand::Install(args) => install::run(&args, &directories),
        WindowsServiceCommand::Reload(format) => reload(&format, &directories),
        WindowsServiceCommand::Uninstall(format) => uninstall(&format, &directories),
    }
}

fn reload(format: &FormatArgs, directories: &ServiceDirectories) -> CliResult {
    if state()? != Some(SystemServiceState::Running) {
        let failure = CliFailure::new(CliExit::Negative, "the service weft is not running");
        return Err(failure.hint("start it with `weft service install`"));
    }
    saved_settings(directories)?.load_config(directories)?;
    service_control::request_reload().map_err(failed("reload the service"))?;
    let text = format!(
        "Asked the service to reload. The agent logs the result, by default to {}.",
        directories.log_file.display()
    );
    let result = json!({"service": SERVICE_NAME, "done": "reload requested"});
    output::print_result(format.output, text, result)
}

fn uninstall(format: &FormatArgs, directories: &ServiceDirectories) -> CliResult {
    if state()?.is_none() {
        let result = json!({"service": SERVICE_NAME, "done": "nothing"});
        return output::print_result(format.output, "The service weft is not installed.", result);
    }
    stop()?;
    service_control::uninstall().map_err(failed("remove the service"))?;
    InstallSettings::remove(directories).map_err(failed("remove the saved flags"))?;
    let text = format!(
        "Removed the service weft. Its files remain in {}.",
        directories.root.display()
    );
    let result = json!({"service": SERVICE_NAME, "done": "uninstalled", "kept": directories.root});
    output::print_result(format.output, text, result)
}

fn saved_settings(directories: &ServiceDirectories) -> Result<InstallSettings, CliFailure> {
    InstallSettings::read(directories).map_err(failed("read the saved flags in service.json"))
}

fn state() -> Result<Option<SystemServiceState>, CliFailure> {
    service_control::state(SERVICE_NAME).map_err(failed("query the service"))
}

/// Stops the service if it is running, and waits until it has stopped.
fn stop() -> CliResult {
    let clock = SystemClock::new();
    let mut progress = TimedProgress::new("Stopping the service", STOP_TIMEOUT);
    let result = loop {
        match state()? {
            None | Some(SystemServiceState::Stopped) => break Ok(()),
            Some(SystemServiceState::Running) => {
                service_control::request_stop().map_err(failed("stop the service"))?;
            }
            Some(_) => {}
        }
        if clock.monotonic() >= STOP_TIMEOUT {
            let message = format!("the service has not stopped after {STOP_TIMEOUT:?}");
            break Err(CliFailure::new(CliExit::Timeout, message));
        }
        progress.at(clock.monotonic(), || "the agent is leaving".to_owned());
        std::thread::sleep(POLL_INTERVAL);
    };
    progress.finish();
    result
}

fn failed(action: &str) -> impl FnOnce(io::Error) -> CliFailure {
    move |error| {
        let failure = CliFailure::new(CliExit::Negative, format!("cannot {action}: {error}"));
        if error.kind() == ErrorKind::PermissionDenied && error.raw_os_error().is_some() {
            return failure.hint("open the terminal with \"Run as administrator\"");
        }
        failure
    }
}
