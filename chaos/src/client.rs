//! A client of one server's KV store that keeps its connection and never repeats a request.
//!
//! Owns: requests and responses as HTTP, and which errors guarantee that a write had no effect.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use weft_harness::http::Reply;
use weft_proto::clock::{Clock as _, SystemClock};

use crate::history::{KvOutcome, KvRecord, KvRequest};

const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Errors after which nothing was proposed and nothing will be.
const WITHOUT_EFFECT: [&str; 5] = [
    "raft.no_leader",
    "raft.disk_full",
    "raft.overloaded",
    "raft.stopped",
    "rpc.unreachable",
];

pub(crate) struct KvClient<'a> {
    address: SocketAddr,
    clock: &'a SystemClock,
    connection: Option<TcpStream>,
}

pub(crate) struct KvResponse {
    pub(crate) status: u16,
    /// `X-Consul-Index`.
    pub(crate) index: Option<u64>,
    /// `X-Weft-Reason`.
    reason: String,
    body: Vec<u8>,
}

pub(crate) enum KvRequestError {
    /// The server did not accept a connection.
    NotSent,
    /// The response is missing: the server may have executed the request.
    NoResponse,
}

impl<'a> KvClient<'a> {
    pub(crate) fn new(address: SocketAddr, clock: &'a SystemClock) -> Self {
        Self {
            address,
            clock,
            connection: None,
        }
    }

    /// Sends a request for a key. `options`: further query parameters. `sessions`: ids by number.
    pub(crate) fn execute(
        &mut self,
        key: &str,
        request: KvRequest,
        options: &str,
        sessions: &[String],
        limit: Duration,
    ) -> (KvOutcome, Option<u64>) {
        let session = |number: usize| sessions.get(number).map_or("", String::as_str);
        let (method, condition) = match request {
            KvRequest::Get => ("GET", String::new()),
            KvRequest::Delete => ("DELETE", String::new()),
            // It is no request for a key, and only recorded histories have it.
            KvRequest::EndSession { .. } => return (KvOutcome::Refused, None),
            KvRequest::Put { .. } => ("PUT", String::new()),
            KvRequest::Cas { index, .. } => ("PUT", format!("cas={index}")),
            KvRequest::Acquire { session: of, .. } => ("PUT", format!("acquire={}", session(of))),
            KvRequest::Release { session: of, .. } => ("PUT", format!("release={}", session(of))),
        };
        let path = format!("/v1/kv/{key}?{condition}{options}");
        let body = request.value().map(|value| value.to_string());
        match self.send(method, &path, &body.unwrap_or_default(), limit) {
            Ok(response) => (response.outcome(request, sessions), response.index),
            Err(KvRequestError::NotSent) => (KvOutcome::Refused, None),
            Err(KvRequestError::NoResponse) => (KvOutcome::Unknown, None),
        }
    }

    pub(crate) fn send(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
        limit: Duration,
    ) -> Result<KvResponse, KvRequestError> {
        let deadline = self.clock.monotonic() + limit;
        let mut stream = match self.connection.take() {
            Some(stream) => stream,
            None => TcpStream::connect_timeout(&self.address, limit)
                .map_err(|_| KvRequestError::NotSent)?,
        };
        let response = self.exchange(&mut stream, method, path, body, deadline);
        let response = response.map_err(|_| KvRequestError::NoResponse)?;
        self.connection = Some(stream);
        Ok(response)
    }

    fn exchange(
        &self,
        stream: &mut TcpStream,
        method: &str,
        path: &str,
        body: &str,
        deadline: Duration,
    ) -> io::Result<KvResponse> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(self.left(deadline)?))?;
        let host = self.address;
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: {host}\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes())?;
        let mut received = Vec::new();
        let mut part = [0; 4096];
        loop {
            stream.set_read_timeout(Some(self.left(deadline)?))?;
            let length = stream.read(&mut part)?;
            if length == 0 || received.len() > RESPONSE_BYTES_MAX {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            received.extend_from_slice(&part[..length]);
            if let Some(response) = parse(&received)? {
                return Ok(response);
            }
        }
    }

    fn left(&self, deadline: Duration) -> io::Result<Duration> {
        let left = deadline.checked_sub(self.clock.monotonic());
        left.filter(|left| !left.is_zero())
            .ok_or_else(|| io::ErrorKind::TimedOut.into())
    }
}

impl KvResponse {
    pub(crate) fn json(&self) -> Option<Value> {
        serde_json::from_slice(&self.body).ok()
    }

    fn outcome(&self, request: KvRequest, sessions: &[String]) -> KvOutcome {
        match (self.status, request) {
            (200, KvRequest::Get) => self
                .record(sessions)
                .map_or(KvOutcome::Unknown, |record| KvOutcome::Read(Some(record))),
            (404, KvRequest::Get) => KvOutcome::Read(None),
            (200, _) => match self.body.trim_ascii() {
                b"true" => KvOutcome::Written(true),
                b"false" => KvOutcome::Written(false),
                _ => KvOutcome::Unknown,
            },
            _ if WITHOUT_EFFECT.contains(&self.reason.as_str()) => KvOutcome::Refused,
            _ => KvOutcome::Unknown,
        }
    }

    fn record(&self, sessions: &[String]) -> Option<KvRecord> {
        let rows = self.json()?;
        let row = rows.get(0)?;
        let value = row["Value"]
            .as_str()
            .and_then(|text| STANDARD.decode(text).ok());
        let value = value.and_then(|bytes| String::from_utf8(bytes).ok());
        let session = row["Session"].as_str().map(|id| {
            let number = sessions.iter().position(|known| known == id);
            number.unwrap_or(usize::MAX)
        });
        Some(KvRecord {
            // A value that no client wrote is a violation, not an unknown result.
            value: value.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX),
            index: row["ModifyIndex"].as_u64()?,
            session,
        })
    }
}

/// The response, once it is complete. weft sends a length with each response of the KV store.
fn parse(received: &[u8]) -> io::Result<Option<KvResponse>> {
    let reply = match Reply::parse(received, false) {
        Err(cause) if cause.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        parsed => parsed?,
    };
    let index = reply.header("X-Consul-Index");
    Ok(Some(KvResponse {
        status: reply.status,
        index: index.and_then(|text| text.parse().ok()),
        reason: reply.header("X-Weft-Reason").unwrap_or_default().to_owned(),
        body: reply.body,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_is_read_once_it_is_complete() {
        let text = "HTTP/1.1 200 OK\r\nX-Consul-Index: 7\r\nContent-Length: 4\r\n\r\ntrue";
        for cut in 0..text.len() {
            assert!(parse(&text.as_bytes()[..cut]).unwrap().is_none(), "{cut}");
        }
        let response = parse(text.as_bytes()).unwrap().unwrap();
        assert_eq!((response.status, response.index), (200, Some(7)));
        let put = KvRequest::Put { value: 1 };
        assert_eq!(response.outcome(put, &[]), KvOutcome::Written(true));
    }

    #[test]
    fn only_a_guarantee_makes_a_failed_write_one_without_effect() {
        for (reason, outcome) in [
            ("raft.no_leader", KvOutcome::Refused),
            ("raft.outcome_unknown", KvOutcome::Unknown),
        ] {
            let text =
                format!("HTTP/1.1 500 X\r\nx-weft-reason: {reason}\r\ncontent-length: 0\r\n\r\n");
            let response = parse(text.as_bytes()).unwrap().unwrap();
            assert_eq!(response.outcome(KvRequest::Delete, &[]), outcome);
        }
    }
}
