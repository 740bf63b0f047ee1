//! Decodes text files as editors and shells save them. Windows PowerShell, for example, writes UTF-16.
//!
//! Other encodings are rejected with an error that describes the invalid bytes. Legacy code pages are not guessed,
//! because each maps the same byte to a different character.

use std::io::{self, Read};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Decodes UTF-8 or UTF-16. A byte-order mark of UTF-8 is kept. The error describes the invalid bytes.
pub fn decode(bytes: Vec<u8>) -> Result<String, String> {
    match bytes.as_slice() {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            Err("the file is saved as UTF-32; save it as UTF-8".to_owned())
        }
        [0xff, 0xfe, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => utf16(text, u16::from_be_bytes),
        // Detect UTF-16 without a byte-order mark by the zero byte in the first ASCII character. A valid UTF-8
        // configuration never starts with such a byte.
        [1..=0xff, 0, ..] => utf16(&bytes, u16::from_le_bytes),
        [0, 1..=0xff, ..] => utf16(&bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }
}

/// Reads all text from `source`, without a byte-order mark.
pub fn read_to_string(mut source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes)?;
    let mut text = decode(bytes).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
    if text.starts_with(BYTE_ORDER_MARK) {
        text.remove(0);
    }
    Ok(text)
}

/// Converts text that starts with a byte-order mark to UTF-8 without the mark. Any other content, which may be binary, is
/// returned unchanged.
#[must_use]
pub fn without_byte_order_mark(mut bytes: Vec<u8>) -> Vec<u8> {
    match bytes.as_slice() {
        [0xef, 0xbb, 0xbf, ..] => {
            bytes.drain(..3);
            bytes
        }
        [0xff, 0xfe, text @ ..] => utf16(text, u16::from_le_bytes).map_or(bytes, Vec::from),
        [0xfe, 0xff, text @ ..] => utf16(text, u16::from_be_bytes).map_or(bytes, Vec::from),
        _ => bytes,
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    match text {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => Err("the file starts as UTF-16 but is damaged; save it as UTF-8".to_owned()),
    }
}

fn utf8(bytes: Vec<u8>) -> Result<String, String> {
    String::from_utf8(bytes).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        let (before, from) = error.as_bytes().split_at(at);
        let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        let byte = from.first().copied().unwrap_or_default();
        format!(
            "line {line} has the byte 0x{byte:02X}, which is not UTF-8: the file is saved in \
             another encoding, such as Windows-1252; save it as UTF-8"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_and_utf16_with_and_without_bom() {
        let text = "owner = \"Zoë 🦀\"\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let in_order = |order: fn(u16) -> [u8; 2]| -> Vec<u8> {
            units.iter().flat_map(|unit| order(*unit)).collect()
        };
        let little = in_order(u16::to_le_bytes);
        let big = in_order(u16::to_be_bytes);
        for bytes in [
            text.as_bytes().to_vec(),
            [&[0xff, 0xfe][..], &little[..]].concat(),
            [&[0xfe, 0xff][..], &big[..]].concat(),
            little,
            big,
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok(text));
        }
        assert_eq!(decode(Vec::new()).as_deref(), Ok(""));
    }

    #[test]
    fn byte_order_mark_is_removed_and_binary_content_is_kept() {
        for marked in [
            &b"\xef\xbb\xbfk\r\n"[..],
            b"\xff\xfek\0\r\0\n\0",
            b"\xfe\xff\0k\0\r\0\n",
        ] {
            assert_eq!(without_byte_order_mark(marked.to_vec()), b"k\r\n");
            assert_eq!(read_to_string(marked).unwrap(), "k\r\n");
        }
        for binary in [&b"k\0\x01\0"[..], b"\xff\xfe\x00"] {
            assert_eq!(without_byte_order_mark(binary.to_vec()), binary);
        }
    }

    #[test]
    fn invalid_encodings_produce_descriptive_errors() {
        for (bytes, expected) in [
            (&b"a = 1\nb = \"Zo\xeb\"\n"[..], "line 2 has the byte 0xEB"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"\xff\xfea\0b", "is damaged"),
            (b"\xff\xfe\x00\xd8a\0", "is damaged"),
        ] {
            let error = decode(bytes.to_vec()).unwrap_err();
            assert!(error.contains(expected), "{error}");
            assert!(error.contains("save it as UTF-8"), "{error}");
        }
    }
}
