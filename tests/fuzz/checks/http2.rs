//! Fuzz checks for the conversion between HTTP/2 and HTTP/1 in `weft_proxy`, covering client requests and application
//! responses.
//!
//! An input is either raw frames or a script that describes the frames of one stream. The parts of a script are
//! separated by an empty line and begin with a letter: `H` for headers (one per line, with a space after the name), `D`
//! for data, or `R` for a reset. A lowercase letter also sets `END_STREAM`.

use std::cell::RefCell;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use weft_proxy::http::body::{BodyParser, BodyPiece};
use weft_proxy::http::head::{BodyLength, RequestHead, RequestSummary, ResponseHead};
use weft_proxy::http::http2::{self, Http2Connection, Http2RequestStream};
use weft_proxy::http::parsed_heads::ParsedHeads as _;

/// Number of yields after which all tasks of a connection are idle.
const TURNS: usize = 8;
/// Pipe capacity. Larger than either side's output, so that writes never block.
const PIPE_BYTES: usize = 1 << 20;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
const RESPONSE: &[u8] =
    b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\ngrpc-status: 0\r\n\r\n";

/// Checks that no HTTP/2 stream is converted to more than one HTTP/1.1 message, and that the connection terminates.
pub fn two(bytes: &[u8]) {
    messages_in(bytes);
}

/// Runs the checks of [`two`]. Returns the number of complete messages that the conversion has produced.
pub fn messages_in(bytes: &[u8]) -> usize {
    let frames = match bytes.first() {
        Some(b'H' | b'h') => frames_of_script(bytes),
        _ => bytes.to_vec(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime");
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let both = async { requests_in(&frames).await + responses_in(&frames).await };
        let ended = tokio::time::timeout(Duration::from_secs(20), both).await;
        ended.expect("the connection comes to an end")
    })
}

async fn requests_in(frames: &[u8]) -> usize {
    let (mut client, near) = tokio::io::duplex(PIPE_BYTES);
    let streams = RefCell::new(Vec::new());
    let open = |stream: Http2RequestStream| {
        let task = tokio::task::spawn_local(is_one_request(stream));
        streams.borrow_mut().push(task);
    };
    let serving = http2::serve(
        near,
        weft_proxy::config::HttpSettings::default(),
        http2::PeerDistance::Unknown,
        open,
        std::future::pending(),
    );
    let sending = async {
        let _ = client.write_all(&[http2::PREFACE, frames].concat()).await;
        // Yield before closing, because the HTTP/2 library drops requests that arrive together with EOF.
        wait_for_other_tasks().await;
        let _ = client.shutdown().await;
        let _ = client.read_to_end(&mut Vec::new()).await;
    };
    tokio::join!(serving, sending);
    let mut count = 0;
    for stream in streams.take() {
        count += usize::from(stream.await.expect("no more than one request"));
    }
    count
}

/// Reads the request of a stream and responds to it. Returns `false` if the request is rejected or incomplete.
async fn is_one_request(mut stream: Http2RequestStream) -> bool {
    let mut taken = RequestHead::default();
    let mut head = RequestHead::default();
    let Some(text) = stream.take_request(&mut taken) else {
        // In this case the proxy parses the converted text to obtain an error response, so parsing must not succeed.
        let mut text = BytesMut::new();
        while head.parse(&text) == Ok(None) && read_more(&mut stream, &mut text).await {}
        assert!(!matches!(head.parse(&text), Ok(Some(_))), "{text:?}");
        return false;
    };
    // This proxy does not parse the converted head, but the next proxy does, unless the head has too many headers to be
    // forwarded.
    if taken.has_room(text.len()).is_ok() {
        assert_eq!(head.parse(&text), Ok(Some(text.len())), "{text:?}");
        assert_eq!(
            (&head.method, &head.target, &head.fields, head.length),
            (&taken.method, &taken.target, &taken.fields, taken.length),
            "{text:?}"
        );
    }
    let mut rest = BytesMut::new();
    if !has_body(&mut stream, &mut rest, taken.length).await {
        return false;
    }
    assert_nothing_follows(&mut stream, rest).await;
    let _ = stream.write_all(RESPONSE).await;
    true
}

async fn responses_in(frames: &[u8]) -> usize {
    let (mut application, near) = tokio::io::duplex(PIPE_BYTES);
    let connection = Http2Connection::new(near, http2::PeerDistance::Unknown)
        .await
        .expect("an open pipe");
    let mut stream = connection.connection();
    let request = stream.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
    request.expect("an open connection");
    let answering = async {
        wait_for_other_tasks().await;
        let _ = application.write_all(frames).await;
        wait_for_other_tasks().await;
        let _ = application.shutdown().await;
    };
    usize::from(tokio::join!(is_one_response(&mut stream), answering).0)
}

/// Reads one response and asserts that nothing follows it. Returns `false` if the response is rejected or incomplete.
async fn is_one_response(stream: &mut (impl AsyncRead + Unpin)) -> bool {
    let request = RequestSummary {
        head: false,
        upgrade: false,
        chunks: true,
    };
    let mut head = ResponseHead::default();
    let mut text = BytesMut::new();
    loop {
        match head.parse(&text, request) {
            Ok(Some(length)) => {
                text.advance(length);
                if head.status >= 200 {
                    break;
                }
            }
            Ok(None) if read_more(stream, &mut text).await => {}
            _ => return false,
        }
    }
    // The body must be explicitly framed, because the connection stays open for the next request.
    assert_ne!(head.length, BodyLength::UntilClose);
    if !has_body(stream, &mut text, head.length).await {
        return false;
    }
    assert_nothing_follows(stream, text).await;
    true
}

/// Reads a body and leaves any trailing bytes in `text`. Returns `false` if the body is rejected or incomplete.
async fn has_body(
    stream: &mut (impl AsyncRead + Unpin),
    text: &mut BytesMut,
    length: BodyLength,
) -> bool {
    let mut parser = BodyParser::new(length);
    loop {
        match parser.next(text) {
            Err(_) => return false,
            Ok(BodyPiece::Data(data)) => text.advance(data.end),
            Ok(BodyPiece::End { used, .. }) => {
                text.advance(used);
                return true;
            }
            Ok(BodyPiece::More(used)) => {
                text.advance(used);
                if !read_more(stream, text).await {
                    return false;
                }
            }
        }
    }
}

async fn assert_nothing_follows(stream: &mut (impl AsyncRead + Unpin), mut rest: BytesMut) {
    tokio::select! {
        biased;
        _ = read_more(stream, &mut rest) => {}
        () = tokio::task::yield_now() => {}
    }
    assert!(rest.is_empty(), "after the message: {rest:?}");
}

async fn read_more(stream: &mut (impl AsyncRead + Unpin), text: &mut BytesMut) -> bool {
    matches!(stream.read_buf(text).await, Ok(1..))
}

async fn wait_for_other_tasks() {
    for _ in 0..TURNS {
        tokio::task::yield_now().await;
    }
}

fn frames_of_script(script: &[u8]) -> Vec<u8> {
    let mut frames = EMPTY_SETTINGS.to_vec();
    let lines: Vec<&[u8]> = script.split(|byte| *byte == b'\n').collect();
    for part in lines.split(|line| line.is_empty()) {
        let part = part.join(&b'\n');
        let Some((letter, content)) = part.split_first() else {
            continue;
        };
        let end = u8::from(letter.is_ascii_lowercase()) * END_STREAM;
        let (kind, flags, payload) = match letter.to_ascii_uppercase() {
            b'H' => (HEADERS, end | END_HEADERS, header_block(content)),
            b'R' => (RST_STREAM, 0, vec![0, 0, 0, content.len() as u8]),
            _ => (DATA, end, content.to_vec()),
        };
        frames.extend(&(payload.len() as u32).to_be_bytes()[1..]);
        frames.extend([kind, flags, 0, 0, 0, 1]);
        frames.extend(payload);
    }
    frames
}

/// Encodes header lines as HPACK literals without indexing (RFC 7541 §6.2.2).
fn header_block(lines: &[u8]) -> Vec<u8> {
    const SHORT_MAX: usize = 127;
    let mut block = Vec::new();
    for line in lines.split(|byte| *byte == b'\n') {
        let mut words = line.splitn(2, |byte| *byte == b' ');
        block.push(0);
        for word in [words.next(), words.next()].map(Option::unwrap_or_default) {
            block.push(word.len().min(SHORT_MAX) as u8);
            // Encode the rest of the length with HPACK continuation bytes, which work like a protobuf varint (RFC 7541
            // §5.1).
            if let Some(mut more) = word.len().checked_sub(SHORT_MAX) {
                while more > SHORT_MAX {
                    block.push(more as u8 | 0x80);
                    more >>= 7;
                }
                block.push(more as u8);
            }
            block.extend(word);
        }
    }
    block
}
