//! Verifies the hash chain across the files of an audit log.
//!
//! Sorts the files into log order and reports the first point at which the chain breaks. Files are never modified, and
//! only one line is held in memory at a time.

mod chain;
mod lines;
#[cfg(test)]
mod tests;

#[cfg(test)]
pub(crate) use self::tests::verify_text;

use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use self::chain::{ChainVerifier, LOOKAHEAD_LINES};
use self::lines::{AuditLineReader, GrowingFileReader};

/// Size of the read buffer.
const READ_BYTES: usize = 256 << 10;

/// Summary of an audit log up to its first fault.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditReport {
    /// Number of recorded requests.
    pub events: u64,
    /// RFC 3339 timestamps of the first and last lines. Empty if the log has no lines.
    pub from: String,
    pub to: String,
    /// Sequence numbers of the first and last lines across all files.
    pub first_sequence: u64,
    pub last_sequence: u64,
    /// Hash of the last line. The next line appended to the log contains it as `prev_hash`.
    pub last_hash: String,
    /// Number of events that the agent dropped, according to the log's `missing` lines.
    pub missing_events: u64,
    /// Number of partial lines left by killed agents, according to the log's `resumed` lines.
    pub incomplete_lines: u64,
    /// The first fault found, or `None` if the log is intact.
    pub fault: Option<AuditFault>,
}

/// The first point at which an audit log fails verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditFault {
    pub file: PathBuf,
    /// 1-based line number within the file.
    pub line: u64,
    pub kind: AuditFaultKind,
    /// Human-readable description of the fault.
    pub message: String,
}

/// The way in which an audit log was modified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditFaultKind {
    /// The line was edited or is not an audit log line.
    Edited,
    /// Preceding lines were removed, or the file containing them was not provided.
    Missing,
    /// The line was inserted or moved.
    Inserted,
    /// The file ends in the middle of the line.
    CutOff,
}

impl AuditFaultKind {
    /// Returns the name used in CLI output.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Edited => "edited",
            Self::Missing => "missing",
            Self::Inserted => "inserted",
            Self::CutOff => "cut_off",
        }
    }
}

/// Error returned when an audit log file cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {path}")]
pub struct AuditReadError {
    pub path: PathBuf,
    #[source]
    pub cause: io::Error,
}

/// Verifies the files of one audit log, which may be given in any order. `progress` is called with the number of bytes
/// in each read.
///
/// Returns an error only if a file cannot be read. Verification failures are reported in [`AuditReport::fault`].
pub fn verify(
    paths: &[PathBuf],
    progress: &mut dyn FnMut(u64),
) -> Result<AuditReport, AuditReadError> {
    let mut chain = ChainVerifier::default();
    for path in sort_by_sequence(paths)? {
        let read = File::open(path).and_then(|file| {
            let file = GrowingFileReader::new(file, progress);
            chain.read_file(path, BufReader::with_capacity(READ_BYTES, file))
        });
        read.map_err(|cause| unreadable(path, cause))?;
        if chain.has_fault() {
            break;
        }
    }
    Ok(chain.finish(paths))
}

fn unreadable(path: &Path, cause: io::Error) -> AuditReadError {
    AuditReadError {
        path: path.to_owned(),
        cause,
    }
}

/// Sorts the files by the sequence number of their first line, and removes duplicate paths.
fn sort_by_sequence(paths: &[PathBuf]) -> Result<Vec<&Path>, AuditReadError> {
    let mut files = Vec::with_capacity(paths.len());
    for path in paths {
        let begin = first_intact_line(path).map_err(|cause| unreadable(path, cause))?;
        files.push((begin, path.as_path()));
    }
    files.sort();
    files.dedup();
    Ok(files.into_iter().map(|(_, path)| path).collect())
}

/// Returns the sequence number and timestamp of the file's first intact line.
fn first_intact_line(path: &Path) -> io::Result<(u64, String)> {
    let mut lines = AuditLineReader::new(BufReader::new(File::open(path)?));
    for _ in 0..LOOKAHEAD_LINES {
        if !lines.advance()? {
            break;
        }
        if let Some(line) = lines.line() {
            return Ok((line.position.sequence, line.fields.created_at.to_owned()));
        }
    }
    // Sort a file with no intact line last, so that the chain across the other files is verified first.
    Ok((u64::MAX, String::new()))
}
