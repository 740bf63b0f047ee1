//! Runs an `os_service` check, which reports the state of a systemd unit based on the exit code of `systemctl
//! is-active`.
//!
//! D-Bus is not used directly, because it would require a persistent connection and a parser for another protocol.
//! `systemctl` is installed wherever systemd is and finds the correct bus by itself, even as root in a container's
//! namespace.

use std::time::Duration;

use weft_config::definition::CheckStatus;
use weft_config::definition::OsServiceCheck;

use super::process::{self, ProcessOutcome};
use super::run_result::RunResult;

/// Name of the `systemctl` executable, which is looked up in `PATH`.
pub(super) const SYSTEMCTL: &str = "systemctl";

/// Checks whether the unit is active. `systemctl` is the program's name or path; `permit` is released
/// once its process has exited.
pub(crate) async fn run(
    check: &OsServiceCheck,
    systemctl: &str,
    limit: Duration,
    output_max: usize,
    permit: impl Send + 'static,
) -> RunResult {
    let unit = &check.unit;
    let args = [systemctl, "is-active", "--", unit].map(str::to_owned);
    match process::run(&args, limit, output_max, permit).await {
        ProcessOutcome::Exited(Some(0), _) => {
            RunResult::of(CheckStatus::Passing, format!("Service {unit:?} is healthy"))
        }
        ProcessOutcome::Exited(_, printed) => {
            let printed = printed.text();
            let text = format!("Service {unit:?} is not running: {}", printed.trim());
            RunResult::of(CheckStatus::Critical, text)
        }
        ProcessOutcome::TimedOut(_) => RunResult::timed_out(format!(
            "Service {unit:?}: no answer from {systemctl} within the timeout of {}",
            weft_proto::duration::format(limit)
        )),
        ProcessOutcome::TooMuchOutput(_) => RunResult::of(
            CheckStatus::Critical,
            format!("Service {unit:?}: {systemctl} wrote too much output"),
        ),
        ProcessOutcome::NotStarted(error) => RunResult::of(
            CheckStatus::Critical,
            format!(
                "Service {unit:?}: cannot run {systemctl}: {error}; os_service checks need systemd"
            ),
        ),
    }
}
