//! Compresses responses with gzip.
//!
//! Decides which responses to compress and limits the number of concurrent encoders. Each chunk of a streaming body is
//! flushed immediately. See RFC 9110 §8.4 and §12.5.3.

use std::io::Write as _;
use std::sync::LazyLock;

use flate2::Compression;
use flate2::write::GzEncoder;
use weft_catalog::config_entry::filters::CompressionFilter;

use crate::concurrency::{ConcurrencyLimit, ConcurrencyPermit};
use crate::http::head::{BodyLength, ResponseHead, header_value};

/// Default minimum body length for compression. Shorter responses barely shrink.
const MIN_LENGTH: u32 = 256;
/// Content types that are compressed by default.
pub const CONTENT_TYPES: [&str; 11] = [
    "application/javascript",
    "application/json",
    "application/wasm",
    "application/xhtml+xml",
    "application/xml",
    "image/svg+xml",
    "text/css",
    "text/html",
    "text/javascript",
    "text/plain",
    "text/xml",
];
/// Per-process limit on concurrent encoders, each of which uses about 300 KiB. Responses above the limit are sent
/// uncompressed.
static ENCODERS: LazyLock<ConcurrencyLimit> = LazyLock::new(|| ConcurrencyLimit::new(256));

/// Criteria for compressing the responses of a route.
#[derive(Debug)]
pub struct CompressionPolicy {
    pub min_length: u32,
    pub content_types: Vec<String>,
}

/// Compresses one body.
pub struct BodyEncoder {
    gzip: GzEncoder<Vec<u8>>,
    _permit: ConcurrencyPermit,
}

impl CompressionPolicy {
    #[must_use]
    pub fn new(plan: &CompressionFilter) -> Self {
        Self {
            min_length: if plan.min_length == 0 {
                MIN_LENGTH
            } else {
                plan.min_length
            },
            content_types: if plan.content_types.is_empty() {
                CONTENT_TYPES.map(str::to_owned).into()
            } else {
                plan.content_types.clone()
            },
        }
    }

    /// Returns an encoder for the response body, or `None` if the response should be sent uncompressed.
    #[must_use]
    pub fn encoder(&self, head: &ResponseHead, bytes: &[u8]) -> Option<Box<BodyEncoder>> {
        let is_long = match head.length {
            BodyLength::None => false,
            BodyLength::Bytes(length) => length >= u64::from(self.min_length),
            BodyLength::Chunked | BodyLength::UntilClose => true,
        };
        let header = |name| header_value(&head.fields, bytes, name);
        let kind = header("content-type")?
            .split(|byte| *byte == b';')
            .next()?
            .trim_ascii();
        let is_fixed = header("cache-control")
            .is_some_and(|text| items(text).any(|item| item.eq_ignore_ascii_case(b"no-transform")));
        // Do not compress 206 responses, because their byte ranges refer to the uncompressed body.
        let is_suitable = is_long
            && !is_fixed
            && head.status != 206
            && header("content-encoding").is_none()
            && self
                .content_types
                .iter()
                .any(|known| is_of_type(kind, known));
        let permit = is_suitable.then(|| ENCODERS.try_acquire())??;
        Some(Box::new(BodyEncoder {
            gzip: GzEncoder::new(Vec::new(), Compression::new(3)),
            _permit: permit,
        }))
    }
}

impl BodyEncoder {
    /// Compresses and flushes a chunk of the body, so that the client can decode the chunk immediately.
    pub fn encode(&mut self, part: &[u8]) -> Vec<u8> {
        // Writing to a `Vec` cannot fail.
        let _ = self.gzip.write_all(part).and_then(|()| self.gzip.flush());
        std::mem::take(self.gzip.get_mut())
    }

    /// Finishes the gzip stream and returns the remaining bytes.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.gzip.finish().unwrap_or_default()
    }
}

/// Returns `true` if the media type `kind` matches `pattern`, which is an exact type or a wildcard such as `text/*`.
fn is_of_type(kind: &[u8], pattern: &str) -> bool {
    let (compared, name) = match pattern.strip_suffix('*') {
        Some(group) => (kind.get(..group.len()), group),
        None => (Some(kind), pattern),
    };
    compared.is_some_and(|kind| kind.eq_ignore_ascii_case(name.as_bytes()))
}

/// Returns `true` if the given `Accept-Encoding` value allows gzip.
#[must_use]
pub fn accepts_gzip(header: &[u8]) -> bool {
    let is_wanted = |coding: &str| {
        items(header).find_map(|item| {
            let item = std::str::from_utf8(item).ok()?;
            let (name, weight) = item.split_once(';').unwrap_or((item, "q=1"));
            let weight = weight
                .split_once('=')
                .and_then(|(_, weight)| weight.trim().parse::<f32>().ok());
            name.trim()
                .eq_ignore_ascii_case(coding)
                .then(|| weight.is_some_and(|weight| weight > 0.0))
        })
    };
    is_wanted("gzip")
        .or_else(|| is_wanted("*"))
        .unwrap_or_default()
}

fn items(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    list.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_is_accepted_when_listed_with_nonzero_quality() {
        for (header, expected) in [
            ("gzip, deflate, br", true),
            ("br;q=1, GZIP; q=0.5", true),
            ("*", true),
            ("*, gzip;q=0", false),
            ("identity", false),
            ("", false),
        ] {
            assert_eq!(accepts_gzip(header.as_bytes()), expected, "{header}");
        }
    }

    #[test]
    fn content_type_matches_exact_or_wildcard_pattern() {
        assert!(is_of_type(b"Text/CSV", "text/*") && is_of_type(b"text/css", "text/css"));
        assert!(!is_of_type(b"image/png", "text/*") && !is_of_type(b"text/css2", "text/css"));
    }
}
