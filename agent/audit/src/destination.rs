//! Output destinations for the audit log.

use std::io;

use weft_base::platform;
use weft_proto::ids::UnixMillis;

/// Maximum size of an atomic write to a pipe (`PIPE_BUF` on Linux).
const PIPE_WRITE_BYTES: usize = 4_096;

/// A destination for audit log lines: either a file or standard output.
pub(crate) trait AuditDestination: Send {
    /// Prepares the destination for more lines, rotating the file if needed. Returns `true` if the next line will be
    /// the first in its file. Called only at line boundaries.
    fn prepare(&mut self, now: UnixMillis) -> io::Result<bool>;

    /// Writes a prefix of `data` and returns the number of bytes written, which is never 0.
    fn write(&mut self, data: &[u8]) -> io::Result<usize>;

    /// Blocks until all written data is on disk.
    fn sync(&mut self) -> io::Result<()>;
}

/// Writes audit lines to standard output, which is shared with the agent's regular log.
#[derive(Default)]
pub(crate) struct AuditStandardOutput {
    has_lines: bool,
}

impl AuditDestination for AuditStandardOutput {
    fn prepare(&mut self, _now: UnixMillis) -> io::Result<bool> {
        Ok(!std::mem::replace(&mut self.has_lines, true))
    }

    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        platform::write_unbuffered(io::stdout(), whole_lines(data))
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns as many complete lines from the start of `data` as fit in one atomic write. If the first line is too long,
/// returns the part that fits.
fn whole_lines(data: &[u8]) -> &[u8] {
    let fitting = &data[..data.len().min(PIPE_WRITE_BYTES)];
    let end = fitting.iter().rposition(|byte| *byte == b'\n');
    end.map_or(fitting, |end| &fitting[..=end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stdout_writes_are_split_at_line_boundaries() {
        let line = [&[b'x'; 999][..], b"\n"].concat();
        assert_eq!(whole_lines(&line.repeat(3)).len(), 3_000);
        assert_eq!(whole_lines(&line.repeat(9)).len(), 4_000);
        assert_eq!(whole_lines(&[b'x'; 9_000]).len(), PIPE_WRITE_BYTES);
        assert_eq!(whole_lines(b"x"), b"x");
    }
}
