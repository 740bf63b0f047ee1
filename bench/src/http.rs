//! A minimal keep-alive HTTP/1.1 client.
//!
//! The client parses only the headers that it needs, such as those that delimit a response, so that the load generator
//! is not the bottleneck.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const READ_BYTES: usize = 64 << 10;
/// Maximum size of a response. The largest expected response is about 100 KiB.
const ANSWER_BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
pub(crate) struct BenchConnection {
    stream: TcpStream,
    answer: Vec<u8>,
}

/// Builds a request.
pub(crate) fn request(out: &mut Vec<u8>, method: &str, target: &str, body: &[u8]) {
    out.clear();
    out.extend_from_slice(
        format!(
            "{method} {target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
            body.len()
        )
        .as_bytes(),
    );
    out.extend_from_slice(body);
}

impl BenchConnection {
    pub(crate) async fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            answer: Vec::with_capacity(READ_BYTES),
        })
    }

    /// Sends one request and reads the whole response. Returns the status; [`Self::body`] then returns the body.
    pub(crate) async fn exchange(&mut self, request: &[u8]) -> io::Result<u16> {
        self.stream.write_all(request).await?;
        self.answer.clear();
        loop {
            self.answer.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.answer).await? == 0 {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "the server closed the connection",
                ));
            }
            if let Some(status) = complete(&self.answer)? {
                return Ok(status);
            }
            if self.answer.len() > ANSWER_BYTES_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "an answer of more than 16 MiB",
                ));
            }
        }
    }

    /// Sends a PUT request that must succeed.
    pub(crate) async fn put(&mut self, path: &str, body: &str) -> anyhow::Result<()> {
        let mut message = Vec::new();
        request(&mut message, "PUT", path, body.as_bytes());
        let status = self.exchange(&message).await?;
        if status != 200 {
            let answer = String::from_utf8_lossy(self.body());
            anyhow::bail!("PUT {path}: status {status}: {answer}");
        }
        Ok(())
    }

    /// Returns the `X-Consul-Index` header of the last response.
    pub(crate) fn index(&self) -> Option<u64> {
        self.number(b"x-consul-index:")
    }

    /// Returns a numeric header of the last response. `name` must be lowercase and end with a colon.
    pub(crate) fn number(&self, name: &[u8]) -> Option<u64> {
        let head = &self.answer[..head_end(&self.answer)?];
        let value = std::str::from_utf8(header(head, name)?);
        value.ok()?.trim().parse().ok()
    }

    /// Returns the raw body of the last response. A chunked body still contains its chunk sizes.
    pub(crate) fn body(&self) -> &[u8] {
        head_end(&self.answer).map_or(&[], |end| &self.answer[end..])
    }
}

/// Sends one request over a new connection.
pub(crate) async fn once(
    address: SocketAddr,
    method: &str,
    target: &str,
    body: &[u8],
) -> io::Result<(u16, Vec<u8>)> {
    let mut connection = BenchConnection::open(address).await?;
    let mut message = Vec::new();
    request(&mut message, method, target, body);
    let status = connection.exchange(&message).await?;
    Ok((status, connection.body().to_vec()))
}

/// Returns the status if the response is complete, or `None` if more data is expected.
fn complete(answer: &[u8]) -> io::Result<Option<u16>> {
    Ok(first_response(answer)?.map(|(status, _)| status))
}

/// Returns the status and length of the first response in `answer`, or `None` if more data is expected.
pub(crate) fn first_response(answer: &[u8]) -> io::Result<Option<(u16, usize)>> {
    let Some(body_from) = head_end(answer) else {
        return Ok(None);
    };
    let head = &answer[..body_from];
    let status = head
        .get(9..12)
        .and_then(|s| std::str::from_utf8(s).ok())
        .and_then(|s| s.parse().ok());
    let status =
        status.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "no status line"))?;
    let body = &answer[body_from..];
    let length = match header(head, b"content-length:") {
        Some(length) => std::str::from_utf8(length)
            .ok()
            .and_then(|l| l.trim().parse::<usize>().ok())
            .filter(|l| body.len() >= *l),
        None if header(head, b"transfer-encoding:").is_some() => chunks_end(body),
        None => (status == 204 || status == 304).then_some(0),
    };
    Ok(length.map(|length| (status, body_from + length)))
}

pub(crate) fn head_end(answer: &[u8]) -> Option<usize> {
    answer
        .windows(4)
        .position(|w| w == b"\r\n\r\n")
        .map(|at| at + 4)
}

pub(crate) fn header<'h>(head: &'h [u8], name: &[u8]) -> Option<&'h [u8]> {
    let mut lines = head.split(|b| *b == b'\n');
    lines.find_map(|line| {
        line.get(..name.len())
            .filter(|n| n.eq_ignore_ascii_case(name))
            .map(|_| &line[name.len()..])
    })
}

/// Returns the length of a chunked body, or `None` if more data is expected.
fn chunks_end(body: &[u8]) -> Option<usize> {
    let mut from = 0;
    loop {
        let rest = &body[from..];
        let line = rest.windows(2).position(|w| w == b"\r\n")?;
        let size = std::str::from_utf8(&rest[..line]).ok()?;
        let size = usize::from_str_radix(size.trim(), 16).ok()?;
        // The size line and the chunk data are each followed by CRLF.
        from += line + 2 + size + 2;
        if body.len() < from {
            return None;
        }
        if size == 0 {
            return Some(from);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_is_complete_only_after_its_whole_body() {
        for (answer, want) in [
            ("HTTP/1.1 200 OK\r\nContent-Le", None),
            ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nh", None),
            ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi", Some(200)),
            (
                "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n",
                Some(404),
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n",
                None,
            ),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n",
                Some(200),
            ),
        ] {
            assert_eq!(complete(answer.as_bytes()).unwrap(), want, "{answer:?}");
        }
    }

    #[test]
    fn pipelined_responses_are_parsed_one_at_a_time() {
        let first = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n";
        let second = "HTTP/1.1 429 No\r\nContent-Length: 1\r\n\r\nx";
        let both = format!("{first}{second}");
        let found = first_response(both.as_bytes()).unwrap();
        assert_eq!(found, Some((200, first.len())));
        let found = first_response(&both.as_bytes()[first.len()..]).unwrap();
        assert_eq!(found, Some((429, second.len())));
    }
}
