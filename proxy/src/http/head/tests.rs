use super::syntax::value_end;
use super::*;

/// Parses a request written with `|` as the line separator.
fn request(lines: &str) -> Result<(RequestHead, Vec<u8>), MessageRefusal> {
    let bytes = (lines.replace('|', "\r\n") + "\r\n\r\n").into_bytes();
    let mut head = RequestHead::default();
    let length = head.parse(&bytes)?;
    assert_eq!(length, Some(bytes.len()), "{lines}");
    Ok((head, bytes))
}

fn refused(lines: &str) -> (u16, &'static str) {
    match request(lines) {
        Err(refusal) => (refusal.status, refusal.reason),
        Ok(_) => panic!("it was taken: {lines}"),
    }
}

#[test]
fn parses_request_line_and_headers() {
    let (head, bytes) = request(
        "POST /a?b=c HTTP/1.1|Host: web.example:80|x-Twice: 1|X-Twice:\t 2 |Content-Length: \
         12|Empty:",
    )
    .unwrap();
    let text = |range: &Range<usize>| String::from_utf8_lossy(&bytes[range.clone()]).into_owned();
    assert_eq!(text(&head.method), "POST");
    assert_eq!(text(&head.target), "/a?b=c");
    assert_eq!(text(&head.authority), "web.example:80");
    assert_eq!(head.length, BodyLength::Bytes(12));
    assert!(head.is_1_1 && head.keeps_alive && !head.upgrades && !head.expects_continue);
    let fields = head.fields.iter();
    let fields: Vec<_> = fields.map(|f| (text(&f.name), text(&f.value))).collect();
    assert_eq!(fields[1], ("x-Twice".into(), "1".into()));
    assert_eq!(fields[2], ("X-Twice".into(), "2".into()));
    assert_eq!(fields[4], ("Empty".into(), String::new()));
}

#[test]
fn request_target_is_split_into_authority_and_path() {
    let cases: &[(&str, &str, &str)] = &[
        ("GET / HTTP/1.1|Host: a", "a", "/"),
        ("OPTIONS * HTTP/1.1|Host: a", "a", "*"),
        ("GET http://a/b?c HTTP/1.1|Host: A", "a", "/b?c"),
        ("GET HTTP://a:80/ HTTP/1.1|Host: a:80", "a:80", "/"),
        ("GET http://a HTTP/1.1|Host: a", "a", "/"),
        ("GET http://a/ HTTP/1.1|Host: b", "a", "/"),
        ("GET / HTTP/1.0", "", "/"),
        ("GET /a:b@c HTTP/1.1|Host: [::1]:80", "[::1]:80", "/a:b@c"),
    ];
    for (lines, authority, target) in cases {
        let (head, bytes) = request(lines).unwrap();
        assert_eq!(&bytes[head.authority], authority.as_bytes(), "{lines}");
        assert_eq!(&bytes[head.target], target.as_bytes(), "{lines}");
    }
}

#[test]
fn ambiguous_request_line_or_header_is_rejected() {
    let malformed = (400, "http.malformed");
    let cases: &[(&str, (u16, &str))] = &[
        // Invalid request lines.
        ("GET / HTTP/1.1", malformed),
        ("GET  / HTTP/1.1|Host: a", malformed),
        ("GET / HTTP/1.1 |Host: a", malformed),
        (" GET / HTTP/1.1|Host: a", malformed),
        ("GET\t/\tHTTP/1.1|Host: a", malformed),
        ("GET /|Host: a", malformed),
        ("G(T / HTTP/1.1|Host: a", malformed),
        ("GET a HTTP/1.1|Host: a", malformed),
        ("GET * HTTP/1.1|Host: a", malformed),
        ("GET /a#b HTTP/1.1|Host: a", malformed),
        ("GET /ä HTTP/1.1|Host: a", malformed),
        ("GET /\u{7f} HTTP/1.1|Host: a", malformed),
        ("GET ftp://a/ HTTP/1.1|Host: a", malformed),
        ("GET http:// HTTP/1.1|Host: a", malformed),
        ("GET http:///b HTTP/1.1|Host: a", malformed),
        ("GET http://a?b HTTP/1.1|Host: a", malformed),
        ("GET http://u@a/ HTTP/1.1|Host: a", malformed),
        ("GET / http/1.1|Host: a", malformed),
        ("GET / HTTP/1.10|Host: a", malformed),
        ("GET / HTTP/2.0|Host: a", (505, "http.version")),
        ("GET / HTTP/0.9|Host: a", (505, "http.version")),
        ("CONNECT a:80 HTTP/1.1|Host: a", (405, "http.connect")),
        // Invalid headers.
        ("GET / HTTP/1.1|Host: a|Host: a", malformed),
        ("GET / HTTP/1.1|Host:", malformed),
        ("GET / HTTP/1.1|Host: a b", malformed),
        ("GET / HTTP/1.1|Host: a/b", malformed),
        ("GET / HTTP/1.1|Host: u@a", malformed),
        ("GET / HTTP/1.1|Host: a, b", malformed),
        ("GET / HTTP/1.1|Host : a", malformed),
        ("GET / HTTP/1.1| Host: a", malformed),
        ("GET / HTTP/1.1|Host: a|X: 1| 2", malformed),
        ("GET / HTTP/1.1|Host: a|X: 1|\t2", malformed),
        ("GET / HTTP/1.1|Host: a|X", malformed),
        ("GET / HTTP/1.1|Host: a|: 1", malformed),
        ("GET / HTTP/1.1|Host: a|X Y: 1", malformed),
        ("GET / HTTP/1.1|Host: a|X\0: 1", malformed),
        ("GET / HTTP/1.1|Host: a|X: \0", malformed),
        ("GET / HTTP/1.1|Host: a|X: a\nY: b", malformed),
        ("GET / HTTP/1.1|Host: a|X: a\rY: b", malformed),
        ("GET / HTTP/1.1|Host: a|Ä: 1", malformed),
        ("GET / HTTP/1.1|Host: a|Connection: host", malformed),
        (
            "GET / HTTP/1.1|Host: a|Connection: close, Cookie",
            malformed,
        ),
        (
            "GET / HTTP/1.1|Host: a|Connection: x-forwarded-for",
            malformed,
        ),
        ("GET / HTTP/1.1|Host: a|Connection: a b", malformed),
        (
            "GET / HTTP/1.1|Host: a|Expect: 200-ok|Content-Length: 1",
            (417, "http.expect"),
        ),
    ];
    for (lines, expected) in cases {
        assert_eq!(refused(lines), *expected, "{lines:?}");
    }
}

#[test]
fn ambiguous_body_length_is_rejected() {
    let framing = (400, "http.framing");
    let cases: &[(&str, (u16, &str))] = &[
        (
            "POST / HTTP/1.1|Host: a|Content-Length: 1|Transfer-Encoding: chunked",
            framing,
        ),
        (
            "POST / HTTP/1.1|Host: a|Transfer-Encoding: chunked|Content-Length: 1",
            framing,
        ),
        (
            "POST / HTTP/1.1|Host: a|Content-Length: 1|Content-Length: 1",
            framing,
        ),
        ("POST / HTTP/1.1|Host: a|Content-Length: 1, 1", framing),
        ("POST / HTTP/1.1|Host: a|Content-Length: +1", framing),
        ("POST / HTTP/1.1|Host: a|Content-Length: -1", framing),
        ("POST / HTTP/1.1|Host: a|Content-Length: 0x1", framing),
        ("POST / HTTP/1.1|Host: a|Content-Length: 1 2", framing),
        ("POST / HTTP/1.1|Host: a|Content-Length:", framing),
        (
            "POST / HTTP/1.1|Host: a|Content-Length: 18446744073709551616",
            framing,
        ),
        (
            "POST / HTTP/1.0|Host: a|Transfer-Encoding: chunked",
            framing,
        ),
        (
            "POST / HTTP/1.1|Host: a|Transfer-Encoding: chunked|Transfer-Encoding: chunked",
            framing,
        ),
        (
            "POST / HTTP/1.1|Host: a|Transfer-Encoding: identity",
            framing,
        ),
        (
            "POST / HTTP/1.1|Host: a|Transfer-Encoding: chunked, identity",
            framing,
        ),
        (
            "POST / HTTP/1.1|Host: a|Transfer-Encoding: xchunked",
            framing,
        ),
        (
            "POST / HTTP/1.1|Host: a|Transfer-Encoding: chunked;q=1",
            framing,
        ),
        ("POST / HTTP/1.1|Host: a|Transfer-Encoding:", framing),
        (
            "POST / HTTP/1.1|Host: a|Transfer-Encoding: \u{b}chunked",
            (400, "http.malformed"),
        ),
        (
            "POST / HTTP/1.1|Host: a|Transfer-Encoding : chunked",
            (400, "http.malformed"),
        ),
        (
            "POST / HTTP/1.1|Host: a|Transfer-Encoding: gzip, chunked",
            (501, "http.encoding"),
        ),
        (
            "GET / HTTP/1.1|Host: a|Connection: upgrade|Upgrade: websocket|Content-Length: 3",
            framing,
        ),
        (
            "GET / HTTP/1.1|Host: a|Connection: content-length|Content-Length: 3",
            (400, "http.malformed"),
        ),
    ];
    for (lines, expected) in cases {
        assert_eq!(refused(lines), *expected, "{lines:?}");
    }
}

#[test]
fn keep_alive_depends_on_version_and_connection_header() {
    let cases = [
        ("GET / HTTP/1.1|Host: a", true),
        ("GET / HTTP/1.1|Host: a|Connection: Close", false),
        ("GET / HTTP/1.1|Host: a|Connection: x, close", false),
        ("GET / HTTP/1.1|Host: a|Connection: keep-alive", true),
        ("GET / HTTP/1.0|Host: a", false),
        ("GET / HTTP/1.0|Host: a|Connection: keep-alive", true),
        (
            "GET / HTTP/1.0|Host: a|Connection: keep-alive, close",
            false,
        ),
    ];
    for (lines, expected) in cases {
        assert_eq!(request(lines).unwrap().0.keeps_alive, expected, "{lines}");
    }
}

#[test]
fn headers_named_in_connection_are_hop_by_hop() {
    let (head, _) =
        request("GET / HTTP/1.1|Host: a|X-Own: 1|Connection: x-own, ,close|Keep-Alive: 5|Y: 1")
            .unwrap();
    let known: Vec<KnownHeader> = head.fields.iter().map(|field| field.known).collect();
    let expected = [
        KnownHeader::Host,
        KnownHeader::HopByHop,
        KnownHeader::Connection,
        KnownHeader::HopByHop,
        KnownHeader::Other,
    ];
    assert_eq!(known, expected);
}

#[test]
fn upgrade_and_expect_continue_headers_are_recognized() {
    let upgrade = "GET / HTTP/1.1|Host: a|Connection: keep-alive, Upgrade|Upgrade: websocket";
    assert!(request(upgrade).unwrap().0.upgrades);
    let without = "GET / HTTP/1.1|Host: a|Upgrade: websocket";
    assert!(!request(without).unwrap().0.upgrades);
    let old = "GET / HTTP/1.0|Host: a|Connection: Upgrade|Upgrade: websocket";
    assert!(!request(old).unwrap().0.upgrades);
    let other = "GET / HTTP/1.1|Host: a|Connection: Upgrade|Upgrade: h2c";
    assert!(!request(other).unwrap().0.upgrades);
    let with_body = "PUT / HTTP/1.1|Host: a|Expect: 100-Continue|Content-Length: 1";
    assert!(request(with_body).unwrap().0.expects_continue);
    let nothing_to_wait_for = "PUT / HTTP/1.1|Host: a|Expect: 100-continue";
    assert!(!request(nothing_to_wait_for).unwrap().0.expects_continue);
}

#[test]
fn head_is_parsed_incrementally_within_size_limits() {
    let whole = b"\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\nGET ";
    let mut head = RequestHead::default();
    let length = whole.len() - 4;
    for cut in 0..length {
        assert_eq!(head.parse(&whole[..cut]), Ok(None), "{cut}");
    }
    assert_eq!(head.parse(whole), Ok(Some(length)));
    let lone = head.parse(b"GET / HTTP/1.1\nHost: a\n\n").unwrap_err();
    assert_eq!(lone.status, 400);

    let line = b"GET / HTTP/1.1\r\nHost: a\r\nX: ";
    let sized = |bytes: usize| {
        let mut head = line.to_vec();
        head.resize(bytes - 4, b'x');
        [head, b"\r\n\r\n".to_vec()].concat()
    };
    assert_eq!(head.parse(&sized(HEAD_BYTES_MAX)), Ok(Some(HEAD_BYTES_MAX)));
    let too_large = head.parse(&sized(HEAD_BYTES_MAX + 1)).unwrap_err();
    assert_eq!(too_large.status, 431);
    assert_eq!(too_large.detail, TOO_LARGE_BY_DEFAULT);

    // A custom limit also leaves room for headers added by proxies.
    head.bytes_max = 100_000;
    let room = HEAD_BYTES_MAX - 60 * 1024;
    let largest = 100_000 + room;
    assert_eq!(head.parse(&sized(largest)), Ok(Some(largest)));
    assert_eq!(head.parse(&sized(largest + 1)).unwrap_err().status, 431);
    assert_eq!(head.has_room(100_000), Ok(()));
    assert_eq!(head.has_room(100_001).unwrap_err().status, 431);
    head.bytes_max = 0;
    assert!(head.has_room(60 * 1024).is_ok() && head.has_room(60 * 1024 + 1).is_err());

    let with_fields = |count: usize| format!("GET / HTTP/1.1|Host: a{}", "|X: 1".repeat(count - 1));
    assert!(request(&with_fields(FIELDS_MAX)).is_ok());
    assert_eq!(refused(&with_fields(FIELDS_MAX + 1)).0, 431);
}

#[test]
fn header_value_ends_at_first_control_character() {
    for byte in 0..=u8::MAX {
        for at in 0..20 {
            let mut text = *b"a\tlong value\xff with \r";
            text[at] = byte;
            let end = text.iter().position(|byte| !is_value(byte));
            assert_eq!(value_end(&text), end.unwrap_or(text.len()), "{text:?}");
        }
    }
}

fn response(lines: &str, request: RequestSummary) -> Result<ResponseHead, MessageRefusal> {
    let bytes = (lines.replace('|', "\r\n") + "\r\n\r\n").into_bytes();
    let mut head = ResponseHead::default();
    assert_eq!(head.parse(&bytes, request)?, Some(bytes.len()), "{lines}");
    Ok(head)
}

#[test]
fn response_body_length_is_determined_from_head() {
    let get = RequestSummary {
        head: false,
        upgrade: false,
        chunks: true,
    };
    let head = RequestSummary { head: true, ..get };
    let upgrade = RequestSummary {
        upgrade: true,
        ..get
    };
    let cases: &[(&str, RequestSummary, BodyLength, bool)] = &[
        (
            "HTTP/1.1 200 OK|Content-Length: 5",
            get,
            BodyLength::Bytes(5),
            true,
        ),
        (
            "HTTP/1.1 200|Content-Length: 0",
            get,
            BodyLength::None,
            true,
        ),
        (
            "HTTP/1.1 200 |Content-Length: 0",
            get,
            BodyLength::None,
            true,
        ),
        ("HTTP/1.1 200 OK", get, BodyLength::UntilClose, false),
        (
            "HTTP/1.1 200 OK|Transfer-Encoding: chunked",
            get,
            BodyLength::Chunked,
            true,
        ),
        (
            "HTTP/1.1 200 OK|Transfer-Encoding: chunked|Content-Length: 5",
            get,
            BodyLength::Chunked,
            true,
        ),
        (
            "HTTP/1.1 200 OK|Content-Length: 5",
            head,
            BodyLength::None,
            true,
        ),
        (
            "HTTP/1.1 204 No Content|Content-Length: 5",
            get,
            BodyLength::None,
            false,
        ),
        (
            "HTTP/1.1 204 No Content|Content-Length: 0",
            get,
            BodyLength::None,
            true,
        ),
        (
            "HTTP/1.1 304 Not Modified|Content-Length: 5",
            get,
            BodyLength::None,
            true,
        ),
        (
            "HTTP/1.1 103 Early Hints|Link: x",
            get,
            BodyLength::None,
            true,
        ),
        (
            "HTTP/1.1 101 Switching Protocols|Upgrade: x",
            upgrade,
            BodyLength::UntilClose,
            false,
        ),
        (
            "HTTP/1.1 200 OK|Content-Length: 5",
            upgrade,
            BodyLength::Bytes(5),
            true,
        ),
        (
            "HTTP/1.0 200 OK|Content-Length: 5",
            get,
            BodyLength::Bytes(5),
            false,
        ),
        (
            "HTTP/1.1 200 OK|Connection: close|Content-Length: 5",
            get,
            BodyLength::Bytes(5),
            false,
        ),
    ];
    for (lines, request, length, keeps_alive) in cases {
        let head = response(lines, *request).unwrap();
        assert_eq!(
            (head.length, head.keeps_alive),
            (*length, *keeps_alive),
            "{lines}"
        );
    }
}

#[test]
fn malformed_response_heads_are_rejected() {
    let get = RequestSummary {
        head: false,
        upgrade: false,
        chunks: true,
    };
    for lines in [
        "HTTP/1.1 101 Switching Protocols|Upgrade: x",
        "HTTP/1.1 2000 OK",
        "HTTP/1.1 20 OK",
        "HTTP/1.1  200 OK",
        "HTTP/1.1 099 OK",
        "HTTP/1.1 200OK",
        "HTTP/2.0 200 OK",
        "ICY 200 OK",
        "HTTP/1.1 200 OK|Content-Length: 5|Content-Length: 6",
        "HTTP/1.1 200 OK|Transfer-Encoding: gzip, chunked",
        "HTTP/1.0 200 OK|Transfer-Encoding: chunked",
        "HTTP/1.1 200 OK|X: 1| 2",
    ] {
        assert!(response(lines, get).is_err(), "{lines}");
    }
}
