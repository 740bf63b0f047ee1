//! Converts the HTTP/2 of applications to and from HTTP/1, which proxies use between them.
//!
//! Owns: the conversion in both directions, trailers included. `client` has the connections to applications, `server`
//! those from applications and from clients outside the mesh, and `request_stream` each of their requests.
//! `forwarded` has the heads that are sent to both, and `body` the parts that both directions share.
//! `received` has the windows, and the data of stalled readers.
//! Never: authorizes a request, or forwards one that HTTP/1 cannot express.
//! Source: RFC 9113 §8.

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

/// First bytes of an HTTP/2 client (RFC 9113 §3.4).
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Maximum number of bytes that wait for the conversion or for flow control, in each direction.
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

/// How HTTP/1 delimits the body of a message with these headers. Messages of gRPC are chunked, because trailers follow
/// them.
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

/// The trailers with which the proxy ends a gRPC call.
fn grpc_trailers(status: GrpcStatus, message: &'static str) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    trailers.insert(grpc::STATUS, u16::from(status.code()).into());
    trailers.insert("grpc-message", HeaderValue::from_static(message));
    trailers
}

/// Writes headers as those of HTTP/1, then the header for the body's `length`.
fn put_fields(out: &mut impl HeaderSink, fields: &HeaderMap, length: BodyLength) {
    let mut crumbs: Vec<&[u8]> = Vec::new();
    for (name, value) in fields {
        if name == COOKIE {
            crumbs.push(value.as_bytes());
        } else if !NOT_CARRIED.contains(&name.as_str()) {
            out.put(name.as_str().as_bytes(), value.as_bytes());
        }
    }
    // HTTP/2 may split this header, HTTP/1 may not (RFC 9113 §8.2.3).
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

/// Converts headers of HTTP/1 to those of HTTP/2.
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
            // Not copied.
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
