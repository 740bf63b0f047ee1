//! Defines [`ApiReply`], the response type of handlers, and encodes responses with optional pretty-printing and gzip.
//!
//! Status codes for errors are chosen in [`super::error`].

use std::io::{Read as _, Write as _};
use std::sync::{Arc, OnceLock};

use axum::body::Body;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, VARY};
use http::{Response, StatusCode};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use weft_proto::json::write::pretty;

use weft_cluster::RelayedBody;

use crate::auth::permission_check::RowFiltering;

/// Response header with the index that the client passes to its next blocking query.
pub(crate) const INDEX: HeaderName = HeaderName::from_static("x-consul-index");
/// Response header that shows whether this agent had the response in its cache: `HIT` or `MISS`.
pub(crate) const X_CACHE: HeaderName = HeaderName::from_static("x-cache");

/// Minimum body size for compression, as in Consul. Smaller bodies fit into a single packet anyway.
const GZIP_MIN_BYTES: usize = 1_400;

/// A JSON body that identical responses share. It is compressed at most once.
#[derive(Debug, Default)]
pub(crate) struct SharedBody {
    plain: Bytes,
    gzip: OnceLock<Bytes>,
    /// Outcome of the ACL filtering that was applied when the body was rendered.
    filtering: RowFiltering,
}

impl SharedBody {
    pub(crate) fn new(plain: Vec<u8>, filtering: RowFiltering) -> Arc<Self> {
        Arc::new(Self {
            plain: plain.into(),
            gzip: OnceLock::new(),
            filtering,
        })
    }

    pub(crate) fn filtering(&self) -> &RowFiltering {
        &self.filtering
    }

    pub(crate) fn plain(&self) -> &Bytes {
        &self.plain
    }

    fn gzip(&self) -> Bytes {
        self.gzip.get_or_init(|| gzip(&self.plain)).clone()
    }
}

/// Type of a body, which determines its content type and whether it can be indented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyKind {
    Json,
    Text,
    /// Any other content. The handler sets the content type.
    Bytes,
}

/// The body of a response before encoding.
#[derive(Debug)]
pub(crate) enum ReplyContent {
    Empty,
    /// A complete body.
    Whole(BodyKind, Bytes),
    /// A complete JSON body that identical responses share.
    Shared(Arc<SharedBody>),
    /// A complete body that was compressed at build time.
    Packed(&'static [u8]),
    /// A streaming body. An error closes the connection without sending the final chunk.
    Stream(mpsc::Receiver<Result<Bytes, std::io::Error>>),
    /// The unchanged body of a server's response.
    Relayed(RelayedBody),
}

/// A response before encoding.
#[derive(Debug)]
pub(crate) struct ApiReply {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) content: ReplyContent,
    /// Permit for this response's share of the large-response memory budget.
    pub(crate) memory: Option<OwnedSemaphorePermit>,
}

impl ApiReply {
    fn of(content: ReplyContent) -> Self {
        Self {
            status: StatusCode::OK,
            headers: HeaderMap::new(),
            content,
            memory: None,
        }
    }

    /// Creates a 200 response without a body.
    pub(crate) fn empty() -> Self {
        Self::of(ReplyContent::Empty)
    }

    /// Creates a 200 response with a JSON body.
    pub(crate) fn json(body: impl Into<Bytes>) -> Self {
        Self::of(ReplyContent::Whole(BodyKind::Json, body.into()))
    }

    /// Creates a 200 response with the JSON body `true` or `false`.
    pub(crate) fn json_bool(value: bool) -> Self {
        Self::json(Bytes::from_static(if value { b"true" } else { b"false" }))
    }

    /// Creates a 200 response with the JSON that `write` produces.
    pub(crate) fn json_from(write: impl FnOnce(&mut weft_proto::json::JsonWriter)) -> Self {
        let mut json = weft_proto::json::JsonWriter::with_capacity(512);
        write(&mut json);
        Self::json(json.into_bytes())
    }

    /// Creates a 200 response with a shared JSON body.
    pub(crate) fn shared(body: Arc<SharedBody>) -> Self {
        Self::of(ReplyContent::Shared(body))
    }

    /// Creates a 200 response with a plain text body.
    pub(crate) fn text(body: impl Into<Bytes>) -> Self {
        Self::of(ReplyContent::Whole(BodyKind::Text, body.into()))
    }

    /// Creates a 200 response with the given content type and body.
    pub(crate) fn bytes(content_type: &'static str, body: Bytes) -> Self {
        Self::of(ReplyContent::Whole(BodyKind::Bytes, body))
            .with(CONTENT_TYPE, HeaderValue::from_static(content_type))
    }

    /// Creates a 200 response from a body that was gzip-compressed at build time.
    pub(crate) fn packed(content_type: &'static str, gzip: &'static [u8]) -> Self {
        Self::of(ReplyContent::Packed(gzip))
            .with(CONTENT_TYPE, HeaderValue::from_static(content_type))
    }

    /// Creates a 200 response with a streaming body. Handlers should use [`super::call::ApiCall::stream`] instead.
    pub(crate) fn stream(
        content_type: &'static str,
        stream: mpsc::Receiver<Result<Bytes, std::io::Error>>,
    ) -> Self {
        Self::of(ReplyContent::Stream(stream))
            .with(CONTENT_TYPE, HeaderValue::from_static(content_type))
    }

    /// Wraps a response from a server without modifying it.
    pub(crate) fn relayed(answer: Response<RelayedBody>) -> Self {
        let (head, body) = answer.into_parts();
        Self {
            status: head.status,
            headers: head.headers,
            content: ReplyContent::Relayed(body),
            memory: None,
        }
    }

    /// Sets the status.
    pub(crate) fn status(mut self, status: StatusCode) -> Self {
        self.status = status;
        self
    }

    /// Sets a header.
    pub(crate) fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }

    /// Names the parameters and fields that were honoured. Consul and older versions ignore them, so a client cannot
    /// infer this from the status. Adds no header if `names` is empty.
    pub(crate) fn applied<'a>(self, names: impl IntoIterator<Item = &'a str>) -> Self {
        let names = Vec::from_iter(names).join(", ");
        match HeaderValue::from_str(&names) {
            Ok(value) if !names.is_empty() => {
                self.with(HeaderName::from_static(weft_api::APPLIED_HEADER), value)
            }
            _ => self,
        }
    }

    /// Sets the `X-Consul-Index` header, and the `X-Cache` header to `HIT` or `MISS`.
    pub(crate) fn indexed(self, index: u64, was_known: bool) -> Self {
        let hit = if was_known { "HIT" } else { "MISS" };
        self.with(INDEX, HeaderValue::from(index.max(1)))
            .with(X_CACHE, HeaderValue::from_static(hit))
    }

    /// Encodes the response, indented and compressed as the client requested.
    pub(crate) fn finish(self, indent: bool, accepts_gzip: bool) -> Response<Body> {
        let Self {
            status,
            mut headers,
            content,
            memory,
        } = self;
        headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
        let body = match content {
            ReplyContent::Relayed(body) => Body::new(body),
            ReplyContent::Empty => Body::empty(),
            ReplyContent::Packed(packed) => {
                mark_gzip(&mut headers, accepts_gzip);
                Body::from(if accepts_gzip {
                    Bytes::from_static(packed)
                } else {
                    unpack(packed)
                })
            }
            ReplyContent::Stream(mut stream) => {
                Body::from_stream(futures::stream::poll_fn(move |cx| stream.poll_recv(cx)))
            }
            ReplyContent::Whole(kind, bytes) => {
                let bytes = if kind == BodyKind::Json && indent {
                    pretty(&bytes).into()
                } else {
                    bytes
                };
                describe(&mut headers, kind);
                let packed = accepts_gzip && bytes.len() >= GZIP_MIN_BYTES;
                let bytes = if packed { gzip(&bytes) } else { bytes };
                mark_gzip(&mut headers, packed);
                Body::from(attach_permit(bytes, memory))
            }
            ReplyContent::Shared(shared) => {
                describe(&mut headers, BodyKind::Json);
                let packed = accepts_gzip && shared.plain.len() >= GZIP_MIN_BYTES;
                mark_gzip(&mut headers, packed);
                let bytes: Bytes = match (indent, packed) {
                    (false, false) => shared.plain.clone(),
                    (false, true) => shared.gzip(),
                    (true, false) => pretty(&shared.plain).into(),
                    (true, true) => gzip(&pretty(&shared.plain)),
                };
                Body::from(attach_permit(bytes, memory))
            }
        };
        let mut response = Response::new(body);
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        response
    }
}

fn describe(headers: &mut HeaderMap, kind: BodyKind) {
    headers.entry(CONTENT_TYPE).or_insert(match kind {
        BodyKind::Json => HeaderValue::from_static("application/json"),
        BodyKind::Text | BodyKind::Bytes => HeaderValue::from_static("text/plain; charset=utf-8"),
    });
}

fn mark_gzip(headers: &mut HeaderMap, packed: bool) {
    if packed {
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
}

fn gzip(plain: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::with_capacity(plain.len() / 4), Compression::fast());
    encoder.write_all(plain).expect("a Vec takes every byte");
    encoder.finish().expect("a Vec takes every byte").into()
}

/// Decompresses a body that was compressed at build time.
pub(crate) fn unpack(gzip: &'static [u8]) -> Bytes {
    let mut plain = Vec::with_capacity(gzip.len() * 4);
    let mut decoder = GzDecoder::new(gzip);
    decoder
        .read_to_end(&mut plain)
        .expect("the build script has compressed it");
    plain.into()
}

/// Attaches `permit` to `bytes`, so that the permit is released when the last clone of the bytes is dropped.
fn attach_permit(bytes: Bytes, permit: Option<OwnedSemaphorePermit>) -> Bytes {
    struct CountedBody {
        bytes: Bytes,
        _permit: OwnedSemaphorePermit,
    }
    impl AsRef<[u8]> for CountedBody {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    match permit {
        Some(_permit) => Bytes::from_owner(CountedBody { bytes, _permit }),
        None => bytes,
    }
}
