//! Builds the heads forwarded to HTTP/2 applications and clients.
//!
//! Converts directly from the received HTTP/1 head, without serializing an intermediate HTTP/1 head. [`forward`]
//! decides which headers are forwarded.

use std::io;

use http::header::{CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Method, Request, Response, StatusCode, Uri, Version};

use crate::http::exchange::ReceivedResponse;
use crate::http::forward::{self, HeaderOverrides, HeaderSink};
use crate::http::head::{BodyLength, KnownHeader, RequestHead};
use crate::http::parsed_heads::ForwardedResponse;

/// Typical number of headers added by proxies. Used for preallocation.
const ADDED_USUAL: usize = 8;
/// Name of the request ID header, which has a unique value in every request.
const REQUEST_ID: &str = "x-request-id";

/// Like [`forward::request`], but for an HTTP/2 application.
///
/// # Errors
/// Returns an error if the request cannot be represented in HTTP/2.
pub fn forwarded_request(
    head: &RequestHead,
    bytes: &[u8],
    scheme: Scheme,
    target: &str,
    sent: HeaderOverrides<'_>,
) -> io::Result<Request<()>> {
    let mut fields = Http2Headers::for_lines(head.fields.len());
    forward::put_request_headers(head, bytes, sent, &mut fields);
    let mut fields = fields.finish()?;
    let length = match head.length {
        BodyLength::Bytes(bytes) => Some(bytes),
        BodyLength::None if forward::has_length(&head.fields) => Some(0),
        BodyLength::None | BodyLength::Chunked | BodyLength::UntilClose => None,
    };
    match length {
        Some(length) => fields.insert(CONTENT_LENGTH, length.into()),
        None => fields.remove(CONTENT_LENGTH),
    };
    let mut uri = http::uri::Parts::default();
    uri.scheme = Some(scheme);
    let host = forward::request_host(head, bytes, sent);
    uri.authority = Some(Authority::try_from(host).map_err(io::Error::other)?);
    uri.path_and_query = Some(PathAndQuery::try_from(target).map_err(io::Error::other)?);
    let mut request = Request::new(());
    *request.version_mut() = Version::HTTP_2;
    *request.method_mut() =
        Method::from_bytes(&bytes[head.method.clone()]).map_err(io::Error::other)?;
    *request.uri_mut() = Uri::from_parts(uri).map_err(io::Error::other)?;
    *request.headers_mut() = fields;
    Ok(request)
}

/// Writes the head of a forwarded response like [`forward::response`], as HTTP/1 or HTTP/2 depending on the variant of
/// `out`.
pub fn forwarded_response(
    received: ReceivedResponse<'_>,
    knows_chunks: bool,
    sent: HeaderOverrides<'_>,
    out: &mut ForwardedResponse,
) {
    match out {
        ForwardedResponse::Http1(out) => forward::response(received, knows_chunks, sent, out),
        ForwardedResponse::Http2(out) => *out = http2_response(received, sent),
    }
}

fn http2_response(
    received: ReceivedResponse<'_>,
    sent: HeaderOverrides<'_>,
) -> io::Result<Response<()>> {
    let mut fields = Http2Headers::for_lines(received.head.fields.len());
    forward::put_response_headers(received, sent, &mut fields);
    let mut response = Response::new(());
    *response.status_mut() =
        StatusCode::from_u16(received.head.status).map_err(io::Error::other)?;
    *response.headers_mut() = fields.finish()?;
    Ok(response)
}

struct Http2Headers {
    map: HeaderMap,
    /// Error from a header that could not be converted.
    error: Option<http::Error>,
}

impl Http2Headers {
    /// Creates a header map with capacity for `count` received headers plus the headers added by proxies.
    fn for_lines(count: usize) -> Self {
        Self {
            map: HeaderMap::with_capacity(count + ADDED_USUAL),
            error: None,
        }
    }

    fn finish(self) -> io::Result<HeaderMap> {
        match self.error {
            Some(error) => Err(io::Error::other(error)),
            None => Ok(self.map),
        }
    }

    fn append(&mut self, name: &[u8], value: &[u8]) -> Result<(), http::Error> {
        let name = HeaderName::from_bytes(name)?;
        let mut value = HeaderValue::from_bytes(value)?;
        // Exclude request IDs from the HPACK table, which only holds a few dozen headers. Unique values would evict
        // reusable entries such as the caller's certificate.
        value.set_sensitive(name == REQUEST_ID);
        self.map.try_append(name, value)?;
        Ok(())
    }
}

impl HeaderSink for Http2Headers {
    fn put(&mut self, name: &[u8], value: &[u8]) {
        // All other known headers are hop-by-hop or are represented differently in HTTP/2.
        let is_carried = matches!(
            KnownHeader::of(name),
            KnownHeader::Other | KnownHeader::Te | KnownHeader::Expect | KnownHeader::ContentLength
        );
        if is_carried && let Err(error) = self.append(name, value) {
            self.error = Some(error);
        }
    }
}
