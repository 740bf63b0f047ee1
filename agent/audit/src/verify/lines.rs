//! Reads an audit log line by line.
//!
//! Limits the line length, and supports files that an agent is still writing.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::time::Duration;

use crate::line::{LINE_BYTES_MAX, VerifiedAuditLine};

/// How long to wait for the agent to finish writing a partial line at the end of the file.
const COMPLETION_DELAY: Duration = Duration::from_millis(100);

/// Reads the lines of an audit log file.
pub(super) struct AuditLineReader<R> {
    reader: R,
    /// The current line, including its newline.
    text: Vec<u8>,
    /// 1-based number of the current line in the file.
    pub(super) number: u64,
}

impl<R: BufRead> AuditLineReader<R> {
    pub(super) fn new(reader: R) -> Self {
        Self {
            reader,
            text: Vec::new(),
            number: 0,
        }
    }

    /// Advances to the next line. Returns `false` at the end of the file.
    pub(super) fn advance(&mut self) -> io::Result<bool> {
        self.text.clear();
        let mut limited = self.reader.by_ref().take(LINE_BYTES_MAX as u64);
        limited.read_until(b'\n', &mut self.text)?;
        self.number += 1;
        Ok(!self.text.is_empty())
    }

    /// Parses the current line. Returns `None` if it is corrupt or was modified.
    pub(super) fn line(&self) -> Option<VerifiedAuditLine<'_>> {
        VerifiedAuditLine::parse(self.text.strip_suffix(b"\n")?)
    }

    /// Returns `true` if the file ends in the middle of the current line.
    pub(super) fn is_cut_off(&self) -> bool {
        !self.text.ends_with(b"\n") && self.text.len() < LINE_BYTES_MAX
    }
}

/// Reads a file that an agent may still be appending to, and reports progress through a callback.
pub(super) struct GrowingFileReader<'a> {
    file: File,
    /// True if the last byte read was a newline.
    is_line_complete: bool,
    /// Called with the number of bytes returned by each read.
    progress: &'a mut dyn FnMut(u64),
}

impl<'a> GrowingFileReader<'a> {
    pub(super) fn new(file: File, progress: &'a mut dyn FnMut(u64)) -> Self {
        Self {
            file,
            is_line_complete: true,
            progress,
        }
    }
}

impl Read for GrowingFileReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut length = self.file.read(buffer)?;
        if length == 0 && !self.is_line_complete {
            std::thread::sleep(COMPLETION_DELAY);
            length = self.file.read(buffer)?;
        }
        if let Some(last) = buffer[..length].last() {
            self.is_line_complete = *last == b'\n';
            (self.progress)(length as u64);
        }
        Ok(length)
    }
}
