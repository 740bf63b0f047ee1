//! Converts between HTTP/2, used by applications, and HTTP/1, used between proxies. Trailers are converted too.
//!
//! * `client` handles connections to applications.
//! * `server` handles connections from applications and from clients outside the mesh.
//! * `request_stream` handles a single request on a server connection.
//! * `forwarded` builds outgoing HTTP/2 heads.
//! * `body` converts bodies in both directions.
//! * `received` manages flow control windows and buffers data for stalled readers.
//!
//! This module does not authorize requests. Requests that cannot be expressed in HTTP/1 are not forwarded. See RFC 9113
//! §8.

mod body;
mod client;
mod forwarded;
mod received;
mod request_stream;
mod server;
#[cfg(test)]
mod tests;

use std::io;

use bytes::Bytes;
use http::header::COOKIE;
use http::{HeaderMap, HeaderName, HeaderValue};

use super::forward::HeaderSink;
use super::grpc::{self, GrpcStatus};
use super::head::{BodyLength, HeaderLine, KnownHeader, MessageRefusal};

pub use client::{Http1OverHttp2, Http2Connection, MissingResponse};
pub use forwarded::{forwarded_request, forwarded_response};
pub use received::PeerDistance;
pub use request_stream::Http2RequestStream;
pub use server::{STREAMS_MAX, serve};

/// The HTTP/2 client connection preface (RFC 9113 §3.4).
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Maximum number of bytes buffered in each direction while waiting for conversion or flow control.
const BETWEEN_BYTES: usize = 64 * 1024;

/// Headers that HTTP/2 expresses differently or that are hop-by-hop (RFC 9113 §8.2.2, §8.3.1).
const NOT_CARRIED: [&str; 7] = [
    "connection",
    "content-length",
    "host",
    "keep-alive",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
];

/// Returns the HTTP/1 body framing for an HTTP/2 message with these headers. gRPC messages are always chunked, because
/// they end with trailers.
fn length_of(fields: &HeaderMap, ends_at_once: bool) -> BodyLength {
    if ends_at_once {
        return BodyLength::None;
    }
    let kind = fields.get(http::header::CONTENT_TYPE);
    if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
        return BodyLength::Chunked;
    }
    let length = fields.get(http::header::CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    length.map_or(BodyLength::Chunked, BodyLength::Bytes)
}

fn is_grpc(fields: &HeaderMap) -> bool {
    fields
        .get(http::header::CONTENT_TYPE)
        .is_some_and(|kind| grpc::has_trailers(kind.as_bytes()))
}

/// Builds the trailers that the proxy sends to terminate a gRPC call.
fn grpc_trailers(status: GrpcStatus, message: &'static str) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert(grpc::STATUS, u16::from(status.code()).into());
    trailers.insert("grpc-message", HeaderValue::from_static(message));
    trailers
}

/// Writes `fields` as HTTP/1 headers, followed by the framing header for `length`.
fn put_fields(out: &mut impl HeaderSink, fields: &HeaderMap, length: BodyLength) {
    let mut crumbs: Vec<&[u8]> = Vec::new();
    for (name, value) in fields {
        if name == COOKIE {
            crumbs.push(value.as_bytes());
        } else if !NOT_CARRIED.contains(&name.as_str()) {
            out.put(name.as_str().as_bytes(), value.as_bytes());
        }
    }
    // Join the cookies, because HTTP/2 allows multiple `cookie` headers but HTTP/1 does not (RFC 9113 §8.2.3).
    if !crumbs.is_empty() {
        out.put(b"cookie", &crumbs.join(&b"; "[..]));
    }
    match length {
        BodyLength::Bytes(bytes) => out.put(
            b"content-length",
            itoa::Buffer::new().format(bytes).as_bytes(),
        ),
        BodyLength::Chunked => out.put(b"transfer-encoding", b"chunked"),
        BodyLength::None | BodyLength::UntilClose => {}
    }
}

/// Converts HTTP/1 headers to an HTTP/2 header map.
fn fields_of(fields: &[HeaderLine], bytes: &Bytes) -> io::Result<HeaderMap> {
    let mut map = HeaderMap::with_capacity(fields.len());
    for field in fields {
        let is_carried = matches!(
            field.known,
            KnownHeader::Other | KnownHeader::Te | KnownHeader::ContentLength | KnownHeader::Expect
        );
        if is_carried {
            let name = HeaderName::from_bytes(&bytes[field.name.clone()]);
            let name = name.map_err(io::Error::other)?;
            // The value shares the input buffer instead of being copied.
            let value = HeaderValue::from_maybe_shared(bytes.slice(field.value.clone()));
            map.append(name, value.map_err(io::Error::other)?);
        }
    }
    Ok(map)
}

fn trailers_of(lines: &[u8]) -> io::Result<HeaderMap> {
    let mut map = HeaderMap::new();
    let lines = lines
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.is_empty());
    for line in lines {
        let colon = line.iter().position(|byte| *byte == b':');
        let (name, value) = line.split_at(colon.ok_or(io::ErrorKind::InvalidData)?);
        let name = HeaderName::from_bytes(name).map_err(io::Error::other)?;
        let value = HeaderValue::from_bytes(value[1..].trim_ascii()).map_err(io::Error::other)?;
        if !NOT_CARRIED.contains(&name.as_str()) {
            map.append(name, value);
        }
    }
    Ok(map)
}

fn malformed(refusal: MessageRefusal) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, refusal)
}
