//! The connection type and `User-Agent` value that the HTTP/1.1 and HTTP/2 clients share.

use http::HeaderValue;
use tokio::io::{AsyncRead, AsyncWrite};

pub(crate) const CLIENT_NAME: HeaderValue = HeaderValue::from_static("weft");

/// A plaintext or TLS connection. It is used as a boxed trait object, so that the protocol code is compiled only once.
pub trait OutboundStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> OutboundStream for S {}
