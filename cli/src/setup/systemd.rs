//! Wrappers for systemd's command-line tools. See systemctl(1) and journalctl(1).

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use super::layout::SERVICE;

/// Runs a program with its arguments, and returns its standard output.
pub(crate) fn run(words: &[&str]) -> io::Result<String> {
    let failed = |cause: &str| io::Error::other(format!("`{}` failed: {cause}", words.join(" ")));
    let output = Command::new(words[0])
        .args(&words[1..])
        .stdin(Stdio::null())
        .output()
        .map_err(|error| failed(&error.to_string()))?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the systemd version, or `None` if this machine was not booted with systemd. See sd_booted(3).
pub(super) fn running_version() -> Option<u32> {
    if !Path::new("/run/systemd/system").is_dir() {
        return None;
    }
    parse_version(&run(&["systemctl", "--version"]).ok()?)
}

/// Parses output such as `systemd 252 (252.39-1~deb12u1)` or `systemd 256~rc3`.
pub(super) fn parse_version(output: &str) -> Option<u32> {
    let version = output.strip_prefix("systemd ")?;
    let mut numbers = version.split(|character: char| !character.is_ascii_digit());
    numbers.next()?.parse().ok()
}

pub(super) fn is_active(unit: &str) -> bool {
    run(&["systemctl", "is-active", "--quiet", unit]).is_ok()
}

/// Returns the last lines of the service's log, or an empty string if the journal cannot be read.
pub(super) fn journal_since(unix_seconds: u64) -> String {
    // Flush the journal first, or it may be missing the last lines of a process that has just exited.
    let _ = run(&["journalctl", "--sync"]);
    let unit = format!("--unit={SERVICE}");
    let since = format!("--since=@{unix_seconds}");
    run(&[
        "journalctl",
        "--quiet",
        "--output=cat",
        "--lines=12",
        &unit,
        &since,
    ])
    .unwrap_or_default()
}

/// The state of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnitStatus {
    /// The service is inactive, or has no unit.
    Stopped,
    /// The service has a start job, or has not reported readiness yet.
    Starting,
    Running,
    /// The process exited with an error. systemd may restart the service.
    Failed,
}

impl UnitStatus {
    pub(super) fn read(unit: &str) -> io::Result<Self> {
        let properties = "--property=ActiveState,SubState,Job";
        Ok(Self::parse(&run(&["systemctl", "show", properties, unit])?))
    }

    pub(super) fn parse(properties: &str) -> Self {
        let value = |prefix: &str| {
            let mut lines = properties.lines();
            lines
                .find_map(|line| line.strip_prefix(prefix))
                .unwrap_or_default()
        };
        let has_job = !matches!(value("Job="), "" | "0");
        match value("ActiveState=") {
            _ if value("SubState=").contains("auto-restart") => Self::Failed,
            "active" | "reloading" => Self::Running,
            "inactive" | "failed" if has_job => Self::Starting,
            "inactive" => Self::Stopped,
            "failed" => Self::Failed,
            _ => Self::Starting,
        }
    }

    /// Returns `true` if the service has no running process.
    pub(super) fn is_stopped(self) -> bool {
        matches!(self, Self::Stopped | Self::Failed)
    }
}
