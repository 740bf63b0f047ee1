//! Follows the chain of hashes from line to line.

use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

use super::lines::AuditLineReader;
use super::{AuditFault, AuditFaultKind, AuditReport};
use crate::line::{ChainPosition, VerifiedAuditLine};

/// Number of lines after a fault that are searched for the continuation of the chain.
pub(super) const LOOKAHEAD_LINES: usize = 1_000;

/// Verifies one file after the other.
#[derive(Default)]
pub(super) struct ChainVerifier {
    report: AuditReport,
    last: Option<VerifiedLinePlace>,
}

/// The last line that continues the chain.
struct VerifiedLinePlace {
    position: ChainPosition,
    file: PathBuf,
    line: u64,
}

impl VerifiedLinePlace {
    /// The number that the next line must have. A forged line can have any number.
    const fn next_sequence(&self) -> u64 {
        self.position.sequence.saturating_add(1)
    }
}

/// Why a line does not continue the chain.
#[derive(Clone, Copy)]
enum ChainBreak {
    /// The file ends in the middle of the line.
    CutOff,
    /// The line does not match its own hash.
    Changed,
    /// The first file begins with a line that follows another one.
    NoBeginning,
    /// The first line of a log, after lines of another one.
    OtherLog,
    /// Lines with lower numbers are missing.
    Gap { found: u64 },
    /// A later line continues the chain.
    Inserted,
    /// A line with this number was read long before.
    Repeated { found: u64 },
    /// The line before has the same number, and this one does not follow from it.
    PreviousInserted,
    /// The line has the right number but follows a different line.
    PreviousReplaced,
}

impl ChainBreak {
    const fn kind(self) -> AuditFaultKind {
        match self {
            Self::CutOff => AuditFaultKind::CutOff,
            Self::Changed | Self::PreviousReplaced => AuditFaultKind::Edited,
            Self::NoBeginning | Self::OtherLog | Self::Gap { .. } => AuditFaultKind::Missing,
            Self::Inserted | Self::Repeated { .. } | Self::PreviousInserted => {
                AuditFaultKind::Inserted
            }
        }
    }

    /// Whether the line before is the wrong one.
    const fn is_in_previous(self) -> bool {
        matches!(self, Self::PreviousInserted | Self::PreviousReplaced)
    }

    /// A sentence for users. `expected`: the number that the line should have.
    fn message(self, expected: u64) -> String {
        let text = match self {
            Self::CutOff => {
                "the file ends in the middle of the line; if a crash is the cause, the agent repairs it when it starts"
            }
            Self::Changed => {
                "the line does not match its hash: it was edited, or is not from an audit log"
            }
            Self::NoBeginning => {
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

    /// Reads a file up to its end or first fault.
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
            let found = if self.continues_in(&mut lines)? {
                ChainBreak::Inserted
            } else {
                found
            };
            self.report.fault = Some(self.fault(path, number, found));
            break;
        }
        Ok(())
    }

    /// The result. `paths`: all files, for a log without any line.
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

    /// Compares a line with the one before.
    fn check(&self, line: &VerifiedAuditLine<'_>) -> Option<ChainBreak> {
        let Some(last) = &self.last else {
            return (!line.begins_file()).then_some(ChainBreak::NoBeginning);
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

    /// Whether one of the next lines follows the last verified one. Then the lines between them were inserted.
    fn continues_in(&self, lines: &mut AuditLineReader<impl BufRead>) -> io::Result<bool> {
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
