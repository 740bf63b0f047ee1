//! Installs, controls and queries Windows services.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use windows_service::service::{
    Service, ServiceAccess, ServiceAction, ServiceActionType, ServiceErrorControl,
    ServiceFailureActions, ServiceFailureResetPeriod, ServiceInfo, ServiceSidType,
    ServiceStartType, ServiceState, ServiceType,
};
use windows_service::service_manager::{ServiceManager, ServiceManagerAccess};
use windows_sys::Win32::Foundation::{
    ERROR_SERVICE_DOES_NOT_EXIST, ERROR_SERVICE_EXISTS, ERROR_SERVICE_NOT_ACTIVE,
};
use windows_sys::Win32::System::Services::{
    ControlService, SERVICE_CONTROL_PARAMCHANGE, SERVICE_STATUS,
};

use super::super::private_files::create_directory;
use super::super::security::{SecurityDescriptor, access_list, own_user};
use super::super::{check, has_code, quoted};
use super::{SERVICE_NAME, STOP_TIMEOUT, event_log};
use crate::platform::access_list::{AccessGrant, FULL_ACCESS, READ_ACCESS, SERVICE_SID};
use crate::platform::{ServiceDirectories, SystemServiceState, WindowsServiceSpec, private_dir};

/// Delays before restarting the service after its first, second and further failures.
const RESTART_DELAYS_SECONDS: [u64; 3] = [2, 10, 30];
/// Time without a failure after which the delays start over.
const FAILURE_RESET: Duration = Duration::from_hours(1);

/// Returns the state of any service, or `None` if the service is not installed.
pub fn state(name: &str) -> io::Result<Option<SystemServiceState>> {
    let service = match open(name, ServiceAccess::QUERY_STATUS) {
        Err(error) if has_code(&error, &[ERROR_SERVICE_DOES_NOT_EXIST]) => return Ok(None),
        opened => opened?,
    };
    let status = service.query_status().map_err(io_error)?;
    Ok(Some(match status.current_state {
        ServiceState::Running => SystemServiceState::Running,
        ServiceState::Stopped => SystemServiceState::Stopped,
        ServiceState::Paused => SystemServiceState::Paused,
        ServiceState::StartPending => SystemServiceState::StartPending,
        ServiceState::StopPending => SystemServiceState::StopPending,
        ServiceState::ContinuePending => SystemServiceState::ContinuePending,
        ServiceState::PausePending => SystemServiceState::PausePending,
    }))
}

/// Fails with [`ErrorKind::PermissionDenied`] unless this process may install services.
pub fn require_administrator() -> io::Result<()> {
    manager(ServiceManagerAccess::CREATE_SERVICE).map(drop)
}

/// Registers weft's service, or updates its settings. Returns a warning for each setting that Windows rejected.
pub fn install(spec: &WindowsServiceSpec) -> io::Result<Vec<String>> {
    let info = ServiceInfo {
        name: SERVICE_NAME.into(),
        display_name: SERVICE_NAME.into(),
        service_type: ServiceType::OWN_PROCESS,
        start_type: ServiceStartType::AutoStart,
        error_control: ServiceErrorControl::Normal,
        executable_path: spec.program.clone(),
        launch_arguments: spec.arguments.clone(),
        dependencies: Vec::new(),
        account_name: Some(spec.account.clone().into()),
        account_password: None,
    };
    // Configuring a restart requires the right to start the service.
    let access = ServiceAccess::CHANGE_CONFIG | ServiceAccess::START;
    let created = manager(ServiceManagerAccess::CREATE_SERVICE)?.create_service(&info, access);
    let service = match created.map_err(io_error) {
        Err(error) if has_code(&error, &[ERROR_SERVICE_EXISTS]) => {
            let service = open(SERVICE_NAME, access)?;
            service.change_config(&info).map_err(io_error)?;
            service
        }
        created => created?,
    };
    event_log::register_source()?;
    let settings = [
        (
            "the description",
            service.set_description("Service discovery and service mesh"),
        ),
        (
            "the restart after a crash",
            service.update_failure_actions(restart_actions()),
        ),
        (
            "the restart after an error",
            service.set_failure_actions_on_non_crash_failures(true),
        ),
        (
            "the time limit at shutdown",
            service.set_preshutdown_timeout(STOP_TIMEOUT),
        ),
        (
            "the service SID",
            service.set_config_service_sid_info(ServiceSidType::Unrestricted),
        ),
    ];
    let warning = |(setting, result): (&str, windows_service::Result<()>)| {
        Some(format!("cannot set {setting}: {}", io_error(result.err()?)))
    };
    Ok(settings.into_iter().filter_map(warning).collect())
}

fn restart_actions() -> ServiceFailureActions {
    let restart = |seconds| ServiceAction {
        action_type: ServiceActionType::Restart,
        delay: Duration::from_secs(seconds),
    };
    ServiceFailureActions {
        reset_period: ServiceFailureResetPeriod::After(FAILURE_RESET),
        reboot_msg: None,
        command: None,
        actions: Some(RESTART_DELAYS_SECONDS.map(restart).into()),
    }
}

/// Removes weft's service. Its files remain.
pub fn uninstall() -> io::Result<()> {
    let service = open(SERVICE_NAME, ServiceAccess::DELETE)?;
    service.delete().map_err(io_error)?;
    event_log::remove_source();
    Ok(())
}

pub fn start() -> io::Result<()> {
    let service = open(SERVICE_NAME, ServiceAccess::START)?;
    service.start::<&str>(&[]).map_err(io_error)
}

/// Asks weft's service to stop, without waiting.
pub fn request_stop() -> io::Result<()> {
    match open(SERVICE_NAME, ServiceAccess::STOP)?
        .stop()
        .map_err(io_error)
    {
        Err(error) if !has_code(&error, &[ERROR_SERVICE_NOT_ACTIVE]) => Err(error),
        _ => Ok(()),
    }
}

/// Asks weft's service to reload its configuration, without waiting.
pub fn request_reload() -> io::Result<()> {
    let service = open(SERVICE_NAME, ServiceAccess::PAUSE_CONTINUE)?;
    let mut status = SERVICE_STATUS::default();
    let control = SERVICE_CONTROL_PARAMCHANGE;
    // SAFETY: the handle is open, and `status` is valid for writing.
    check(unsafe { ControlService(service.raw_handle(), control, &raw mut status) })
}

/// Fails if the service's directory exists and belongs to an untrusted account.
///
/// Any user can create directories in `%ProgramData%`, and could plant a configuration that runs commands as the
/// service.
pub fn check_directories(directories: &ServiceDirectories) -> io::Result<()> {
    let own_user = own_user()?;
    let ServiceDirectories {
        root,
        config,
        data,
        logs,
        ..
    } = directories;
    for path in [root, config, data, logs] {
        let list = match access_list(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            list => list.map_err(|error| with_path(path, &error))?,
        };
        if let Some(owner) = list.untrusted_owner(&own_user) {
            let take_over = format!("takeown /A /R /F {}", quoted(root));
            let message = format!(
                "{} belongs to the account {owner}, which could control the service; review its files, and run `{take_over}`",
                path.display()
            );
            return Err(io::Error::new(ErrorKind::PermissionDenied, message));
        }
    }
    Ok(())
}

/// Creates the log directory of a service that was installed by another tool, such as `sc.exe`.
pub(super) fn prepare_directories(directories: &ServiceDirectories) -> io::Result<()> {
    let created = private_dir().recursive(true).create(&directories.logs);
    check_directories(directories)?;
    created.map_err(|error| with_path(&directories.logs, &error))
}

/// Creates the service's directories, and restricts them to the service and the administrators. The service can read its
/// configuration, but not change it.
pub fn create_directories(directories: &ServiceDirectories) -> io::Result<()> {
    for (path, rights) in [
        (&directories.root, READ_ACCESS),
        (&directories.config, READ_ACCESS),
        (&directories.data, FULL_ACCESS),
        (&directories.logs, FULL_ACCESS),
    ] {
        let grant = AccessGrant {
            sid: SERVICE_SID.to_owned(),
            rights,
        };
        let descriptor = SecurityDescriptor::granting(&grant, true)?;
        match create_directory(path, &descriptor) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                check_directories(directories)?;
                descriptor.apply_to(path)
            }
            created => created,
        }
        .map_err(|error| with_path(path, &error))?;
    }
    Ok(())
}

fn manager(access: ServiceManagerAccess) -> io::Result<ServiceManager> {
    ServiceManager::local_computer(None::<&str>, ServiceManagerAccess::CONNECT | access)
        .map_err(io_error)
}

fn open(name: &str, access: ServiceAccess) -> io::Result<Service> {
    let manager = manager(ServiceManagerAccess::empty())?;
    manager.open_service(name, access).map_err(io_error)
}

fn io_error(error: windows_service::Error) -> io::Error {
    match error {
        windows_service::Error::Winapi(error) => error,
        other => io::Error::other(other),
    }
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
