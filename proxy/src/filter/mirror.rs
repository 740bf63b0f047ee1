//! Copies of requests for another service (traffic mirroring).
//!
//! Owns: the copy of a body, up to its maximum size, and the head of the copied request.
//! Never: sends anything; `shard::http::request_copy` does.
//! Source: Envoy docs, "Route: request mirror policies".

use bytes::BytesMut;

use crate::control;

/// Maximum size of a body that is copied; requests with larger ones are not mirrored.
const BODY_COPY_MAX: usize = 64 * 1024;
/// Appended to the host of a copied request, so that its receiver can recognize it.
const SHADOW: &[u8] = b"-shadow";
/// Begin of the second line in each head of a forwarded request.
const HOST: &[u8] = b"\r\nhost: ";

/// Where a share of a route's requests is copied to, as the control plane sends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorPlan {
    /// Index into the upstream's branches.
    pub branch: usize,
    /// In hundredths of a percent.
    pub share: u32,
}

/// The copy of a request's body, encoded as it was sent.
#[derive(Debug, Default)]
pub struct BodyCopy {
    bytes: BytesMut,
    is_too_large: bool,
}

impl BodyCopy {
    /// Adds a part of the body.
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

    /// The whole body; `None`: it was too large.
    pub(crate) fn into_bytes(self) -> Option<BytesMut> {
        (!self.is_too_large).then_some(self.bytes)
    }
}

/// The head of the copy. `head`: that of the original, as it was forwarded.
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
    // The literal address of IPv6 has no name to append to.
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
    fn the_host_of_a_copy_can_be_recognized() {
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
    fn a_large_body_is_not_copied() {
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
