//! macOS: the portable implementations, and the calls that must differ from them.

use std::fs::File;
use std::io;

pub use super::portable::*;

/// The platform's name in messages.
pub const PLATFORM_NAME: &str = "macOS";
/// Where the syslog daemon listens.
pub const SYSLOG_SOCKET: &str = "/var/run/syslog";
/// The program that opens a URL in the user's browser.
pub const URL_OPENER: &str = "open";

/// Makes the content of the file durable. After an error the content is undefined, and the call must not be retried.
///
/// On macOS, `fsync` leaves the data in the drive's cache. The standard library's `File::sync_all` and `File::sync_data`,
/// which weft uses for directories and small files, issue `F_FULLFSYNC` too.
pub fn sync_data(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fcntl_fullfsync(file)?)
}
