//! Finds local processes and restarts them with their original command line and environment.
//!
//! Processes in other network or mount namespaces are ignored, because a container is migrated by replacing its image.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde::{Deserialize, Serialize};
use weft_base::platform::{self, Signal};

use super::unit;

/// The command line, environment and user with which a process was started.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct ProcessLaunch {
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    directory: PathBuf,
    environment: Vec<String>,
    pub(super) user: u32,
    pub(super) group: u32,
    /// Name of the systemd unit, if the process is the main process of a service.
    pub(super) unit: Option<String>,
}

/// Returns the PIDs of the processes for which `wanted(program, arguments)` is true.
pub(super) fn find(wanted: impl Fn(&Path, &[String]) -> bool) -> Vec<u32> {
    let ids = platform::process_ids().into_iter();
    // Allow a different mount namespace for systemd services, which may be sandboxed.
    let is_here = |pid: &u32| {
        let shared = platform::shared_namespaces(*pid);
        shared.network && (shared.mounts || unit::of_process(*pid).is_some())
    };
    ids.filter(|pid| {
        command_line(*pid).is_ok_and(|(program, arguments)| wanted(&program, &arguments))
    })
    .filter(is_here)
    .collect()
}

fn command_line(pid: u32) -> io::Result<(PathBuf, Vec<String>)> {
    Ok((
        platform::process_program(pid)?,
        platform::process_arguments(pid)?,
    ))
}

/// Returns `true` if the process is still running. A zombie process has no executable path and is treated as exited.
pub(super) fn is_running(pid: u32) -> bool {
    platform::process_program(pid).is_ok()
}

pub(super) fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = platform::pid_of(pid) {
        // Ignore errors, because the process may already have exited.
        let _ = platform::signal_process(pid, signal);
    }
}

impl ProcessLaunch {
    pub(super) fn of(pid: u32) -> io::Result<Self> {
        let (program, arguments) = command_line(pid)?;
        let context = platform::process_context(pid)?;
        Ok(Self {
            program,
            arguments,
            directory: context.directory,
            environment: context.environment,
            user: context.user,
            group: context.group,
            unit: unit::of_process(pid),
        })
    }

    /// Returns the PIDs of the running processes with the same program name and arguments.
    pub(super) fn running(&self) -> Vec<u32> {
        find(|program, arguments| {
            program.file_name() == self.program.file_name() && arguments == self.arguments
        })
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        // Drop systemd's environment variables, which are valid only for a single run of a service.
        let variables = self.environment.iter().filter(|pair| {
            !["NOTIFY_SOCKET=", "LISTEN_", "WATCHDOG_"]
                .iter()
                .any(|name| pair.starts_with(name))
        });
        command
            .args(&self.arguments)
            .current_dir(&self.directory)
            .env_clear()
            .envs(variables.filter_map(|pair| pair.split_once('=')))
            .stdin(Stdio::null());
        if platform::effective_user() != self.user {
            platform::run_as(&mut command, self.user, self.group);
        }
        command
    }

    /// Starts the process unless it is already running. Uses the systemd unit if there is one. Otherwise, spawns the
    /// process in the background and appends its output to `log`.
    pub(super) fn start(&self, log: &Path) -> io::Result<Option<Child>> {
        if let Some(name) = &self.unit {
            return unit::control(&["start", "--no-block", name]).map(|_| None);
        }
        if !self.running().is_empty() {
            return Ok(None);
        }
        let log = platform::private_file()
            .create(true)
            .append(true)
            .open(log)?;
        platform::in_new_process_group(&mut self.command())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .map(Some)
    }
}
