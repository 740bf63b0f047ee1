//! Runs weft as a Windows service, and manages services through the service control manager.

mod entry_point;
mod event_log;
pub mod service_control;

use std::path::PathBuf;
use std::time::Duration;

pub use entry_point::{is_windows_service, run_main};
use windows_registry::LOCAL_MACHINE;

use crate::platform::{ServiceDirectories, ServiceNotification};

/// Name of the service, and of its source in the event log. `access_list::SERVICE_SID` is derived from this name.
const SERVICE_NAME: &str = "weft";
const PROFILE_LIST_KEY: &str = r"SOFTWARE\Microsoft\Windows NT\CurrentVersion\ProfileList";
/// Time that Windows allows the agent for leaving the cluster and draining its proxies, as in the systemd unit.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

#[must_use]
pub fn service_directories() -> Option<ServiceDirectories> {
    Some(ServiceDirectories::below(program_data().join(SERVICE_NAME)))
}

/// Reads the location from the registry, so that the service and every user agree whatever their environment is.
fn program_data() -> PathBuf {
    let configured = LOCAL_MACHINE
        .open(PROFILE_LIST_KEY)
        .and_then(|key| key.get_string("ProgramData"));
    let drive = std::env::var("SystemDrive").unwrap_or_else(|_| "C:".to_owned());
    let path = configured.map(|text| PathBuf::from(text.replace("%SystemDrive%", &drive)));
    let path = path.ok().filter(|path| path.is_absolute());
    path.unwrap_or_else(|| format!(r"{drive}\ProgramData").into())
}

/// Does nothing, because the entry point reports the service's state.
pub const fn notify_service_manager(_notification: ServiceNotification<'_>) -> std::io::Result<()> {
    Ok(())
}

#[must_use]
pub const fn watchdog_timeout() -> Option<Duration> {
    None
}
