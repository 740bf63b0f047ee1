//! Traffic mirroring: copies requests to another service.
//!
//! Buffers the request body up to a size limit and builds the head of the mirrored request. Performs no I/O:
//! `shard::http::request_copy` sends the request. See the Envoy docs, "Route: request mirror policies".

use bytes::BytesMut;

use crate::control;

/// Maximum body size of a mirrored request. Requests with larger bodies are not mirrored.
const BODY_COPY_MAX: usize = 64 * 1024;
/// Suffix appended to the host of a mirrored request, so that the receiver can recognize mirrored traffic.
const SHADOW: &[u8] = b"-shadow";
/// Start of the `host` header line, which is always the second line of a forwarded request head.
const HOST: &[u8] = b"\r\nhost: ";

/// Mirroring settings of a route, as sent by the control plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorPlan {
    /// Index into the upstream's branches.
    pub branch: usize,
    /// Fraction of requests to mirror, in hundredths of a percent.
    pub share: u32,
}

/// A buffered copy of a request body, in its wire encoding.
#[derive(Debug, Default)]
pub struct BodyCopy {
    bytes: BytesMut,
    is_too_large: bool,
}

impl BodyCopy {
    /// Appends a chunk of the body.
    pub(crate) fn append(&mut self, part: &[u8]) {
        if self.bytes.len() + part.len() > BODY_COPY_MAX {
            *self = Self {
                bytes: BytesMut::new(),
                is_too_large: true,
            };
        } else if !self.is_too_large {
            self.bytes.extend_from_slice(part);
        }
    }

    /// Returns the complete body, or `None` if the body exceeded the size limit.
    pub(crate) fn into_bytes(self) -> Option<BytesMut> {
        (!self.is_too_large).then_some(self.bytes)
    }
}

/// Builds the head of the mirrored request from the forwarded `head` of the original request.
#[must_use]
pub fn shadow_head(head: &[u8]) -> BytesMut {
    let mut out = BytesMut::with_capacity(head.len() + SHADOW.len());
    let begin = head.windows(HOST.len()).position(|part| part == HOST);
    let begin = begin.map_or(head.len(), |at| at + HOST.len());
    let host = head[begin..].split(|byte| *byte == b'\r').next();
    let host = host.unwrap_or_default();
    let name = host.iter().position(|byte| *byte == b':');
    let (before, after) = head.split_at(begin + name.unwrap_or(host.len()));
    out.extend_from_slice(before);
    // Do not append the suffix to an IPv6 literal.
    if !host.starts_with(b"[") {
        out.extend_from_slice(SHADOW);
    }
    out.extend_from_slice(after);
    out
}

impl From<MirrorPlan> for control::MirrorMessage {
    fn from(plan: MirrorPlan) -> Self {
        Self {
            branch: u32::try_from(plan.branch).unwrap_or(u32::MAX),
            share: plan.share,
        }
    }
}

impl From<control::MirrorMessage> for MirrorPlan {
    fn from(message: control::MirrorMessage) -> Self {
        Self {
            branch: message.branch as usize,
            share: message.share,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrored_request_host_has_shadow_suffix() {
        for (host, expected) in [
            ("db", "db-shadow"),
            ("db.example.com:80", "db.example.com-shadow:80"),
            ("[::1]:80", "[::1]:80"),
        ] {
            let head = |host| format!("GET /a HTTP/1.1\r\nhost: {host}\r\nx: y:1\r\n\r\n");
            assert_eq!(shadow_head(head(host).as_bytes()), head(expected));
        }
    }

    #[test]
    fn body_over_size_limit_is_not_copied() {
        for (parts, size) in [(1, Some(65_536)), (2, None), (3, None)] {
            let mut copy = BodyCopy::default();
            for _ in 0..parts {
                copy.append(&[b'x'; 65_536]);
                copy.append(b"");
            }
            let size_found = copy.into_bytes().map(|bytes| bytes.len());
            assert_eq!(size_found, size, "{parts}");
        }
    }
}
