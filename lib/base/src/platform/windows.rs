//! The Windows implementation. See the `unix` and `linux` modules for the documentation of each function.
//!
//! Interfaces that Windows lacks, such as Unix sockets, return [`std::io::ErrorKind::Unsupported`].
#![expect(unsafe_code, reason = "Windows APIs without a safe wrapper")]

mod commands;
mod files;
mod host;
mod job;
mod output;
mod packet_info;
mod private_files;
mod processes;
mod security;
mod service;
mod signals;
mod sockets;
#[cfg(test)]
mod tests;
mod unix_sockets;

use std::ffi::OsStr;
use std::io;
use std::os::windows::ffi::OsStrExt as _;

pub use commands::*;
pub use files::*;
pub use host::*;
pub use job::ProcessGroup;
pub use output::*;
pub use packet_info::*;
pub use private_files::*;
pub use processes::*;
pub use service::*;
pub use signals::{Signal, SignalListener};
pub use sockets::*;
pub use unix_sockets::*;

use super::{PlatformFeature, ShellSyntax};

pub const PLATFORM_NAME: &str = "Windows";
pub const UNSUPPORTED_FEATURES: &[PlatformFeature] = PlatformFeature::MISSING_ON_WINDOWS;
pub const SYSLOG_SOCKET: &str = "";
pub const URL_OPENER: &[&str] = &["rundll32.exe", "url.dll,FileProtocolHandler"];
pub const SHELL_SYNTAX: ShellSyntax = ShellSyntax::PowerShell;

/// Converts text to a null-terminated UTF-16 string.
fn wide(text: impl AsRef<OsStr>) -> io::Result<Vec<u16>> {
    let mut units: Vec<u16> = text.as_ref().encode_wide().collect();
    if units.contains(&0) {
        let message = "the name contains a null character";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    }
    units.push(0);
    Ok(units)
}

/// Converts the `BOOL` that a Windows function returned.
fn check(succeeded: i32) -> io::Result<()> {
    if succeeded == 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Converts the error code that a Windows function returned.
fn check_code(code: u32) -> io::Result<()> {
    if code != 0 {
        return Err(io::Error::from_raw_os_error(code.cast_signed()));
    }
    Ok(())
}

fn has_code(error: &io::Error, codes: &[u32]) -> bool {
    let code = error.raw_os_error();
    code.is_some_and(|code| codes.contains(&code.cast_unsigned()))
}

/// Returns the size of `T` as the integer type that Windows functions take.
const fn size_u32<T>() -> u32 {
    size_of::<T>() as u32
}

fn unavailable(what: &str) -> io::Error {
    let message = format!("{what} are not available on {PLATFORM_NAME}");
    io::Error::new(io::ErrorKind::Unsupported, message)
}

/// Quotes a path for a suggested PowerShell command.
fn quoted(path: &std::path::Path) -> String {
    let text = path.to_string_lossy();
    let plain = text.strip_prefix(r"\\?\").unwrap_or(&text);
    let quotes = ['\'', '\u{2018}', '\u{2019}', '\u{201a}', '\u{201b}'];
    let doubled = plain
        .chars()
        .flat_map(|c| std::iter::repeat_n(c, 1 + usize::from(quotes.contains(&c))));
    format!("'{}'", String::from_iter(doubled))
}
