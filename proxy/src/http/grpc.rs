//! gRPC status codes, which are reported separately from the HTTP status.
//!
//! See the gRPC docs, "gRPC over HTTP2".

use h2::Reason;
use weft_catalog::config_entry::grpc_status::{NAMES, http_status};

/// Name of the gRPC status trailer. Sent as a header in trailers-only responses.
pub const STATUS: &str = "grpc-status";

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GrpcStatus(u8);

impl GrpcStatus {
    pub const OK: Self = Self(0);
    pub const CANCELLED: Self = Self(1);
    pub const UNKNOWN: Self = Self(2);
    pub const DEADLINE_EXCEEDED: Self = Self(4);
    pub const PERMISSION_DENIED: Self = Self(7);
    pub const RESOURCE_EXHAUSTED: Self = Self(8);
    pub const INTERNAL: Self = Self(13);
    pub const UNAVAILABLE: Self = Self(14);

    /// Creates a status from a numeric code. Undefined codes map to `UNKNOWN`.
    #[must_use]
    pub const fn new(code: u32) -> Self {
        if (code as usize) < NAMES.len() {
            Self(code as u8)
        } else {
            Self::UNKNOWN
        }
    }

    /// Parses the value of [`STATUS`].
    #[must_use]
    pub fn parse(value: &[u8]) -> Self {
        let text = std::str::from_utf8(value.trim_ascii()).unwrap_or_default();
        text.parse().map_or(Self::UNKNOWN, Self::new)
    }

    /// Extracts the gRPC status from HTTP/1 trailer lines.
    #[must_use]
    pub fn in_trailers(lines: &[u8]) -> Option<Self> {
        lines.split(|byte| *byte == b'\n').find_map(|line| {
            let (name, rest) = line.split_at_checked(STATUS.len())?;
            let value = rest.strip_prefix(b":")?;
            name.eq_ignore_ascii_case(STATUS.as_bytes())
                .then(|| Self::parse(value))
        })
    }

    /// Returns the status that a gRPC client reports when the server resets the stream with `reason`.
    #[must_use]
    pub fn of_reset(reason: Option<Reason>) -> Self {
        match reason {
            Some(Reason::CANCEL) => Self::CANCELLED,
            Some(Reason::REFUSED_STREAM) => Self::UNAVAILABLE,
            Some(Reason::ENHANCE_YOUR_CALM) => Self::RESOURCE_EXHAUSTED,
            Some(Reason::INADEQUATE_SECURITY) => Self::PERMISSION_DENIED,
            _ => Self::INTERNAL,
        }
    }

    /// Returns the status that a gRPC client reports for a response with this HTTP status and no gRPC status.
    #[must_use]
    pub const fn of_http(status: u16) -> Self {
        match status {
            429 | 504 => Self::UNAVAILABLE,
            408 => Self::UNKNOWN,
            status => Self(refusal_code(status)),
        }
    }

    #[must_use]
    pub const fn code(self) -> u8 {
        self.0
    }

    /// Returns the name of the status, such as `NOT_FOUND`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        NAMES[self.0 as usize]
    }

    /// Returns the equivalent HTTP status. Server errors map to 5xx.
    #[must_use]
    pub const fn http_status(self) -> u16 {
        http_status(self.0)
    }
}

/// Maps the HTTP status of a proxy-generated response to a gRPC status.
///
/// Follows "HTTP to gRPC status code mapping" in the gRPC docs, with two exceptions: proxy timeouts map to
/// `DEADLINE_EXCEEDED`, and rate limits map to `RESOURCE_EXHAUSTED`.
#[must_use]
pub const fn refusal_code(status: u16) -> u8 {
    match status {
        400 => 13,
        401 => 16,
        403 => 7,
        404 => 12,
        408 | 504 => 4,
        429 => 8,
        502 | 503 => 14,
        _ => 2,
    }
}

/// Returns `true` for native gRPC content types, which send the status in trailers. Returns `false` for gRPC-Web, which
/// sends the status in the body.
#[must_use]
pub fn has_trailers(content_type: &[u8]) -> bool {
    let rest = content_type.strip_prefix(b"application/grpc");
    rest.is_some_and(|rest| !rest.starts_with(b"-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_status_is_extracted_from_trailers() {
        for (lines, expected) in [
            (
                "grpc-status-details-bin: AA\r\nGrpc-Status: 5\r\n",
                Some("NOT_FOUND"),
            ),
            ("grpc-status:0\r\n", Some("OK")),
            ("grpc-status: 300\r\n", Some("UNKNOWN")),
            ("grpc-status: \r\n", Some("UNKNOWN")),
            ("checksum: 1\r\n", None),
        ] {
            assert_eq!(
                GrpcStatus::in_trailers(lines.as_bytes()).map(GrpcStatus::name),
                expected,
                "{lines}"
            );
        }
    }
}
