//! Runs a script check, and maps exit codes to check statuses for commands on this host and in containers.
//!
//! Whether a command may run is decided by [`ScriptCheckPolicy`](weft_config::definition::ScriptCheckPolicy) when the
//! check is registered.

use std::time::Duration;

use weft_config::definition::CheckStatus;
use weft_config::definition::ScriptCheck;

use super::output_tail::{OutputTail, TOTAL_OUTPUT_MAX_BYTES};
use super::process::{self, ProcessOutcome};
use super::run_result::RunResult;

/// Runs the command for at most `limit` and keeps the last `output_max` bytes of its output. `permit` is
/// released once the process has exited.
pub(crate) async fn run(
    check: &ScriptCheck,
    limit: Duration,
    output_max: usize,
    permit: impl Send + 'static,
) -> RunResult {
    match process::run(&check.args, limit, output_max, permit).await {
        ProcessOutcome::Exited(code, output) => {
            RunResult::of(status_of_exit_code(code), output.text())
        }
        ProcessOutcome::TimedOut(output) => RunResult::timed_out(timeout_message(limit, &output)),
        ProcessOutcome::TooMuchOutput(output) => {
            RunResult::of(CheckStatus::Critical, too_much_output_message(&output))
        }
        ProcessOutcome::NotStarted(error) => RunResult::of(
            CheckStatus::Critical,
            format!("cannot run {:?}: {error}", check.args[0]),
        ),
    }
}

/// Maps an exit code to a status: 0 is passing and 1 is warning. Any other code, or termination by a signal (`None`),
/// is critical.
pub(super) fn status_of_exit_code(code: Option<i32>) -> CheckStatus {
    match code {
        Some(0) => CheckStatus::Passing,
        Some(1) => CheckStatus::Warning,
        _ => CheckStatus::Critical,
    }
}

pub(super) fn too_much_output_message(output: &OutputTail) -> String {
    format!(
        "Killed: wrote more than {} MiB of output\n\n{}",
        TOTAL_OUTPUT_MAX_BYTES >> 20,
        output.text()
    )
}

fn timeout_message(limit: Duration, output: &OutputTail) -> String {
    let limit = weft_proto::duration::format(limit);
    let text = output.text();
    let head = format!("Timed out ({limit}) running check");
    if text.is_empty() {
        head
    } else {
        format!("{head}\n\n{text}")
    }
}
