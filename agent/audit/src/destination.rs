//! Where the lines of the audit log are written.

use std::io;

use weft_base::platform;
use weft_proto::ids::UnixMillis;

/// Writes up to this size to a pipe are not mixed with those of other writers (`PIPE_BUF` of Linux).
const PIPE_WRITE_BYTES: usize = 4_096;

/// A file or standard output.
pub(crate) trait AuditDestination: Send {
    /// Prepares for further lines, which may begin a new file. Returns whether the next line is the first of a file.
    /// Called only between two lines.
    fn prepare(&mut self, now: UnixMillis) -> io::Result<bool>;

    /// Writes the beginning of `data`. Returns its length, which is not 0.
    fn write(&mut self, data: &[u8]) -> io::Result<usize>;

    /// Returns once everything written is on disk.
    fn sync(&mut self) -> io::Result<()>;
}

/// Standard output, which the agent's own log uses too.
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

/// As many whole lines as one write keeps together, or a part of a longer line.
fn whole_lines(data: &[u8]) -> &[u8] {
    let fitting = &data[..data.len().min(PIPE_WRITE_BYTES)];
    let end = fitting.iter().rposition(|byte| *byte == b'\n');
    end.map_or(fitting, |end| &fitting[..=end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_on_standard_output_stay_whole() {
        let line = [&[b'x'; 999][..], b"\n"].concat();
        assert_eq!(whole_lines(&line.repeat(3)).len(), 3_000);
        assert_eq!(whole_lines(&line.repeat(9)).len(), 4_000);
        assert_eq!(whole_lines(&[b'x'; 9_000]).len(), PIPE_WRITE_BYTES);
        assert_eq!(whole_lines(b"x"), b"x");
    }
}
