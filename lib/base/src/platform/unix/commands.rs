//! Starts child processes, captures their output, and signals them as a group.

use std::io::{self, PipeWriter};
use std::process::Command;

pub use tokio::net::unix::pipe::Receiver as PipeReceiver;

use super::{Pid, Signal, in_new_process_group, pid_of};

/// The shell, and its option that precedes a command line.
pub const DEFAULT_SHELL: [&str; 2] = ["/bin/sh", "-c"];

/// Returns the command for a program that the user has named.
#[must_use]
pub fn program_command(program: &str, arguments: &[String]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments);
    command
}

/// Returns a pipe for a child's output. Must be called within a Tokio runtime.
pub fn output_pipe() -> io::Result<(PipeReceiver, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    Ok((PipeReceiver::from_owned_fd(reader.into())?, writer))
}

/// Starts a program whose exit is reported by [`reap_child`](super::reap_child).
pub fn spawn_supervised(command: &mut Command) -> io::Result<Pid> {
    Ok(Pid::from_child(&command.spawn()?))
}

/// A child process and its descendants. They do not receive signals from this process's terminal.
#[derive(Debug)]
pub struct ProcessGroup(Pid);

impl ProcessGroup {
    pub fn spawn(
        command: &mut tokio::process::Command,
    ) -> io::Result<(tokio::process::Child, Self)> {
        in_new_process_group(command.as_std_mut());
        let child = command.spawn()?;
        let leader = child.id().and_then(pid_of);
        Ok((child, Self(leader.ok_or(io::ErrorKind::NotFound)?)))
    }

    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(rustix::process::kill_process_group(self.0, signal)?)
    }
}
