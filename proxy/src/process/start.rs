//! Starts a proxy process as a child of an agent or of the process being replaced.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use weft_base::platform::{self, AsFd as _, UnixListener, UnixStream};

use super::fd_passing;
use crate::control::HandOver;

/// Command line arguments of the proxy process.
const PROXY_ARGS: [&str; 2] = ["proxy", "run"];
/// Timeout for the new process to read the initial message.
const TIME_LIMIT: Duration = Duration::from_secs(20);

/// Parameters of a new proxy process.
pub struct ProxyProcessOptions<'a> {
    /// Path of a weft executable.
    pub program: &'a Path,
    /// Control socket, on which the new process accepts agents.
    pub control: &'a UnixListener,
    /// Crash log, used as standard error. The process exits if the file is removed while no agent is connected.
    pub crash_log: File,
    /// User and group to run as, or `None` to inherit them.
    pub user: Option<(u32, u32)>,
}

/// Starts a proxy process with no proxies configured. The child inherits only what is passed in `start`.
///
/// # Errors
/// Returns an error if the program cannot be started.
pub fn start(start: ProxyProcessOptions<'_>) -> io::Result<Child> {
    let mut command = Command::new(start.program);
    // Environment variables may contain tokens that the proxy must not have.
    command.env_clear().stderr(start.crash_log);
    if let Some((user, group)) = start.user {
        platform::run_as(&mut command, user, group);
    }
    let (child, ours) = begin(command)?;
    fd_passing::send_sockets(&ours, &HandOver::default(), &[start.control.as_fd()])?;
    Ok(child)
}

/// Starts `program` to take over from this process. The returned socket is for [`fd_passing::send_sockets`].
pub(super) fn successor(program: &Path) -> io::Result<(Child, UnixStream)> {
    begin(Command::new(program))
}

fn begin(mut command: Command) -> io::Result<(Child, UnixStream)> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_write_timeout(Some(TIME_LIMIT))?;
    command
        .args(PROXY_ARGS)
        .current_dir("/")
        .stdin(platform::socket_as_input(theirs))
        .stdout(Stdio::null());
    Ok((command.spawn()?, ours))
}

/// Drops privileges that a proxy does not need. Must be called before other threads exist.
pub(super) fn restrict() {
    platform::detach_and_drop_privileges();
    platform::raise_open_file_limit();
}
