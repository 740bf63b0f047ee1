//! Verifies the hash chain line by line.

use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

use super::lines::AuditLineReader;
use super::{AuditFault, AuditFaultKind, AuditReport};
use crate::line::{ChainPosition, VerifiedAuditLine};

/// Number of lines to scan after a fault, looking for a line that continues the chain.
pub(super) const LOOKAHEAD_LINES: usize = 1_000;

/// Verifies the hash chain across a sequence of files.
#[derive(Default)]
pub(super) struct ChainVerifier {
    report: AuditReport,
    last: Option<VerifiedLinePlace>,
}

/// Chain position and file location of the last verified line.
struct VerifiedLinePlace {
    position: ChainPosition,
    file: PathBuf,
    line: u64,
}

impl VerifiedLinePlace {
    /// Returns the expected sequence number of the next line. Saturates, because a forged line can contain any number.
    const fn next_sequence(&self) -> u64 {
        self.position.sequence.saturating_add(1)
    }
}

/// The reason why a line breaks the hash chain.
#[derive(Clone, Copy)]
enum ChainBreak {
    /// The file ends in the middle of the line.
    CutOff,
    /// The line does not match its own hash.
    Changed,
    /// The first file does not start with an `opened` line.
    MissingOpenedLine,
    /// The line starts a new log, although lines from a different log precede it.
    OtherLog,
    /// The sequence number is higher than expected, so preceding lines are missing.
    Gap { found: u64 },
    /// The line was inserted, because a later line continues the chain from the previous line.
    Inserted,
    /// The sequence number is lower than that of the previous line.
    Repeated { found: u64 },
    /// The previous line has the same sequence number, so it is considered to have been inserted.
    PreviousInserted,
    /// The sequence number is correct, but `prev_hash` does not match the previous line.
    PreviousReplaced,
}

impl ChainBreak {
    const fn kind(self) -> AuditFaultKind {
        match self {
            Self::CutOff => AuditFaultKind::CutOff,
            Self::Changed | Self::PreviousReplaced => AuditFaultKind::Edited,
            Self::MissingOpenedLine | Self::OtherLog | Self::Gap { .. } => AuditFaultKind::Missing,
            Self::Inserted | Self::Repeated { .. } | Self::PreviousInserted => {
                AuditFaultKind::Inserted
            }
        }
    }

    /// Returns `true` if the fault lies in the previous line rather than the current line.
    const fn is_in_previous(self) -> bool {
        matches!(self, Self::PreviousInserted | Self::PreviousReplaced)
    }

    /// Returns a human-readable description. `expected` is the sequence number that the line should have.
    fn message(self, expected: u64) -> String {
        let text = match self {
            Self::CutOff => {
                "the file ends in the middle of the line; if a crash is the cause, the agent repairs it when it starts"
            }
            Self::Changed => {
                "the line does not match its hash: it was edited, or is not from an audit log"
            }
            Self::MissingOpenedLine => {
                "lines before it were removed: a file begins with a line of the type \"opened\""
            }
            Self::OtherLog => {
                "another log begins here: verify the logs of different agents separately"
            }
            Self::Gap { found } => {
                let last = found - 1;
                return format!("lines {expected} to {last} of the log are missing before it");
            }
            Self::Inserted => {
                "the line was inserted: a later line continues the hash chain of the previous line"
            }
            Self::Repeated { found } => {
                return format!(
                    "the line was inserted: its number is {found} instead of {expected}"
                );
            }
            Self::PreviousInserted => "the line was inserted: the next line has the same number",
            Self::PreviousReplaced => {
                "the line was replaced: the next line follows a different line"
            }
        };
        text.to_owned()
    }
}

impl ChainVerifier {
    pub(super) fn has_fault(&self) -> bool {
        self.report.fault.is_some()
    }

    /// Verifies a file, stopping at the first fault.
    pub(super) fn read_file(&mut self, path: &Path, reader: impl BufRead) -> io::Result<()> {
        let mut lines = AuditLineReader::new(reader);
        while lines.advance()? {
            let found = match lines.line() {
                Some(line) => match self.check(&line) {
                    None => {
                        self.accept(path, lines.number, &line);
                        continue;
                    }
                    Some(found) => found,
                },
                None if lines.is_cut_off() => ChainBreak::CutOff,
                None => ChainBreak::Changed,
            };
            let number = lines.number;
            let found = if self.chain_resumes_later(&mut lines)? {
                ChainBreak::Inserted
            } else {
                found
            };
            self.report.fault = Some(self.fault(path, number, found));
            break;
        }
        Ok(())
    }

    /// Returns the final report. If the log has no lines, the fault is attributed to the first of `paths`.
    pub(super) fn finish(mut self, paths: &[PathBuf]) -> AuditReport {
        if let Some(last) = &self.last {
            self.report.last_sequence = last.position.sequence;
            self.report.last_hash = last.position.hash.to_string();
        } else if !self.has_fault() {
            self.report.fault = Some(AuditFault {
                file: paths.first().cloned().unwrap_or_default(),
                line: 1,
                kind: AuditFaultKind::Missing,
                message: "the file is empty, but an audit log has at least one line".to_owned(),
            });
        }
        self.report
    }

    /// Checks that `line` continues the chain from the previous line.
    fn check(&self, line: &VerifiedAuditLine<'_>) -> Option<ChainBreak> {
        let Some(last) = &self.last else {
            return (!line.begins_file()).then_some(ChainBreak::MissingOpenedLine);
        };
        let found = line.position.sequence;
        let expected = last.next_sequence();
        if found == expected {
            let follows = line.previous == last.position.hash;
            (!follows).then_some(ChainBreak::PreviousReplaced)
        } else if line.begins_log() {
            Some(ChainBreak::OtherLog)
        } else if found > expected {
            Some(ChainBreak::Gap { found })
        } else if found == last.position.sequence {
            Some(ChainBreak::PreviousInserted)
        } else {
            Some(ChainBreak::Repeated { found })
        }
    }

    fn accept(&mut self, path: &Path, number: u64, line: &VerifiedAuditLine<'_>) {
        let report = &mut self.report;
        let fields = &line.fields;
        report.events += u64::from(fields.event_type == "audit");
        report.missing_events = report.missing_events.saturating_add(fields.missing_events);
        report.incomplete_lines += u64::from(fields.incomplete_bytes > 0);
        report.to.clear();
        report.to.push_str(fields.created_at);
        match &mut self.last {
            Some(last) => {
                last.position = line.position;
                last.line = number;
                if last.file != path {
                    last.file = path.to_owned();
                }
            }
            None => {
                report.from = report.to.clone();
                report.first_sequence = line.position.sequence;
                self.last = Some(VerifiedLinePlace {
                    position: line.position,
                    file: path.to_owned(),
                    line: number,
                });
            }
        }
    }

    /// Returns `true` if an upcoming line continues the chain from the last verified line, which means that the lines
    /// in between were inserted.
    fn chain_resumes_later(&self, lines: &mut AuditLineReader<impl BufRead>) -> io::Result<bool> {
        let Some(last) = &self.last else {
            return Ok(false);
        };
        for _ in 0..LOOKAHEAD_LINES {
            if !lines.advance()? {
                break;
            }
            if lines
                .line()
                .is_some_and(|line| line.previous == last.position.hash)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn fault(&self, path: &Path, number: u64, found: ChainBreak) -> AuditFault {
        let last = self.last.as_ref();
        let expected = last.map_or(1, VerifiedLinePlace::next_sequence);
        let (file, line) = match last {
            Some(last) if found.is_in_previous() => (&*last.file, last.line),
            _ => (path, number),
        };
        AuditFault {
            file: file.to_owned(),
            line,
            kind: found.kind(),
            message: found.message(expected),
        }
    }
}
