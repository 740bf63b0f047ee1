//! Reads text files encoded as UTF-8 or UTF-16, with or without a byte-order mark.

use std::io::{self, Read};
use std::path::Path;

use weft_base::text_encoding::decode;

use super::hcl::SOURCE_SIZE_MAX_BYTES;

/// Reads a UTF-8 or UTF-16 file.
///
/// # Errors
///
/// Returns any I/O error. Returns [`io::ErrorKind::InvalidData`] if the file is larger than [`SOURCE_SIZE_MAX_BYTES`],
/// or if it is not valid text, in which case the message includes the position.
pub fn read_text(path: &Path) -> io::Result<String> {
    read_text_from(std::fs::File::open(path)?)
}

/// Reads a file that contains a single value, such as a token. Removes the byte-order mark and surrounding whitespace.
///
/// # Errors
///
/// Returns the same errors as [`read_text`].
pub fn read_value(path: &Path) -> io::Result<String> {
    Ok(read_text(path)?
        .trim_start_matches('\u{feff}')
        .trim()
        .to_owned())
}

/// Reads UTF-8 or UTF-16 text from a reader, such as standard input.
///
/// # Errors
///
/// Returns the same errors as [`read_text`].
pub fn read_text_from(source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    let limit = SOURCE_SIZE_MAX_BYTES as u64 + 1;
    source.take(limit).read_to_end(&mut bytes)?;
    let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
    if bytes.len() > SOURCE_SIZE_MAX_BYTES {
        let why = format!("the file is too long; the limit is {SOURCE_SIZE_MAX_BYTES} bytes");
        return Err(invalid(why));
    }
    decode(bytes).map_err(invalid)
}
