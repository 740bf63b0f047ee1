//! Processes of this machine: finding them, and starting them again in the same way.
//!
//! Other network and mount namespaces are ignored, because a container is migrated by replacing its image.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde::{Deserialize, Serialize};
use weft_base::platform::{self, Signal};

use super::unit;

/// How a process was started.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct ProcessLaunch {
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    directory: PathBuf,
    environment: Vec<String>,
    pub(super) user: u32,
    pub(super) group: u32,
    /// The systemd service of which it is the main process.
    pub(super) unit: Option<String>,
}

/// The ids of the processes whose program and arguments `wanted` accepts.
pub(super) fn find(wanted: impl Fn(&Path, &[String]) -> bool) -> Vec<u32> {
    let ids = platform::process_ids().into_iter();
    // A systemd service may have a mount namespace of its own for its protection.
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

/// Whether the process has not ended. One that waits for its parent has no program any more.
pub(super) fn is_running(pid: u32) -> bool {
    platform::process_program(pid).is_ok()
}

pub(super) fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = platform::pid_of(pid) {
        // It may have ended meanwhile.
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

    /// The processes that were started in this way.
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
        // The variables of systemd belong to one run of a service.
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

    /// Starts the process unless it runs: by its unit, or in the background with its output in `log`.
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
