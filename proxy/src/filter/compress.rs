//! Compresses responses with gzip.
//!
//! Owns: which responses are compressed, and how many at once. Never: holds back a part of a stream.
//! Source: RFC 9110 §8.4, §12.5.3.

use std::io::Write as _;
use std::sync::LazyLock;

use flate2::Compression;
use flate2::write::GzEncoder;
use weft_catalog::config_entry::filters::CompressionFilter;

use crate::concurrency::{ConcurrencyLimit, ConcurrencyPermit};
use crate::http::forward::value;
use crate::http::head::{BodyLength, ResponseHead};

/// Shorter responses hardly shrink.
const MIN_LENGTH: u32 = 256;
/// Types that are compressed unless the filter names others.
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
/// Responses that a process compresses at once. Each needs about 300 KiB; further ones are sent as they are.
static ENCODERS: LazyLock<ConcurrencyLimit> = LazyLock::new(|| ConcurrencyLimit::new(256));

/// Which responses of a route are compressed.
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

    /// An encoder for the body of a response; `None`: it is sent as it is.
    #[must_use]
    pub fn encoder(&self, head: &ResponseHead, bytes: &[u8]) -> Option<Box<BodyEncoder>> {
        let is_long = match head.length {
            BodyLength::None => false,
            BodyLength::Bytes(length) => length >= u64::from(self.min_length),
            BodyLength::Chunked | BodyLength::UntilClose => true,
        };
        let header = |name| value(&head.fields, bytes, name);
        let kind = header("content-type")?
            .split(|byte| *byte == b';')
            .next()?
            .trim_ascii();
        let is_fixed = header("cache-control")
            .is_some_and(|text| items(text).any(|item| item.eq_ignore_ascii_case(b"no-transform")));
        // The positions of a partial response refer to the uncompressed body.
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
    /// Compresses a part of the body so that the client can read it at once.
    pub fn encode(&mut self, part: &[u8]) -> Vec<u8> {
        // Writing to a vector cannot fail.
        let _ = self.gzip.write_all(part).and_then(|()| self.gzip.flush());
        std::mem::take(self.gzip.get_mut())
    }

    /// The last bytes of the compressed body.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.gzip.finish().unwrap_or_default()
    }
}

/// `pattern`: a media type, or a group of them such as `text/*`.
fn is_of_type(kind: &[u8], pattern: &str) -> bool {
    let (compared, name) = match pattern.strip_suffix('*') {
        Some(group) => (kind.get(..group.len()), group),
        None => (Some(kind), pattern),
    };
    compared.is_some_and(|kind| kind.eq_ignore_ascii_case(name.as_bytes()))
}

/// Whether a client with this `Accept-Encoding` takes gzip.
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
    fn a_client_takes_gzip_unless_its_weight_is_zero() {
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
    fn a_type_may_stand_for_its_group() {
        assert!(is_of_type(b"Text/CSV", "text/*") && is_of_type(b"text/css", "text/css"));
        assert!(!is_of_type(b"image/png", "text/*") && !is_of_type(b"text/css2", "text/css"));
    }
}
