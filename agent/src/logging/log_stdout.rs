//! Writes the log to standard output without letting a stalled reader block the agent.
//!
//! Test harnesses often read an agent's log up to a certain line and then stop reading. Writing to the full pipe would
//! block every task that logs, so lines are dropped instead and the number of dropped lines is reported.

use std::io::{self, Write};
use std::time::Duration;

use weft_base::platform::{OutputStream, PolledOutput};

/// Maximum time to wait for the reader to drain the pipe before dropping lines.
const READER_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of bytes that a writable pipe accepts without blocking (`PIPE_BUF` on Linux).
const CHUNK_BYTES: usize = 4_096;

/// A writer that drops lines while the output is full.
pub(crate) struct BoundedOutput<F> {
    output: PolledOutput<F>,
    timeout: Duration,
    /// Lines dropped since the last successful write.
    dropped_lines: u64,
}

impl<F: OutputStream> BoundedOutput<F> {
    pub(crate) fn new(output: F) -> io::Result<Self> {
        Ok(Self {
            output: PolledOutput::new(output)?,
            timeout: READER_TIMEOUT,
            dropped_lines: 0,
        })
    }

    /// Returns `true` if [`CHUNK_BYTES`] bytes can be written without blocking, waiting up to the reader timeout.
    fn has_room(&self) -> bool {
        // After the first dropped line, do not wait for the reader again.
        let timeout = if self.dropped_lines == 0 {
            self.timeout
        } else {
            Duration::ZERO
        };
        self.output.wait_until_writable(timeout)
    }

    /// Returns whether the whole line was written.
    fn write_if_room(&self, line: &[u8]) -> io::Result<bool> {
        for chunk in line.chunks(CHUNK_BYTES) {
            let mut rest = chunk;
            while !rest.is_empty() {
                if !self.has_room() {
                    return Ok(false);
                }
                match self.output.write(rest) {
                    Ok(written) => rest = rest.get(written..).unwrap_or_default(),
                    Err(error)
                        if matches!(
                            error.kind(),
                            io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock
                        ) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(true)
    }
}

impl<F: OutputStream> Write for BoundedOutput<F> {
    /// Writes one complete line. A dropped line is reported as written.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.dropped_lines > 0 {
            let note = format!(
                "... {} lines dropped: the output was not read\n",
                self.dropped_lines
            );
            if !self.write_if_room(note.as_bytes())? {
                self.dropped_lines += 1;
                return Ok(line.len());
            }
            self.dropped_lines = 0;
        }
        if !self.write_if_room(line)? {
            self.dropped_lines += 1;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn stalled_reader_causes_lines_to_be_dropped_and_counted() {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut output = BoundedOutput::new(writer).unwrap();
        output.timeout = Duration::from_millis(1);
        // Write far more than the pipe's capacity.
        for number in 0..100_000 {
            let line = format!("line {number}\n");
            output.write_all(line.as_bytes()).unwrap();
        }
        assert!(output.dropped_lines > 0);
        let mut seen = vec![0; 1 << 20];
        let length = reader.read(&mut seen).unwrap();
        let seen_before = String::from_utf8_lossy(&seen[..length]).into_owned();
        assert!(seen_before.starts_with("line 0\nline 1\n"));
        output.write_all(b"later\n").unwrap();
        drop(output);
        let mut rest = String::new();
        reader.read_to_string(&mut rest).unwrap();
        assert!(
            rest.contains(" lines dropped: the output was not read\nlater\n"),
            "{rest}"
        );
    }

    #[test]
    fn write_fails_when_reader_is_closed() {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let error = BoundedOutput::new(writer)
            .unwrap()
            .write(b"line\n")
            .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
    }
}
