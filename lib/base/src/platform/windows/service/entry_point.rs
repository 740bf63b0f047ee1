//! The entry point of the program, which detects whether the service control manager has started the process.
//!
//! A service runs the same code as a console process. Its controls are delivered as signals, and what it writes to
//! standard error is reported if it fails.

use std::ffi::OsString;
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::windows::io::AsRawHandle as _;
use std::process::ExitCode;
use std::sync::{OnceLock, mpsc};
use std::thread::{self, JoinHandle};

use windows_service::service::{
    ServiceControl, ServiceControlAccept, ServiceExitCode, ServiceState, ServiceStatus, ServiceType,
};
use windows_service::service_control_handler::{self, ServiceControlHandlerResult};
use windows_service::{define_windows_service, service_dispatcher};
use windows_sys::Win32::System::Console::{STD_ERROR_HANDLE, SetStdHandle};

use super::super::processes::parent_program_name;
use super::super::signals::{Signal, raise};
use super::service_control::prepare_directories;
use super::{SERVICE_NAME, STOP_TIMEOUT, event_log, service_directories};
use crate::platform::private_file;

/// The stack of a main thread on Linux. Windows provides only one or two megabytes.
const MAIN_STACK_BYTES: usize = 8 << 20;
/// Amount of standard error that is kept. An entry of the event log holds about 31,000 characters.
const REPORT_BYTES_MAX: usize = 16_384;
/// The exit code of a Rust program that panics.
const PANIC_EXIT_CODE: u8 = 101;

/// Set if this process is a service.
static SERVICE_MAIN: OnceLock<fn() -> ExitCode> = OnceLock::new();
static SERVICE_EXIT_CODE: OnceLock<u8> = OnceLock::new();

enum ServiceEvent {
    StopRequested,
    Exited(u8),
}

pub fn run_main(main: fn() -> ExitCode) -> ExitCode {
    let parent = parent_program_name().unwrap_or_default();
    if !parent.eq_ignore_ascii_case("services.exe") {
        return run_with_large_stack(main).into();
    }
    SERVICE_MAIN.get_or_init(|| main);
    if let Err(error) = service_dispatcher::start(SERVICE_NAME, service_entry) {
        event_log::report_error(&format!(
            "cannot reach the service control manager: {error}"
        ));
    }
    SERVICE_EXIT_CODE.get().copied().unwrap_or(1).into()
}

#[must_use]
pub fn is_windows_service() -> bool {
    SERVICE_MAIN.get().is_some()
}

fn run_with_large_stack(main: fn() -> ExitCode) -> u8 {
    let thread = thread::Builder::new().name("main".to_owned());
    let code = match thread.stack_size(MAIN_STACK_BYTES).spawn(main) {
        Ok(thread) => thread.join().unwrap_or(PANIC_EXIT_CODE.into()),
        Err(_) => main(),
    };
    // `ExitCode` does not expose its number.
    (0..=u8::MAX)
        .find(|number| ExitCode::from(*number) == code)
        .unwrap_or(1)
}

define_windows_service!(service_entry, service_main);

fn service_main(_arguments: Vec<OsString>) {
    if let Err(error) = run_service() {
        event_log::report_error(&format!("cannot report the service's state: {error}"));
    }
}

fn run_service() -> windows_service::Result<()> {
    // There are at most two events: Windows sends no further control after a stop request.
    let (events, received) = mpsc::channel();
    let controls = events.clone();
    // Windows ignores the name for a service with its own process, so the service may be installed under any name.
    let manager = service_control_handler::register(SERVICE_NAME, move |control| {
        match control {
            ServiceControl::Stop | ServiceControl::Preshutdown => {
                let _ = controls.send(ServiceEvent::StopRequested);
            }
            ServiceControl::ParamChange => drop(raise(Signal::HUP)),
            ServiceControl::Interrogate => {}
            _ => return ServiceControlHandlerResult::NotImplemented,
        }
        ServiceControlHandlerResult::NoError
    })?;
    // Report `Running` at once. Joining can take any time, and Windows does not restart a service that fails to start.
    manager.set_service_status(status(ServiceState::Running, 0))?;
    thread::spawn(move || events.send(ServiceEvent::Exited(run_and_report_failure())));
    let code = loop {
        match received.recv() {
            Ok(ServiceEvent::StopRequested) => {
                manager.set_service_status(status(ServiceState::StopPending, 0))?;
                // During startup nothing listens, and the process ends at once, as it does after SIGTERM.
                if !raise(Signal::TERM) {
                    break 0;
                }
            }
            Ok(ServiceEvent::Exited(code)) => break code,
            Err(_) => break PANIC_EXIT_CODE,
        }
    };
    SERVICE_EXIT_CODE.get_or_init(|| code);
    manager.set_service_status(status(ServiceState::Stopped, code))
}

fn status(state: ServiceState, exit_code: u8) -> ServiceStatus {
    ServiceStatus {
        service_type: ServiceType::OWN_PROCESS,
        current_state: state,
        controls_accepted: if state == ServiceState::Running {
            ServiceControlAccept::STOP
                | ServiceControlAccept::PRESHUTDOWN
                | ServiceControlAccept::PARAM_CHANGE
        } else {
            ServiceControlAccept::empty()
        },
        exit_code: match exit_code {
            0 => ServiceExitCode::NO_ERROR,
            code => ServiceExitCode::ServiceSpecific(code.into()),
        },
        checkpoint: (state == ServiceState::StopPending).into(),
        wait_hint: STOP_TIMEOUT,
        process_id: None,
    }
}

/// Runs the program. If the program fails, writes the cause to the event log and to the failure file.
fn run_and_report_failure() -> u8 {
    let (Some(main), Some(directories)) = (SERVICE_MAIN.get(), service_directories()) else {
        return 1;
    };
    let capture = match prepare_directories(&directories).and_then(|()| ErrorCapture::start()) {
        Ok(capture) => capture,
        Err(error) => {
            event_log::report_error(&format!("weft cannot start: {error}"));
            return 1;
        }
    };
    let code = run_with_large_stack(*main);
    let written = capture.finish();
    if code == 0 {
        let _ = std::fs::remove_file(&directories.failure_file);
    } else {
        let report = format!("weft exited with code {code}.\n{written}");
        event_log::report_error(&report);
        let mut options = private_file();
        options.write(true).create(true).truncate(true);
        let file = options.open(&directories.failure_file);
        let _ = file.and_then(|mut file| file.write_all(report.as_bytes()));
    }
    code
}

/// Collects standard error, which a service does not have.
struct ErrorCapture {
    writer: PipeWriter,
    reader: JoinHandle<Vec<u8>>,
}

impl ErrorCapture {
    fn start() -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let reader = thread::Builder::new().spawn(|| read_tail(reader))?;
        // SAFETY: the handle remains open until `finish` has removed it.
        unsafe { SetStdHandle(STD_ERROR_HANDLE, writer.as_raw_handle()) };
        Ok(Self { writer, reader })
    }

    fn finish(self) -> String {
        // Hold the lock, so that no thread is writing to the handle as it is closed.
        let lock = io::stderr().lock();
        // SAFETY: a null handle means that the process has no standard error.
        unsafe { SetStdHandle(STD_ERROR_HANDLE, std::ptr::null_mut()) };
        drop(self.writer);
        drop(lock);
        String::from_utf8_lossy(&self.reader.join().unwrap_or_default()).into_owned()
    }
}

fn read_tail(mut reader: PipeReader) -> Vec<u8> {
    let mut tail = Vec::new();
    let mut buffer = [0; 4_096];
    while let Ok(length @ 1..) = reader.read(&mut buffer) {
        tail.extend_from_slice(&buffer[..length]);
        tail.drain(..tail.len().saturating_sub(REPORT_BYTES_MAX));
    }
    tail
}
