//! A KV client for one server that reuses its connection and never retries a request.
//!
//! Translates requests and responses to and from HTTP, and identifies the errors that guarantee that a write had no
//! effect.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use weft_harness::http::Reply;
use weft_proto::clock::{Clock as _, SystemClock};

use crate::history::{KvOutcome, KvRecord, KvRequest, UNMET_CONDITIONS};

const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Reason IDs that guarantee that the write was not and will never be proposed to Raft.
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
    /// Value of the `X-Consul-Index` header.
    pub(crate) index: Option<u64>,
    /// Value of the `X-Weft-Reason` header.
    reason: String,
    body: Vec<u8>,
}

pub(crate) enum KvRequestError {
    /// The server did not accept a connection.
    NotSent,
    /// No response was received, so the server may or may not have executed the request.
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

    /// Sends a request for `key`. `options` contains additional query parameters, and `sessions` maps session numbers
    /// to IDs.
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
            // `EndSession` is not a KV request. It only appears in histories recorded by other clients.
            KvRequest::EndSession { .. } => return (KvOutcome::Refused, None),
            KvRequest::Put { .. } => ("PUT", String::new()),
            KvRequest::PutWithTtl { ttl, .. } => ("PUT", format!("ttl={}ms", ttl.as_millis())),
            KvRequest::Renew => ("PUT", "renew".to_owned()),
            KvRequest::Cas { index, .. } | KvRequest::Rollback { index, .. } => {
                ("PUT", format!("cas={index}"))
            }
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

    /// Reads the history of `key`, and returns the request that restores the previous value, if there is such a value.
    pub(crate) fn plan_rollback(&mut self, key: &str, limit: Duration) -> Option<KvRequest> {
        let history = self
            .send("GET", &format!("/v1/kv/{key}?history"), "", limit)
            .ok()?
            .json()?;
        let value = STANDARD
            .decode(history["Versions"][1]["Value"].as_str()?)
            .ok()?;
        Some(KvRequest::Rollback {
            value: String::from_utf8(value).ok()?.parse().ok()?,
            index: history["ModifyIndex"].as_u64()?,
        })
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
            _ if UNMET_CONDITIONS.contains(&self.reason.as_str()) => KvOutcome::Written(false),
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
            // Map an unparsable value to one that no client wrote, so that the checker reports a violation.
            value: value.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX),
            index: row["ModifyIndex"].as_u64()?,
            session,
        })
    }
}

/// Parses a response, or returns `None` if it is still incomplete. Relies on weft sending `Content-Length` with every
/// KV response.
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
    fn parse_returns_none_until_response_is_complete() {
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
    fn failed_write_is_unknown_unless_reason_guarantees_no_effect() {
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
