//! Writes the log to the local syslog daemon (`enable_syslog`).
//!
//! Writes never block: a line is dropped if the daemon's socket buffer is full. See RFC 3164, section 4.1.

use std::io::{self, Write};
use std::path::PathBuf;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;
use weft_base::platform::{self, UnixDatagram};

/// Path of the syslog daemon's socket.
pub(super) const SOCKET: &str = platform::SYSLOG_SOCKET;

pub(super) struct SyslogOutput {
    socket: UnixDatagram,
    /// Path of the daemon's socket. Each line is sent to this path without connecting, so that logging continues after
    /// the daemon restarts.
    path: PathBuf,
    facility: u8,
}

impl SyslogOutput {
    pub(super) fn new(path: PathBuf, facility: u8) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket,
            path,
            facility,
        })
    }

    fn line(&self, level: Level) -> SyslogLine<'_> {
        let severity = match level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 5,
            Level::DEBUG => 6,
            Level::TRACE => 7,
        };
        SyslogLine {
            output: self,
            priority: self.facility * 8 + severity,
        }
    }
}

impl<'a> MakeWriter<'a> for SyslogOutput {
    type Writer = SyslogLine<'a>;

    fn make_writer(&'a self) -> Self::Writer {
        self.line(Level::INFO)
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Self::Writer {
        self.line(*event.level())
    }
}

pub(super) struct SyslogLine<'a> {
    output: &'a SyslogOutput,
    priority: u8,
}

impl Write for SyslogLine<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // Use Consul's tag, so that existing syslog rules continue to match.
        let mut message =
            format!("<{}>consul[{}]: ", self.priority, std::process::id()).into_bytes();
        message.extend_from_slice(line.trim_ascii_end());
        let _ = self.output.socket.send_to(&message, &self.output.path);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_combines_facility_and_level() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let output = SyslogOutput::new(path.clone(), 16).unwrap();
        output
            .line(Level::INFO)
            .write_all(b"before the daemon runs\n")
            .unwrap();
        let daemon = UnixDatagram::bind(path).unwrap();
        output
            .line(Level::WARN)
            .write_all(b"disk is full\n")
            .unwrap();
        let mut message = [0; 100];
        let length = daemon.recv(&mut message).unwrap();
        assert_eq!(
            message[..length],
            *format!("<132>consul[{}]: disk is full", std::process::id()).as_bytes()
        );
    }
}
