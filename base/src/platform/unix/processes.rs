//! Starting and signaling processes, and the limits of this process.

use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};
use std::task::{Context, Poll};
use std::time::Duration;

pub use rustix::process::{Pid, Signal};
use rustix::process::{Resource, Rlimit, WaitOptions, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use tokio::signal::unix::SignalKind;

/// macOS reports an unlimited hard limit of open files, but may refuse a soft limit above its `OPEN_MAX`.
const OPEN_FILES_FALLBACK: u64 = 10_240;

#[must_use]
pub fn own_pid() -> Pid {
    rustix::process::getpid()
}

/// Converts the id of a process, as the standard library reports it.
#[must_use]
pub fn pid_of(id: u32) -> Option<Pid> {
    Pid::from_raw(id.try_into().ok()?)
}

/// The effective user id of this process.
#[must_use]
pub fn effective_user() -> u32 {
    rustix::process::geteuid().as_raw()
}

pub fn signal_process(pid: Pid, signal: Signal) -> io::Result<()> {
    Ok(rustix::process::kill_process(pid, signal)?)
}

pub fn signal_process_group(leader: Pid, signal: Signal) -> io::Result<()> {
    Ok(rustix::process::kill_process_group(leader, signal)?)
}

/// Makes the command the leader of a new process group, which the signals of this process's terminal do not reach.
pub fn in_new_process_group(command: &mut Command) -> &mut Command {
    command.process_group(0)
}

pub fn run_as(command: &mut Command, user: u32, group: u32) -> &mut Command {
    command.uid(user).gid(group)
}

/// Replaces this process by the command. Returns only after an error.
pub fn replace_process(command: &mut Command) -> io::Error {
    command.exec()
}

/// Number of the signal that has terminated the process, if any.
#[must_use]
pub fn terminating_signal(status: ExitStatus) -> Option<i32> {
    status.signal()
}

/// Collects any child that has exited, without waiting.
#[must_use]
pub fn reap_child() -> Option<(Pid, ExitStatus)> {
    let (pid, status) = rustix::process::wait(WaitOptions::NOHANG).ok()??;
    Some((pid, ExitStatus::from_raw(status.as_raw())))
}

/// Receives a signal. Once a listener was created, the signal no longer has its default effect.
#[derive(Debug)]
pub struct SignalListener(tokio::signal::unix::Signal);

impl SignalListener {
    /// Must be called within a tokio runtime.
    pub fn new(signal: Signal) -> io::Result<Self> {
        tokio::signal::unix::signal(SignalKind::from_raw(signal.as_raw())).map(Self)
    }

    /// Waits for the next signal. Cancel-safe.
    pub async fn recv(&mut self) {
        self.0.recv().await;
    }

    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.0.poll_recv(context).map(drop)
    }
}

/// User and system CPU time of this process.
#[must_use]
pub fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime)
        .try_into()
        .unwrap_or_default()
}

/// The soft limit of open files; `None`: unlimited.
#[must_use]
pub fn open_file_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the soft limit of open files as far as the system allows. Each connection is an open file, and the usual soft
/// limit is 1,024 on Linux and 256 on macOS.
pub fn raise_open_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    if set(maximum).is_err() && current.is_some_and(|current| current < OPEN_FILES_FALLBACK) {
        // `weft check` reports a limit that stays low.
        let _ = set(Some(OPEN_FILES_FALLBACK));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_file_limit_is_raised_to_the_hard_limit() {
        let mut files = getrlimit(Resource::Nofile);
        files.current = Some(512);
        setrlimit(Resource::Nofile, files).unwrap();
        raise_open_file_limit();
        assert_eq!(open_file_limit(), files.maximum);
    }
}
