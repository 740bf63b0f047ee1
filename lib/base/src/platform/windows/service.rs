//! Runs weft as a Windows service, and manages services through the service control manager.

mod entry_point;
mod event_log;
pub mod service_control;

use std::path::PathBuf;
use std::time::Duration;

pub use entry_point::{is_windows_service, run_main};

use crate::platform::{ServiceDirectories, ServiceNotification};

/// Name of the service, and of its source in the event log. `access_list::SERVICE_SID` is derived from this name.
const SERVICE_NAME: &str = "weft";
/// Time that Windows allows the agent for leaving the cluster and draining its proxies, as in the systemd unit.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

#[must_use]
pub fn service_directories() -> Option<ServiceDirectories> {
    let program_data = std::env::var_os("ProgramData").map(PathBuf::from);
    let program_data = program_data.filter(|path| path.is_absolute());
    let root = program_data.unwrap_or_else(|| r"C:\ProgramData".into());
    Some(ServiceDirectories::below(root.join(SERVICE_NAME)))
}

/// Does nothing, because the entry point reports the service's state.
pub const fn notify_service_manager(_notification: ServiceNotification<'_>) -> std::io::Result<()> {
    Ok(())
}

#[must_use]
pub const fn watchdog_timeout() -> Option<Duration> {
    None
}
