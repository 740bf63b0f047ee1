//! Integration with the system's service manager.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use sd_notify::NotifyState;

use crate::platform::{ServiceDirectories, ServiceNotification};

/// Runs the program's main function. On Windows, this function also connects a service to the service control manager.
pub fn run_main(main: fn() -> ExitCode) -> ExitCode {
    main()
}

/// Returns `true` if the Windows service control manager has started this process.
#[must_use]
pub const fn is_windows_service() -> bool {
    false
}

/// Returns the default locations of the agent's files, or `None` if the configuration must name them.
#[must_use]
pub const fn service_directories() -> Option<ServiceDirectories> {
    None
}

/// Notifies systemd. Does nothing without a service manager. See sd_notify(3).
pub fn notify_service_manager(notification: ServiceNotification<'_>) -> io::Result<()> {
    use NotifyState::{Ready, Status};
    match notification {
        ServiceNotification::Ready(None) => sd_notify::notify(&[Ready]),
        ServiceNotification::Ready(Some(status)) => sd_notify::notify(&[Ready, Status(status)]),
        ServiceNotification::ReadyAsMainProcess => {
            sd_notify::notify(&[Ready, NotifyState::MainPid(std::process::id())])
        }
        ServiceNotification::StillStarting { status, for_micros } => {
            sd_notify::notify(&[Status(status), NotifyState::ExtendTimeoutUsec(for_micros)])
        }
        ServiceNotification::Reloading => sd_notify::notify(&[
            NotifyState::Reloading,
            NotifyState::monotonic_usec_now()?,
            Status("reloading the configuration"),
        ]),
        ServiceNotification::Status(status) => sd_notify::notify(&[Status(status)]),
        ServiceNotification::Stopping => {
            sd_notify::notify(&[NotifyState::Stopping, Status("stopping")])
        }
        ServiceNotification::WatchdogPing => sd_notify::notify(&[NotifyState::Watchdog]),
    }
}

/// Returns the maximum time between watchdog pings, if the service manager expects them.
#[must_use]
pub fn watchdog_timeout() -> Option<Duration> {
    sd_notify::watchdog_enabled()
}

/// Stand-ins for the functions that manage Windows services. See the `windows` module for their documentation.
pub mod service_control {
    use std::io;

    use crate::platform::{
        PlatformFeature, ServiceDirectories, SystemServiceState, UnsupportedFeature,
        WindowsServiceSpec,
    };

    macro_rules! unsupported {
        ($(fn $name:ident($($argument:ty),*) -> $result:ty;)*) => {$(
            pub fn $name($(_: $argument),*) -> io::Result<$result> {
                Err(UnsupportedFeature(PlatformFeature::WindowsServices).into())
            }
        )*};
    }

    unsupported! {
        fn state(&str) -> Option<SystemServiceState>;
        fn require_administrator() -> ();
        fn install(&WindowsServiceSpec) -> Vec<String>;
        fn uninstall() -> ();
        fn start() -> ();
        fn request_stop() -> ();
        fn request_reload() -> ();
        fn check_directories(&ServiceDirectories) -> ();
        fn create_directories(&ServiceDirectories) -> ();
    }
}
