//! Fuzz checks for the parsers in `weft_proxy`: HTTP/1, the tunnel between proxies, protocol detection, and access log
//! and header templates.

use std::net::SocketAddr;
use std::time::Duration;

use httparse::Status;
use weft_catalog::request_conditions::RequestAttributes;
use weft_proto::ids::UnixMillis;
use weft_proxy::filter::headers::HeaderChanges;
use weft_proxy::gateway::client_address::TrustedNetworks;
use weft_proxy::gateway::proxy_protocol::{self, ProxyHeader};
use weft_proxy::http::body::{BodyParser, BodyPiece};
use weft_proxy::http::deadline;
use weft_proxy::http::forward::{self, HeaderOverrides};
use weft_proxy::http::head::{BodyLength, MessageRefusal, RequestHead, ResponseHead};
use weft_proxy::http::header_variables::{HeaderVariables, unknown_variables};
use weft_proxy::http::path::{EscapedSlashes, PathNormalization, canonical};
use weft_proxy::http::protocol_detection::DetectedProtocol;
use weft_proxy::observe::access_log::format::AccessLogFormat;
use weft_proxy::observe::access_log::{AccessRecord, LogFormatPlan, LoggedRequest};
use weft_proxy::observe::telemetry::{ServicePair, TrafficDirection};
use weft_proxy::wire::{self, FrameDecoder, HEADER_BYTES, TunnelFrame, WireError};

/// Maximum payload size of a control frame.
const CONTROL_BYTES_MAX: usize = 256;
/// Marker character that appears only in values that must not reach the access log.
const SECRET: char = '\u{a7}';

/// Checks that an accepted request head is forwarded with the same method, target and body length, and with no leftover
/// bytes that could be smuggled as another request.
pub fn head(bytes: &[u8]) {
    // Also parse the input as a response head, which only has to terminate without panicking.
    let summary = weft_proxy::http::head::RequestSummary {
        head: false,
        upgrade: false,
        chunks: true,
    };
    let _ = ResponseHead::default().parse(bytes, summary);
    let mut head = RequestHead::default();
    let Ok(Some(length)) = head.parse(bytes) else {
        return;
    };
    assert!(length <= bytes.len());
    let text = |range: &std::ops::Range<usize>| &bytes[range.clone()];
    let target = std::str::from_utf8(text(&head.target)).expect("a target is plain text");
    let sent = forward::request(&head, bytes, target, HeaderOverrides::default());
    let mut again = RequestHead::default();
    let read = again.parse(&sent);
    // A head without room for added headers is never sent to another proxy, only to an application, which has its own limits.
    if head.has_room(length).is_err() && read.is_err_and(|refusal| refusal.status == 431) {
        return;
    }
    assert_eq!(
        read,
        Ok(Some(sent.len())),
        "{:?}",
        String::from_utf8_lossy(&sent)
    );
    assert_eq!(text(&head.method), &sent[again.method.clone()]);
    assert_eq!(text(&head.target), &sent[again.target.clone()]);
    assert_eq!(head.length, again.length);
    assert!(again.is_1_1);
}

/// Checks that path normalization is idempotent and leaves no dot segments.
pub fn path(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    for escaped_slashes in [
        EscapedSlashes::Keep,
        EscapedSlashes::Reject,
        EscapedSlashes::Unescape,
    ] {
        for merge_slashes in [false, true] {
            let rules = PathNormalization {
                escaped_slashes,
                merge_slashes,
                as_sent: false,
            };
            let Ok(once) = canonical(text, rules) else {
                continue;
            };
            assert_eq!(canonical(&once, rules).as_deref(), Ok(&*once), "{text:?}");
            assert!(once.starts_with('/') && !once.contains('\\'), "{once:?}");
            assert!(
                !once.split('/').any(|part| matches!(part, "." | "..")),
                "{once:?}"
            );
        }
    }
}

/// Checks that decoding a chunked body does not depend on how the input is split, and that the result matches the
/// reference parser.
pub fn chunks(bytes: &[u8]) {
    let body = dechunked(bytes, bytes.len().max(1));
    for piece in [1, 7] {
        assert_eq!(dechunked(bytes, piece), body);
    }
    if let Ok(Some(body)) = body {
        assert_eq!(dechunked_by_reference(bytes), Some(body));
    }
}

/// The decoded data of a chunked body, and the number of input bytes consumed.
type DechunkedBody = (Vec<u8>, usize);

/// Decodes a chunked body, feeding the parser `piece` bytes at a time. Returns `None` if the body is incomplete.
fn dechunked(bytes: &[u8], piece: usize) -> Result<Option<DechunkedBody>, MessageRefusal> {
    let mut parser = BodyParser::new(BodyLength::Chunked);
    let mut data = Vec::new();
    let mut from = 0;
    let mut arrived = 0;
    loop {
        let input = &bytes[from..arrived];
        match parser.next(input)? {
            BodyPiece::Data(range) => {
                from += range.end;
                data.extend_from_slice(&input[range]);
            }
            BodyPiece::End { used, .. } => return Ok(Some((data, from + used))),
            BodyPiece::More(_) if arrived == bytes.len() => return Ok(None),
            BodyPiece::More(used) => {
                from += used;
                arrived = bytes.len().min(arrived + piece);
            }
        }
    }
}

/// Decodes a chunked body with `httparse`, which hyper and many other servers use.
fn dechunked_by_reference(bytes: &[u8]) -> Option<DechunkedBody> {
    let mut data = Vec::new();
    let mut rest = bytes;
    loop {
        let Ok(Status::Complete((line, size))) = httparse::parse_chunk_size(rest) else {
            return None;
        };
        rest = &rest[line..];
        if size == 0 {
            break;
        }
        data.extend_from_slice(rest.split_off(..usize::try_from(size).ok()?)?);
        rest = rest.strip_prefix(b"\r\n")?;
    }
    let mut trailers = vec![httparse::EMPTY_HEADER; rest.len()];
    let Ok(Status::Complete((length, _))) = httparse::parse_headers(rest, &mut trailers) else {
        return None;
    };
    Some((data, bytes.len() - rest.len() + length))
}

/// Checks that a forwarded timeout never increases, that a trace keeps its ID, and that only trusted hops can set the
/// client address. The input contains one header per line, with a space after the name.
pub fn header_values(bytes: &[u8]) {
    let lines = bytes.split(|byte| *byte == b'\n');
    let values = |name: &str| -> Vec<&[u8]> {
        let named = lines
            .clone()
            .filter_map(|line| line.strip_prefix(name.as_bytes()));
        named.filter_map(|rest| rest.strip_prefix(b" ")).collect()
    };
    for timeout in values(deadline::GRPC_TIMEOUT)
        .into_iter()
        .filter_map(deadline::parse)
    {
        let sent = deadline::parse(deadline::text(timeout).as_bytes());
        assert!(sent.is_some_and(|sent| sent <= timeout), "{timeout:?}");
    }
    let (trusted, _) = TrustedNetworks::parse(&["10.0.0.0/8".to_owned()]);
    for hops in values("x-forwarded-for") {
        let hops = String::from_utf8_lossy(hops);
        let balancer = [10, 0, 0, 1].into();
        let client = client().ip();
        assert_eq!(trusted.client(client, &hops), client);
        assert_eq!(
            trusted.client(balancer, &format!("{hops}, {client}")),
            client
        );
        let named = trusted.client(balancer, &hops);
        assert_eq!(named, named.to_canonical());
    }
    let id = trace_id_of(&values);
    if !id.is_empty() {
        assert!(
            id.len() == 32 && id.bytes().any(|digit| digit != b'0'),
            "{id}"
        );
        let parent = format!("00-{id}-00f067aa0ba902b7-01");
        let again = trace_id_of(&|name| match name {
            "traceparent" => vec![parent.as_bytes()],
            _ => Vec::new(),
        });
        assert_eq!(again, id);
    }
}

fn trace_id_of<'a>(field: &'a dyn Fn(&str) -> Vec<&'a [u8]>) -> String {
    let request = RequestAttributes {
        method: "GET",
        path: "/",
        query: "",
        field,
    };
    weft_proxy::observe::trace::trace_id(None, &request)
}

/// Decoded tunnel traffic. Control frames (`None`) are stored re-encoded, and consecutive data of one stream (`Some`)
/// is merged regardless of how it was split.
type DecodedFrames = Vec<(Option<u32>, Vec<u8>)>;

/// Checks that decoding tunnel frames does not depend on how the input is split, and that frames round-trip through
/// their encoding.
pub fn tunnel(bytes: &[u8]) {
    let (frames, error) = decoded(bytes, bytes.len().max(1));
    for piece in [1, 7] {
        assert_eq!(decoded(bytes, piece), (frames.clone(), error.clone()));
    }
    // Skip inputs where a port name with invalid UTF-8 grows too long for a frame when it is re-encoded.
    let is_control_too_long = |(stream, bytes): &(Option<u32>, Vec<u8>)| {
        stream.is_none() && bytes.len() > HEADER_BYTES + CONTROL_BYTES_MAX
    };
    if frames.iter().any(is_control_too_long) {
        return;
    }
    let mut encoded = bytes::BytesMut::new();
    for (stream, bytes) in &frames {
        match *stream {
            Some(stream) => wire::encode(TunnelFrame::Data { stream, bytes }, &mut encoded),
            None => encoded.extend_from_slice(bytes),
        }
    }
    assert_eq!(decoded(&encoded, 1_000), (frames, None));
}

fn decoded(bytes: &[u8], piece: usize) -> (DecodedFrames, Option<WireError>) {
    let mut decoder = FrameDecoder::default();
    let mut frames = DecodedFrames::new();
    for mut input in bytes.chunks(piece) {
        loop {
            match decoder.next(&mut input) {
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
                Ok(Some(TunnelFrame::Data { stream, bytes })) => match frames.last_mut() {
                    Some((last, held)) if *last == Some(stream) => held.extend_from_slice(bytes),
                    _ => frames.push((Some(stream), bytes.to_vec())),
                },
                Ok(Some(frame)) => {
                    let mut encoded = bytes::BytesMut::new();
                    wire::encode(frame, &mut encoded);
                    frames.push((None, encoded.to_vec()));
                }
            }
        }
    }
    (frames, None)
}

/// Checks that protocol detection does not change its result when more bytes arrive, and that a PROXY header
/// round-trips through its printed form.
pub fn first_bytes(bytes: &[u8]) {
    let header = proxy_protocol::parse(bytes);
    let protocol = DetectedProtocol::of_client(bytes);
    for length in 0..bytes.len().min(256) {
        let earlier = proxy_protocol::parse(&bytes[..length]);
        assert!(earlier == Ok(None) || earlier == header, "{length}");
        let earlier = DetectedProtocol::of_client(&bytes[..length]);
        assert!(earlier.is_none() || earlier == protocol, "{length}");
    }
    let Ok(Some(ProxyHeader { length, client })) = header else {
        return;
    };
    assert!(length <= bytes.len());
    if let Some(client) = client {
        let ip = client.ip();
        let port = client.port();
        let family = if ip.is_ipv4() { 4 } else { 6 };
        let line = format!("PROXY TCP{family} {ip} {ip} {port} 443\r\n");
        let length = line.len();
        let client = Some(client);
        let parsed = proxy_protocol::parse(line.as_bytes());
        assert_eq!(parsed, Ok(Some(ProxyHeader { length, client })));
    }
}

fn client() -> SocketAddr {
    ([192, 0, 2, 1], 4000).into()
}

/// Checks that a JSON format produces one line of valid JSON, and that no format reveals a secret. The first byte of
/// the input selects JSON (`{`) or text.
pub fn access_log(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let is_json = text.starts_with('{');
    let plan = if is_json {
        LogFormatPlan::Json(text.to_owned())
    } else {
        LogFormatPlan::Text(text.to_owned())
    };
    let (format, _) = AccessLogFormat::new(&plan);
    let secret = SECRET.to_string();
    let target = format!("/a?page=3&token={secret}");
    let request = LoggedRequest {
        method: b"GET",
        target: target.as_bytes(),
        header: &|name| match name {
            "host" => Some(b"db.local".into()),
            "user-agent" => Some(b"curl \"8\"\n\xff".into()),
            "authorization" | "cookie" | "x-consul-token" => Some(secret.as_bytes().into()),
            _ => None,
        },
    };
    let pair = ServicePair {
        direction: TrafficDirection::Outbound,
        source: "web".into(),
        destination: "db".into(),
        instance: "web-proxy".into(),
    };
    let client = client();
    let record = AccessRecord {
        protocol: "HTTP/1.1",
        status: 200,
        remote: Some(&client),
        ..AccessRecord::new(&pair, UnixMillis(0), Duration::from_millis(9))
    };
    let mut line = Vec::new();
    format.write(&record, Some(&request), &mut line);
    let line = String::from_utf8(line).expect("text");
    assert!(line.ends_with('\n'));
    if is_json {
        assert_eq!(line.matches('\n').count(), 1, "{line}");
        let json: Result<serde_json::Value, _> = serde_json::from_str(&line);
        assert!(json.is_ok(), "{line}");
    }
    // The format itself may contain the character, in JSON also as an escape sequence.
    if !text.contains(SECRET) && !text.contains("\\u") {
        assert!(!line.contains(SECRET), "{line}");
    }
}

/// Checks that values without `%` are unchanged, and that other values grow by a bounded amount per variable.
pub fn header_variables(bytes: &[u8]) {
    const VALUE_BYTES_MAX: usize = 64;
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let request = RequestAttributes {
        method: "GET",
        path: "/a",
        query: "b=1",
        field: &|name| match name {
            "x-user" => vec![&b"ann"[..]],
            _ => Vec::new(),
        },
    };
    let variables = HeaderVariables {
        certificate: Default::default(),
        request: &request,
        protocol: "HTTP/1.1",
        client: Some(client()),
        upstream: None,
        service: "db",
        attempt: 1,
    };
    let changes = HeaderChanges {
        add: vec![("x-a".to_owned(), text.to_owned())],
        ..HeaderChanges::default()
    };
    let filled = variables.fill(&changes);
    let value = filled.add.first().map_or("", |(_, value)| value);
    let signs = text.matches('%').count();
    if signs == 0 {
        assert_eq!(value, text);
    }
    assert!(value.len() <= text.len() + signs * VALUE_BYTES_MAX);
    assert!(unknown_variables(text).len() <= signs / 2);
}
