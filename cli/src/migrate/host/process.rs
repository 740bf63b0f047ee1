//! Processes of this machine: finding them, and starting them again in the same way.
//!
//! Never: looks into other network or mount namespaces; a container moves by its image.
//! Source: proc(5).

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};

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
    let namespaces = |process: &str| {
        ["net", "mnt"].map(|kind| fs::read_link(format!("/proc/{process}/ns/{kind}")).ok())
    };
    let own = namespaces("self");
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    // A systemd service may have a mount namespace of its own for its protection.
    let is_here = |pid: &u32| {
        namespaces(&pid.to_string()) == own
            || (namespaces(&pid.to_string())[0] == own[0] && unit::of_process(*pid).is_some())
    };
    ids.filter(|pid| {
        command_line(*pid).is_ok_and(|(program, arguments)| wanted(&program, &arguments))
    })
    .filter(is_here)
    .collect()
}

fn command_line(pid: u32) -> io::Result<(PathBuf, Vec<String>)> {
    let program = fs::read_link(format!("/proc/{pid}/exe"))?;
    // A package upgrade has replaced the file.
    let program = program
        .to_string_lossy()
        .trim_end_matches(" (deleted)")
        .into();
    Ok((
        program,
        words(pid, "cmdline")?.into_iter().skip(1).collect(),
    ))
}

fn words(pid: u32, file: &str) -> io::Result<Vec<String>> {
    let text = fs::read(format!("/proc/{pid}/{file}"))?;
    Ok(String::from_utf8_lossy(&text)
        .split_terminator('\0')
        .map(str::to_owned)
        .collect())
}

/// Whether the process has not ended. One that waits for its parent has no program any more.
pub(super) fn is_running(pid: u32) -> bool {
    fs::read_link(format!("/proc/{pid}/exe")).is_ok()
}

pub(super) fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        // It may have ended meanwhile.
        let _ = rustix::process::kill_process(pid, signal);
    }
}

impl ProcessLaunch {
    pub(super) fn of(pid: u32) -> io::Result<Self> {
        let (program, arguments) = command_line(pid)?;
        let owner = fs::metadata(format!("/proc/{pid}"))?;
        Ok(Self {
            program,
            arguments,
            directory: fs::read_link(format!("/proc/{pid}/cwd"))?,
            environment: words(pid, "environ")?,
            user: owner.uid(),
            group: owner.gid(),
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
        if rustix::process::geteuid().as_raw() != self.user {
            command.uid(self.user).gid(self.group);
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
        let log = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(log)?;
        self.command()
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .map(Some)
    }
}
