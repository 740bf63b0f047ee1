//! A minimal bidirectional streaming gRPC client, and the parts of the protobuf encoding that the benchmarks need.
//!
//! This module frames messages and is independent of any particular service.

use anyhow::{Result, bail};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use tokio::net::TcpStream;

/// Length of the gRPC message prefix, which holds the compression flag and the message length.
const PREFIX_BYTES: usize = 5;

/// A streaming gRPC call on a dedicated connection.
#[derive(Debug)]
pub(crate) struct GrpcCall {
    requests: h2::SendStream<Bytes>,
    responses: h2::RecvStream,
    /// Buffered bytes that have not been returned as a message yet.
    received: Vec<u8>,
}

impl GrpcCall {
    /// Calls `method` and sends the first message.
    pub(crate) async fn open(stream: TcpStream, method: &str, first: &[u8]) -> Result<Self> {
        let (client, connection) = h2::client::handshake(stream).await?;
        tokio::task::spawn_local(async move {
            // Ignore the result: connection errors are also reported by the call's streams.
            let _ = connection.await;
        });
        let request = Request::builder()
            .method(Method::POST)
            .uri(format!("http://weft{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let (response, mut requests) = client.ready().await?.send_request(request, false)?;
        requests.send_data(framed(first)?, false)?;
        let response = response.await?;
        if response.status() != StatusCode::OK {
            bail!("{method}: {}", response.status());
        }
        Ok(Self {
            requests,
            responses: response.into_body(),
            received: Vec::new(),
        })
    }

    pub(crate) fn send(&mut self, message: &[u8]) -> Result<()> {
        Ok(self.requests.send_data(framed(message)?, false)?)
    }

    /// Returns the next message, or an error if the call has ended.
    pub(crate) async fn receive(&mut self) -> Result<Vec<u8>> {
        loop {
            if let Some(length) = self.received.get(1..PREFIX_BYTES) {
                let length = u32::from_be_bytes(length.try_into()?);
                let end = PREFIX_BYTES + usize::try_from(length)?;
                if let Some(message) = self.received.get(PREFIX_BYTES..end) {
                    let message = message.to_vec();
                    self.received.drain(..end);
                    return Ok(message);
                }
            }
            let Some(piece) = self.responses.data().await else {
                let trailers = self.responses.trailers().await?;
                bail!("the server ended the call: {trailers:?}");
            };
            let piece = piece?;
            self.responses
                .flow_control()
                .release_capacity(piece.len())?;
            self.received.extend_from_slice(&piece);
        }
    }
}

fn framed(message: &[u8]) -> Result<Bytes> {
    let length = u32::try_from(message.len())?.to_be_bytes();
    Ok([&[0], &length[..], message].concat().into())
}

/// Encodes a length-delimited protobuf field, such as a string or a nested message.
///
/// Source: protobuf docs, "Encoding".
pub(crate) fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let length = u8::try_from(content.len())
        .ok()
        .filter(|length| *length < 128);
    let length = length.expect("fields of this bench are short");
    [&[number << 3 | 2, length], content].concat()
}

/// Returns the contents of all length-delimited fields with this field number.
pub(crate) fn contents(message: &[u8], number: u64) -> Vec<&[u8]> {
    let mut rest = message;
    let mut found = Vec::new();
    while let Some(tag) = take_varint(&mut rest) {
        let length = match tag & 7 {
            0 => take_varint(&mut rest).map(|_| 0),
            1 => Some(8),
            2 => take_varint(&mut rest),
            5 => Some(4),
            _ => None,
        };
        let Some(length) = length.and_then(|length| usize::try_from(length).ok()) else {
            break;
        };
        let Some((content, after)) = rest.split_at_checked(length) else {
            break;
        };
        if tag == number << 3 | 2 {
            found.push(content);
        }
        rest = after;
    }
    found
}

/// Decodes a varint and advances `rest` past it.
fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    let mut shift = 0;
    loop {
        let (byte, after) = rest.split_first()?;
        *rest = after;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte & 0x80 == 0 {
            return Some(number);
        }
        shift += 7;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_delimited_fields_are_found_among_other_wire_types() {
        let long = [&[2 << 3 | 2, 0x80, 0x01], &[b'x'; 128][..]].concat();
        // Fields of other wire types: a two-byte varint, a fixed64 and a fixed32.
        let others = [8, 0x96, 0x01, 25, 1, 2, 3, 4, 5, 6, 7, 8, 37, 1, 2, 3, 4];
        let message = [field(2, b"a"), others.to_vec(), long, field(3, b"b")].concat();
        let found = contents(&message, 2);
        assert_eq!(found, [&b"a"[..], &[b'x'; 128]]);
        assert_eq!(contents(&message, 3), [b"b"]);
        assert_eq!(contents(&message[..2], 2), [] as [&[u8]; 0]);
    }

    #[tokio::test]
    async fn messages_in_one_data_frame_are_received_separately() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async {
            let (stream, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(stream).await.unwrap();
            let (_request, mut to) = connection.accept().await.unwrap().unwrap();
            let mut responses = to.send_response(http::Response::new(()), false).unwrap();
            let both = [framed(b"one").unwrap(), framed(b"two").unwrap()].concat();
            responses.send_data(both.into(), false).unwrap();
            // Drives the connection until the client closes it.
            while connection.accept().await.is_some() {}
        };
        let client = async {
            let stream = TcpStream::connect(address).await.unwrap();
            let mut call = GrpcCall::open(stream, "/a/B", b"first").await.unwrap();
            assert_eq!(call.receive().await.unwrap(), b"one");
            assert_eq!(call.receive().await.unwrap(), b"two");
        };
        let both = async {
            tokio::select! { () = server => {}, () = client => {} }
        };
        tokio::task::LocalSet::new().run_until(both).await;
    }
}
