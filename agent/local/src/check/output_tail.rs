//! A bounded buffer that keeps the last bytes of a command's output and records how much was dropped.

use std::collections::VecDeque;

/// Maximum total output in bytes. A command that writes more is assumed to be misbehaving and is killed.
pub(crate) const TOTAL_OUTPUT_MAX_BYTES: u64 = 64 * 1024 * 1024;

/// The last `max` bytes of a command's output.
#[derive(Debug)]
pub struct OutputTail {
    kept: VecDeque<u8>,
    max: usize,
    total: u64,
}

impl OutputTail {
    pub fn new(max: usize) -> Self {
        Self {
            kept: VecDeque::new(),
            max,
            total: 0,
        }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.total += bytes.len() as u64;
        let bytes = &bytes[bytes.len().saturating_sub(self.max)..];
        let over = (self.kept.len() + bytes.len()).saturating_sub(self.max);
        self.kept.drain(..over);
        self.kept.extend(bytes);
    }

    pub fn exceeds_limit(&self) -> bool {
        self.total > TOTAL_OUTPUT_MAX_BYTES
    }

    /// Returns the retained output as a string of about `max` bytes at most. If output was dropped, the string is
    /// prefixed with Consul's truncation note.
    pub fn text(&self) -> String {
        let (front, back) = self.kept.as_slices();
        let bytes = [front, back].concat();
        let is_truncated = self.total > bytes.len() as u64;
        // Skip the leading continuation bytes of a truncated character. Other invalid UTF-8 is replaced with U+FFFD.
        let torn = bytes
            .iter()
            .take(3)
            .take_while(|byte| **byte & 0xc0 == 0x80);
        let bytes = &bytes[if is_truncated { torn.count() } else { 0 }..];
        let text = String::from_utf8_lossy(bytes);
        let text = &text[text.ceil_char_boundary(text.len().saturating_sub(self.max))..];
        if is_truncated {
            format!("Captured {} of {} bytes\n...\n{text}", self.max, self.total)
        } else {
            text.to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::OutputTail;

    fn check(max: usize, writes: &[&[u8]], shown: &str) {
        let mut tail = OutputTail::new(max);
        for bytes in writes {
            tail.push(bytes);
            assert!(tail.kept.len() <= max && tail.kept.capacity() <= 2 * max.max(8));
        }
        assert_eq!(tail.text(), shown, "{max} of {writes:?}");
    }

    #[test]
    fn tail_keeps_most_recent_bytes() {
        check(4, &[], "");
        check(4, &[b"ab", b"cd"], "abcd");
        check(4, &[b"ab", b"cde"], "Captured 4 of 5 bytes\n...\nbcde");
        check(4, &[b"abcdefgh", b"i"], "Captured 4 of 9 bytes\n...\nfghi");
        check(
            3,
            &["xñy".as_bytes(), b"z"],
            "Captured 3 of 5 bytes\n...\nyz",
        );
        check(4, &[b"\xff\xfe"], "\u{fffd}");
    }

    #[test]
    fn large_output_is_counted_without_growing_buffer() {
        let mut tail = OutputTail::new(16);
        let chunk = vec![b'y'; 1024 * 1024];
        for _ in 0..64 {
            tail.push(&chunk);
        }
        assert!(!tail.exceeds_limit() && tail.kept.capacity() < 64);
        tail.push(b"y");
        assert!(tail.exceeds_limit());
        assert!(tail.text().starts_with("Captured 16 of 67108865 bytes\n"));
    }
}
