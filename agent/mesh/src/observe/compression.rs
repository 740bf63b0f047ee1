//! Compresses traffic records, which repeat the same service names and routes many times.

use std::io::{Read as _, Write as _};

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;

/// Maximum size of a decompressed record, which protects against a crafted file.
const DECOMPRESSED_BYTES_MAX: u64 = 16 << 20;

pub(super) fn compress(bytes: &[u8]) -> Vec<u8> {
    // The encoder allocates large tables, which an idle agent does not need.
    if bytes.is_empty() {
        return Vec::new();
    }
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::new(3));
    let compressed = encoder.write_all(bytes).and_then(|()| encoder.finish());
    compressed.expect("writing to a vector cannot fail")
}

/// Returns `None` if `compressed` is not a result of [`compress`].
pub(super) fn decompress(compressed: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    if !compressed.is_empty() {
        let mut decoder = DeflateDecoder::new(compressed).take(DECOMPRESSED_BYTES_MAX);
        decoder.read_to_end(&mut bytes).ok()?;
    }
    Some(bytes)
}
