//! A client for the HTTP API of one agent, using one ACL token.

pub(crate) mod tokens;

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::{Value, json};

use crate::http::{self, Reply, Request};
use crate::machines::Machine;

/// A client for one HTTP server, usually an agent. Each request uses a new connection.
#[derive(Clone)]
pub struct Api {
    address: SocketAddr,
    /// The machine that requests are sent from.
    machine: Machine,
    limit: Duration,
    /// ACL token sent with every request. If empty, no token is sent.
    token: String,
}

impl Api {
    pub fn new(address: &str) -> Self {
        Self {
            address: address.parse().expect("an address with a port"),
            machine: Machine::default(),
            limit: Duration::from_secs(30),
            token: String::new(),
        }
    }

    pub(crate) fn on(self, machine: Machine) -> Self {
        Self { machine, ..self }
    }

    /// Returns the client's ACL token, or an empty string if there is no token.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns a copy of the client that uses `token`. An empty string means no token.
    pub fn with_token(&self, token: &str) -> Self {
        Self {
            token: token.to_owned(),
            ..self.clone()
        }
    }

    /// Returns a copy of the client with a new token that has only the given rules. `self` must use a management token.
    #[track_caller]
    pub fn with_rules(&self, rules: &str) -> Self {
        self.narrowed(|| tokens::token(self, rules))
    }

    /// Returns a copy of the client with a new least-privilege token for a service, like `weft acl token create
    /// -for-service`.
    #[track_caller]
    pub fn as_service(&self, name: &str) -> Self {
        let token = json!({"ServiceIdentities": [{"ServiceName": name}]});
        self.narrowed(|| tokens::create(self, &token))
    }

    /// Returns a copy of the client with the token from `create`. A client without a token is assumed to use a cluster
    /// without ACLs, and is returned unchanged.
    fn narrowed(&self, create: impl FnOnce() -> tokens::Token) -> Self {
        if self.token.is_empty() {
            return self.clone();
        }
        self.with_token(&create().secret)
    }

    /// Returns a copy of the client with a different read and write timeout.
    pub fn within(&self, limit: Duration) -> Self {
        Self {
            limit,
            ..self.clone()
        }
    }

    pub fn get(&self, path: &str) -> io::Result<Reply> {
        self.request("GET", path, b"")
    }

    pub fn put(&self, path: &str, body: impl AsRef<[u8]>) -> io::Result<Reply> {
        self.request("PUT", path, body.as_ref())
    }

    pub fn delete(&self, path: &str) -> io::Result<Reply> {
        self.request("DELETE", path, b"")
    }

    pub fn request(&self, method: &str, path: &str, body: &[u8]) -> io::Result<Reply> {
        self.send(method, path, self.headers(), body)
    }

    /// Sends a GET request with an additional header in the form `Name: value`.
    pub fn get_with(&self, path: &str, header: &str) -> io::Result<Reply> {
        let (name, value) = header.split_once(": ").expect("a name and a value");
        let mut headers = self.headers();
        headers.push((name.to_owned(), value.to_owned()));
        self.send("GET", path, headers, b"")
    }

    /// Sends a GET request and returns the JSON body, or `None` unless the status is 200. Intended for polling.
    pub fn try_json(&self, path: &str) -> Option<Value> {
        let reply = self.get(path).ok()?;
        (reply.status == 200).then(|| reply.json())
    }

    /// Returns the response status without reading the body. Useful for streaming endpoints such as the log monitor.
    pub fn status_of(&self, method: &str, target: &str) -> io::Result<u16> {
        let request = Request {
            method,
            target,
            headers: &self.headers(),
            body: Some(b""),
        };
        let mut stream = self.connect()?;
        stream.write_all(&request.encode(self.address))?;
        let mut line = [0; 12];
        stream.read_exact(&mut line)?;
        let code = std::str::from_utf8(&line[9..]).map_err(io::Error::other)?;
        code.parse().map_err(io::Error::other)
    }

    /// Writes a key. Panics on failure.
    #[track_caller]
    pub fn kv_put(&self, key: &str, value: impl AsRef<[u8]>) {
        let reply = self
            .put(&format!("/v1/kv/{key}"), value)
            .unwrap_or_else(|cause| panic!("put {key}: {cause}"))
            .ok();
        assert_eq!(reply.text().trim_end(), "true", "put {key}");
    }

    /// Reads a key with the consistency mode `mode` (`""`, `"consistent"` or `"stale"`). Returns `None` if the key does
    /// not exist.
    #[track_caller]
    pub fn kv_get(&self, key: &str, mode: &str) -> Option<String> {
        let reply = self
            .get(&format!("/v1/kv/{key}?raw&{mode}"))
            .unwrap_or_else(|cause| panic!("get {key}: {cause}"));
        if reply.status == 404 {
            return None;
        }
        Some(reply.ok().text())
    }

    /// Writes a config entry. Panics on failure.
    #[track_caller]
    pub fn write_entry(&self, entry: &Value) {
        self.put("/v1/config", entry.to_string()).unwrap().ok();
    }

    /// Registers a service with the agent, using this client's token. Panics on failure.
    #[track_caller]
    pub fn register(&self, service: &Value) {
        let registered = self.put("/v1/agent/service/register", service.to_string());
        registered.unwrap().ok();
    }

    /// Returns the value of the first metric sample that starts with `prefix` (name and labels).
    pub fn metric(&self, prefix: &str) -> Option<f64> {
        let text = self.get("/v1/agent/metrics?format=prometheus").ok()?.text();
        let line = text.lines().find(|line| line.starts_with(prefix))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    fn headers(&self) -> Vec<(String, String)> {
        let token = (!self.token.is_empty()).then(|| ("X-Consul-Token".into(), self.token.clone()));
        token.into_iter().collect()
    }

    fn send(
        &self,
        method: &str,
        target: &str,
        headers: Vec<(String, String)>,
        body: &[u8],
    ) -> io::Result<Reply> {
        let request = Request {
            method,
            target,
            headers: &headers,
            body: Some(body),
        };
        request.exchange(self.connect()?, self.address)
    }

    fn connect(&self) -> io::Result<TcpStream> {
        self.machine.run(|| http::connect(self.address, self.limit))
    }
}
