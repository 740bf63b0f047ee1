//! Interface for passing already parsed heads to and from an HTTP/2 stream, which avoids serializing and re-parsing
//! them as HTTP/1.
//!
//! Connects [`exchange`](super::exchange) with [`http2`](super::http2), which performs the conversion.

use std::io;

use bytes::BytesMut;
use http::Response;

use super::grpc::GrpcStatus;
use super::head::{BodyLength, RequestHead};

/// A single-request stream that exchanges heads in parsed form. Bodies are still read and written as HTTP/1.
pub trait ParsedHeads {
    /// Takes the request head in parsed form. Fills in `head` and returns the bytes that its ranges refer to.
    ///
    /// Returns `None` if the head is invalid or has already been taken or read. The caller must then read and parse the
    /// head as HTTP/1.
    fn take_request(&mut self, head: &mut RequestHead) -> Option<BytesMut>;

    /// Sends a response head. The caller must then write a body with the given `length`.
    ///
    /// # Errors
    /// Returns an error if the client has reset the stream.
    fn send_response(&mut self, head: Response<()>, length: BodyLength) -> io::Result<()>;

    /// Aborts an incomplete response. A gRPC client receives `status`, and any other client receives a stream reset.
    fn abort_with_status(&mut self, status: GrpcStatus);

    /// Resets the stream so that the client repeats the request with HTTP/1.1 (RFC 9113 §7).
    fn require_http1(&mut self);
}

/// The head of a forwarded response, in the form that the downstream connection needs.
pub enum ForwardedResponse {
    Http1(BytesMut),
    /// An HTTP/2 head, or an error if the response cannot be represented in HTTP/2.
    Http2(io::Result<Response<()>>),
}
