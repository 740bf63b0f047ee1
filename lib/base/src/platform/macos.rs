//! The macOS implementation, which reuses the portable implementation with a few overrides.

use std::fs::File;
use std::io;

pub use super::portable::*;

/// The platform name used in messages.
pub const PLATFORM_NAME: &str = "macOS";
/// Path of the syslog daemon's socket.
pub const SYSLOG_SOCKET: &str = "/var/run/syslog";
/// The command that opens a URL in the user's browser.
pub const URL_OPENER: &[&str] = &["open"];

/// Flushes the file's contents to disk. After an error, the contents are undefined and the call must not be retried.
///
/// Uses `F_FULLFSYNC`, because on macOS `fsync` leaves data in the drive's cache. The standard library's
/// `File::sync_all` and `File::sync_data`, which weft uses for directories and small files, also issue `F_FULLFSYNC`.
pub fn sync_data(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fcntl_fullfsync(file)?)
}
