//! Runs the separate proxy process (`weft proxy run`) and builds the settings that the agent uses to manage it.
//!
//! The settings come from the configuration and the service manager. The proxy process runs no agent components, only a
//! main thread and one thread per shard.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use listenfd::ListenFd;
use weft_base::platform::{self, PlatformFeature, ServiceNotification};
use weft_config::RuntimeConfig;
use weft_mesh::ProcessConfig;
use weft_proto::clock::SystemClock;
use weft_proxy::process::ControlSocketSource;

/// Runs the proxy process, blocking until it is no longer needed. If `socket` is given, runs until SIGTERM.
pub fn run(socket: Option<&Path>, takes_over: bool) -> io::Result<()> {
    let passed = platform::take_passed_unix_listener(&mut ListenFd::from_env(), 0)?;
    let source = match (socket, passed) {
        (Some(path), _) if takes_over => ControlSocketSource::TakenOver(path.to_owned()),
        (Some(path), _) => ControlSocketSource::Own(platform::listen_privately(path)?),
        (None, Some(passed)) => ControlSocketSource::ServiceManager(passed),
        (None, None) => ControlSocketSource::StandardInput,
    };
    let clock = Arc::new(SystemClock::new());
    weft_proxy::process::serve(env!("CARGO_PKG_VERSION"), source, clock, || {
        // After a takeover, report this process as the service's new main process. This is a no-op without a service
        // manager.
        let _ = platform::notify_service_manager(ServiceNotification::ReadyAsMainProcess);
    })
}

/// Environment variable with the path of the proxies' control socket if a service manager starts them
/// (`weft-proxy.socket`).
const PROXY_SOCKET_VARIABLE: &str = "WEFT_PROXY_SOCKET";

/// Returns the proxy process settings, or `None` if there is no data directory or the platform does not support a proxy
/// process. The settings are also needed with in-process proxies, to stop a proxy process left by a previous run.
///
/// # Errors
///
/// Returns an error if the configured user does not exist or the path of this executable is unknown.
pub(super) fn settings(config: &RuntimeConfig) -> anyhow::Result<Option<ProcessConfig>> {
    let Some(dir) = config
        .data_dir
        .as_ref()
        .filter(|_| PlatformFeature::ProxyProcess.is_supported())
    else {
        return Ok(None);
    };
    let program = match program() {
        Some(program) => program,
        None if config.proxy.in_process => return Ok(None),
        None => anyhow::bail!(
            "cannot find the path of this program, which the proxy process needs; mount /proc, or set proxy.in_process = true"
        ),
    };
    Ok(Some(ProcessConfig {
        program,
        dir: std::path::absolute(dir)?.join("proxy"),
        manager_socket: config
            .proxy
            .socket
            .clone()
            .or_else(|| std::env::var_os(PROXY_SOCKET_VARIABLE).map(PathBuf::from)),
        is_external: config.proxy.socket.is_some(),
        user: config.proxy.user.as_deref().map(lookup_user).transpose()?,
        log_level: config.log.level.as_str().to_owned(),
    }))
}

/// Returns the user ID and group ID of the given user.
fn lookup_user(name: &str) -> anyhow::Result<(u32, u32)> {
    const USERS: &str = "/etc/passwd";
    let users = std::fs::read_to_string(Path::new(USERS)).context(USERS)?;
    let found = users
        .lines()
        .find_map(|line| ids_in_passwd_line(line, name));
    found.with_context(|| format!("proxy.user: {USERS} has no user {name:?}"))
}

/// Returns the user ID and group ID from a `name:password:user:group:…` line if its name or user ID matches `name`.
fn ids_in_passwd_line(line: &str, name: &str) -> Option<(u32, u32)> {
    let mut columns = line.split(':');
    let known = columns.next()?;
    let user = columns.nth(1)?;
    let group = columns.next()?;
    let ids = (user.parse().ok()?, group.parse().ok()?);
    (known == name || user == name).then_some(ids)
}

/// Returns the path that this executable was started from. The file may since have been replaced by a newer version.
pub(crate) fn program() -> Option<PathBuf> {
    let path = std::env::current_exe().ok()?;
    let text = path.to_str()?;
    Some(
        text.strip_suffix(" (deleted)")
            .map_or(path.clone(), PathBuf::from),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwd_entry_matches_by_name_or_uid() {
        let line = "weft:x:71:72::/var/lib/weft:/usr/sbin/nologin";
        assert_eq!(ids_in_passwd_line(line, "weft"), Some((71, 72)));
        assert_eq!(ids_in_passwd_line(line, "71"), Some((71, 72)));
        assert_eq!(ids_in_passwd_line(line, "72"), None);
        assert_eq!(ids_in_passwd_line("weft:x", "weft"), None);
    }
}
