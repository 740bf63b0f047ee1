//! Writes errors to the Application event log.

use std::io;
use std::ptr::null;

use windows_registry::LOCAL_MACHINE;
use windows_sys::Win32::System::EventLog::{
    DeregisterEventSource, EVENTLOG_ERROR_TYPE, RegisterEventSourceW, ReportEventW,
};

use super::super::wide;
use super::SERVICE_NAME;

const SOURCES_KEY: &str = r"SYSTEM\CurrentControlSet\Services\EventLog\Application";
/// Event Viewer formats an event with a message table. This program's table prints the text of events 1 to 1000
/// unchanged.
const MESSAGE_FILE: &str = r"%SystemRoot%\System32\EventCreate.exe";
const FAILURE_EVENT_ID: u32 = 1;

pub(super) fn register_source() -> io::Result<()> {
    let source = LOCAL_MACHINE.create(format!(r"{SOURCES_KEY}\{SERVICE_NAME}"))?;
    source.set_expand_string("EventMessageFile", MESSAGE_FILE)?;
    Ok(source.set_u32("TypesSupported", EVENTLOG_ERROR_TYPE.into())?)
}

/// Ignores errors, because the source may never have been registered.
pub(super) fn remove_source() {
    let sources = LOCAL_MACHINE.create(SOURCES_KEY);
    let _ = sources.and_then(|sources| sources.remove_tree(SERVICE_NAME));
}

/// Ignores errors, because a service has no other place to report them.
pub(super) fn report_error(message: &str) {
    let (Ok(name), Ok(message)) = (wide(SERVICE_NAME), wide(message.replace('\0', ""))) else {
        return;
    };
    let strings = [message.as_ptr()];
    // SAFETY: the strings are null-terminated, and their number is passed with them.
    unsafe {
        let source = RegisterEventSourceW(null(), name.as_ptr());
        if source.is_null() {
            return;
        }
        ReportEventW(
            source,
            EVENTLOG_ERROR_TYPE,
            0,
            FAILURE_EVENT_ID,
            std::ptr::null_mut(),
            1,
            0,
            strings.as_ptr(),
            null(),
        );
        DeregisterEventSource(source);
    }
}
