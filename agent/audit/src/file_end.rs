//! Finds the last line of a file without reading the whole file.

use std::fs::File;
use std::io;

use weft_base::platform;

use super::line::LINE_BYTES_MAX;

/// Size of the blocks in which the file is read backwards.
const BLOCK_BYTES: u64 = 64 << 10;

/// The last complete line of a file.
pub(crate) struct AuditFileEnd {
    /// The last line, without its newline. Empty if the file has no complete line.
    pub(crate) last_line: Vec<u8>,
    /// Length of the file up to and including the last complete line. After a crash, a partial line may follow.
    pub(crate) length: u64,
}

impl AuditFileEnd {
    pub(crate) fn read(file: &File) -> io::Result<Self> {
        let length = line_start(file, file.metadata()?.len())?;
        let Some(end) = length.checked_sub(1) else {
            return Ok(Self {
                last_line: Vec::new(),
                length: 0,
            });
        };
        // Read at most `LINE_BYTES_MAX` bytes, because a longer line cannot be a valid audit line.
        let start = line_start(file, end)?.max(end.saturating_sub(LINE_BYTES_MAX as u64));
        let mut last_line = vec![0; (end - start) as usize];
        platform::read_exact_at(file, &mut last_line, start)?;
        Ok(Self { last_line, length })
    }
}

/// Returns the offset just after the last newline before `end`, or 0 if there is no newline.
fn line_start(file: &File, mut end: u64) -> io::Result<u64> {
    let mut block = vec![0; BLOCK_BYTES as usize];
    while end > 0 {
        let start = end.saturating_sub(BLOCK_BYTES);
        let part = &mut block[..(end - start) as usize];
        platform::read_exact_at(file, part, start)?;
        if let Some(at) = part.iter().rposition(|byte| *byte == b'\n') {
            return Ok(start + at as u64 + 1);
        }
        end = start;
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end_of(content: &[u8]) -> (Vec<u8>, u64) {
        let mut file = tempfile::tempfile().unwrap();
        io::Write::write_all(&mut file, content).unwrap();
        let end = AuditFileEnd::read(&file).unwrap();
        (end.last_line, end.length)
    }

    #[test]
    fn finds_last_complete_line() {
        for (content, line, length) in [
            ("", "", 0),
            ("half", "", 0),
            ("\n", "", 1),
            ("one\n", "one", 4),
            ("one\ntwo\n", "two", 8),
            ("one\ntwo\nhalf", "two", 8),
        ] {
            assert_eq!(end_of(content.as_bytes()), (line.into(), length));
        }
    }

    #[test]
    fn trailing_zeros_from_power_failure_are_ignored() {
        let content = [&b"one\ntwo\n"[..], &[0; 300_000]].concat();
        assert_eq!(end_of(&content), (b"two".to_vec(), 8));
    }

    #[test]
    fn finds_line_spanning_multiple_blocks() {
        let line = vec![b'x'; 100_000];
        let content = [&b"one\n"[..], &line, b"\n"].concat();
        assert_eq!(end_of(&content), (line, 100_005));
    }
}
