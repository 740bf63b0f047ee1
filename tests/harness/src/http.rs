//! A blocking HTTP/1.1 client that sends requests verbatim, including unusual targets, methods and bodies.
//!
//! Does not retry or follow redirects. A truncated response is an error.

use std::fmt::Write as _;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const CONNECT_LIMIT: Duration = Duration::from_secs(5);

/// A request that is sent on a new connection.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub method: &'a str,
    pub target: &'a str,
    pub headers: &'a [(String, String)],
    /// Request body. If `None`, no `Content-Length` header is sent.
    pub body: Option<&'a [u8]>,
}

/// A complete HTTP response.
#[derive(Clone, Debug)]
pub struct Reply {
    pub status: u16,
    /// Headers in their original order and case.
    pub headers: Vec<(String, String)>,
    /// Body with the transfer encoding removed. The content encoding is not decoded.
    pub body: Vec<u8>,
}

/// Opens a connection with `limit` as its read and write timeout.
pub fn connect(address: SocketAddr, limit: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, limit.min(CONNECT_LIMIT))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(limit))?;
    stream.set_write_timeout(Some(limit))?;
    Ok(stream)
}

impl Request<'_> {
    /// Connects, sends the request and reads the response.
    pub fn send(&self, address: SocketAddr, limit: Duration) -> io::Result<Reply> {
        self.exchange(connect(address, limit)?, address)
    }

    pub(crate) fn exchange(&self, mut stream: TcpStream, host: SocketAddr) -> io::Result<Reply> {
        // Parse the response even if the write fails, because a server that rejects a large body may respond and close
        // the connection early.
        let written = stream.write_all(&self.encode(host));
        let mut received = Vec::new();
        let read = stream.read_to_end(&mut received);
        Reply::parse(&received, self.method == "HEAD")
            .map_err(|cause| written.and(read).err().unwrap_or(cause))
    }

    pub(crate) fn encode(&self, host: SocketAddr) -> Vec<u8> {
        let method = self.method;
        let target = self.target;
        let mut head =
            format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n");
        for (name, value) in self.headers {
            write!(head, "{name}: {value}\r\n").unwrap();
        }
        if let Some(body) = self.body {
            write!(head, "Content-Length: {}\r\n", body.len()).unwrap();
        }
        [head.as_bytes(), b"\r\n", self.body.unwrap_or_default()].concat()
    }
}

impl Reply {
    /// Parses a response. Set `head_only` if the request method was `HEAD`.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::UnexpectedEof`] if the response is incomplete, and [`io::ErrorKind::InvalidData`] if it
    /// is malformed.
    pub fn parse(received: &[u8], head_only: bool) -> io::Result<Self> {
        let (head, rest) = split(received, b"\r\n\r\n").ok_or_else(|| cut_short("the head"))?;
        let head = String::from_utf8_lossy(head);
        let mut lines = head.split("\r\n");
        let status = lines.next().and_then(|line| line.split(' ').nth(1));
        let status = status.and_then(|code| code.parse().ok());
        let headers = lines.filter_map(|line| line.split_once(':'));
        let headers = headers.map(|(name, value)| (name.to_owned(), value.trim().to_owned()));
        let mut reply = Self {
            status: status.ok_or_else(|| invalid("the status line"))?,
            headers: headers.collect(),
            body: Vec::new(),
        };
        let coding = reply.header("Transfer-Encoding");
        reply.body = if head_only {
            rest.to_vec()
        } else if coding.is_some_and(|coding| coding.eq_ignore_ascii_case("chunked")) {
            dechunk(rest)?
        } else {
            let length = reply.header("Content-Length").map(str::parse).transpose();
            let length = length.map_err(|_| invalid("Content-Length"))?;
            let body = rest.get(..length.unwrap_or(rest.len()));
            body.ok_or_else(|| cut_short("the body"))?.to_vec()
        };
        Ok(reply)
    }

    /// Asserts that the status is 200 and returns the response.
    #[track_caller]
    pub fn ok(self) -> Self {
        assert_eq!(self.status, 200, "{}", self.text());
        self
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|cause| panic!("not JSON ({cause}): {}", self.text()))
    }

    /// Returns the value of the first header named `name`, ignoring case.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter();
        let (_, value) = headers.find(|(other, _)| other.eq_ignore_ascii_case(name))?;
        Some(value)
    }

    /// Returns the value of the `X-Consul-Index` header.
    #[track_caller]
    pub fn index(&self) -> u64 {
        self.header("X-Consul-Index")
            .and_then(|text| text.parse().ok())
            .unwrap_or_else(|| panic!("no index in {:?}", self.headers))
    }
}

fn dechunk(mut rest: &[u8]) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let (line, after) = split(rest, b"\r\n").ok_or_else(|| cut_short("a chunk's size"))?;
        let line = String::from_utf8_lossy(line);
        let size = line.split(';').next().unwrap_or_default().trim();
        let size = usize::from_str_radix(size, 16).map_err(|_| invalid("a chunk's size"))?;
        if size == 0 {
            return Ok(body);
        }
        rest = after.get(size + 2..).ok_or_else(|| cut_short("a chunk"))?;
        body.extend_from_slice(&after[..size]);
    }
}

fn split<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let mut windows = bytes.windows(separator.len());
    let at = windows.position(|window| window == separator)?;
    Some((&bytes[..at], &bytes[at + separator.len()..]))
}

fn cut_short(part: &str) -> io::Error {
    let message = format!("the response ends within {part}");
    io::Error::new(io::ErrorKind::UnexpectedEof, message)
}

fn invalid(part: &str) -> io::Error {
    let message = format!("{part} of the response is invalid");
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITH_LENGTH: &str = "HTTP/1.1 200 OK\r\nContent-Length: 3\r\nX-A: b\r\n\r\nhi!";
    const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nX-A: b\r\n\r\n2;x=y\r\nhi\r\n1\r\n!\r\n0\r\n";

    #[test]
    fn truncated_response_is_unexpected_eof() {
        for text in [WITH_LENGTH, CHUNKED] {
            for end in 0..text.len() {
                let cause = Reply::parse(&text.as_bytes()[..end], false).unwrap_err();
                assert_eq!(cause.kind(), io::ErrorKind::UnexpectedEof, "{end}");
            }
            let reply = Reply::parse(text.as_bytes(), false).unwrap().ok();
            assert_eq!((&*reply.text(), reply.header("x-a")), ("hi!", Some("b")));
        }
    }

    #[test]
    fn head_response_has_content_length_but_no_body() {
        let head = WITH_LENGTH.strip_suffix("hi!").unwrap();
        assert_eq!(Reply::parse(head.as_bytes(), true).unwrap().body, b"");
    }

    #[test]
    fn non_http_response_is_invalid_data() {
        let cause = Reply::parse(b"SSH-2.0\r\n\r\n", false).unwrap_err();
        assert_eq!(cause.kind(), io::ErrorKind::InvalidData);
    }
}
