//! Support for response heads with bare LF line endings, which CGI scripts often produce (RFC 9112 §2.2).
//!
//! The head is rewritten with CRLF, so that no client can interpret it differently. Requests and bodies are never
//! modified.

use bytes::BytesMut;

/// Replaces bare LF with CRLF in the (possibly incomplete) head at the start of `input`. Returns `true` if anything was
/// changed.
#[cold]
pub(super) fn add_missing_returns(input: &mut BytesMut) -> bool {
    let mut repaired = BytesMut::with_capacity(input.len());
    let mut is_in_head = true;
    for line in input.split_inclusive(|byte| *byte == b'\n') {
        match line.strip_suffix(b"\n").filter(|_| is_in_head) {
            Some(text) => {
                let text = text.strip_suffix(b"\r").unwrap_or(text);
                repaired.extend_from_slice(text);
                repaired.extend_from_slice(b"\r\n");
                is_in_head = !text.is_empty();
            }
            None => repaired.extend_from_slice(line),
        }
    }
    std::mem::replace(input, repaired).len() < input.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_endings_are_fixed_only_in_head_for_any_input_split() {
        let sent = b"HTTP/1.1 200 OK\r\nA: b\nC: d\r\n\nlate\n\r\n\r\n";
        for cut in 0..sent.len() {
            let mut input = BytesMut::from(&sent[..cut]);
            let first = add_missing_returns(&mut input);
            input.extend_from_slice(&sent[cut..]);
            assert!(add_missing_returns(&mut input) || first);
            assert_eq!(
                input,
                "HTTP/1.1 200 OK\r\nA: b\r\nC: d\r\n\r\nlate\n\r\n\r\n"
            );
            assert!(!add_missing_returns(&mut input));
        }
    }
}
