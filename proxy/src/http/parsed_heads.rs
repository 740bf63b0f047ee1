//! Heads that the proxy exchanges with an HTTP/2 stream in parsed form, which saves writing and parsing them as HTTP/1.
//!
//! Owns: the interface between [`exchange`](super::exchange) and [`http2`](super::http2). Never: converts a head.

use std::io;

use bytes::BytesMut;
use http::Response;

use super::grpc::GrpcStatus;
use super::head::{BodyLength, RequestHead};

/// A stream with one request, whose body is still read and written as HTTP/1.
pub trait ParsedHeads {
    /// Takes the request's head, unless it was taken or read before. Fills `head`, and returns the bytes that it refers to.
    /// `None`: the head has to be read and parsed.
    fn take_request(&mut self, head: &mut RequestHead) -> Option<BytesMut>;

    /// Sends the head of a response. A body of this `length` has to be written afterwards.
    ///
    /// # Errors
    /// The client has reset the stream.
    fn send_response(&mut self, head: Response<()>, length: BodyLength) -> io::Result<()>;

    /// Ends a response that cannot be completed: with `status` for a gRPC client, and with a reset for others.
    fn break_off(&mut self, status: GrpcStatus);

    /// Resets the stream so that the client repeats the request with HTTP/1.1 (RFC 9113 §7).
    fn require_http1(&mut self);
}

/// The head of a forwarded response, in the form that the downstream connection needs.
pub enum ForwardedResponse {
    Http1(BytesMut),
    /// An error: HTTP/2 cannot express the response.
    Http2(io::Result<Response<()>>),
}
