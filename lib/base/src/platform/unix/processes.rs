//! Spawning and signaling processes, and managing resource limits.

use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};
use std::task::{Context, Poll};
use std::time::Duration;

pub use rustix::process::{Pid, Signal};
use rustix::process::{Resource, Rlimit, WaitOptions, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use tokio::signal::unix::SignalKind;

/// Soft limit on open files to fall back to. macOS reports an unlimited hard limit, but may reject a soft limit above
/// `OPEN_MAX`.
const OPEN_FILES_FALLBACK: u64 = 10_240;

#[must_use]
pub fn own_pid() -> Pid {
    rustix::process::getpid()
}

/// Converts a process id from the standard library into a `Pid`.
#[must_use]
pub fn pid_of(id: u32) -> Option<Pid> {
    Pid::from_raw(id.try_into().ok()?)
}

/// Returns the effective user id of this process.
#[must_use]
pub fn effective_user() -> u32 {
    rustix::process::geteuid().as_raw()
}

pub fn signal_process(pid: Pid, signal: Signal) -> io::Result<()> {
    Ok(rustix::process::kill_process(pid, signal)?)
}

/// Makes the command run in a new process group, so that it does not receive signals from this process's terminal.
pub fn in_new_process_group(command: &mut Command) -> &mut Command {
    command.process_group(0)
}

pub fn run_as(command: &mut Command, user: u32, group: u32) -> &mut Command {
    command.uid(user).gid(group)
}

/// Replaces the current process with `command`. Returns only on error.
pub fn replace_process(command: &mut Command) -> io::Error {
    command.exec()
}

/// Returns the number of the signal that terminated the process, if any.
#[must_use]
pub fn terminating_signal(status: ExitStatus) -> Option<i32> {
    status.signal()
}

/// Reaps one exited child process, if any, without blocking.
#[must_use]
pub fn reap_child() -> Option<(Pid, ExitStatus)> {
    let (pid, status) = rustix::process::wait(WaitOptions::NOHANG).ok()??;
    Some((pid, ExitStatus::from_raw(status.as_raw())))
}

/// Listens for a signal. Once a listener has been created, the signal's default action no longer applies.
#[derive(Debug)]
pub struct SignalListener(tokio::signal::unix::Signal);

impl SignalListener {
    /// Starts listening for `signal`. Must be called within a Tokio runtime.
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

/// Returns the total user and system CPU time consumed by this process.
#[must_use]
pub fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime)
        .try_into()
        .unwrap_or_default()
}

/// Returns the soft limit on open files, or `None` if it is unlimited.
#[must_use]
pub fn open_file_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the soft limit on open files as far as the system allows. Each connection uses a file descriptor, and the
/// default soft limit is typically 1,024 on Linux and 256 on macOS.
pub fn raise_open_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    if set(maximum).is_err() && current.is_some_and(|current| current < OPEN_FILES_FALLBACK) {
        // Ignore errors, because `weft check` warns if the limit remains low.
        let _ = set(Some(OPEN_FILES_FALLBACK));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_file_limit_is_raised_to_hard_limit() {
        let mut files = getrlimit(Resource::Nofile);
        files.current = Some(512);
        setrlimit(Resource::Nofile, files).unwrap();
        raise_open_file_limit();
        assert_eq!(open_file_limit(), files.maximum);
    }
}
