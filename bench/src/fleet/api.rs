//! Blocking client for an agent's APIs, with request timeouts and polling helpers.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use weft_harness::dns;
use weft_harness::http::{Reply, Request};

use crate::acl_settings::MANAGEMENT;
use crate::dnsload;
use crate::stopwatch::BenchStopwatch;

pub(super) const HTTP_TIMEOUT: Duration = Duration::from_secs(10);
const DNS_TIMEOUT: Duration = Duration::from_secs(2);
const WAIT_LIMIT: Duration = Duration::from_secs(240);
/// Port of the upstream listener of an agent's sidecar.
pub(super) const UPSTREAM_PORT: u16 = 9_100;

/// Client for the HTTP and DNS interfaces of the agent at an address. HTTP requests carry the management token.
#[derive(Debug, Clone, Copy)]
pub(super) struct AgentApi(pub(super) IpAddr);

impl AgentApi {
    pub(super) fn get(self, target: &str) -> Result<Value> {
        let reply = self.send(8500, "GET", target, None)?;
        Ok(serde_json::from_slice(&reply.body)?)
    }

    pub(super) fn put(self, target: &str, body: &Value) -> Result<()> {
        let body = body.to_string();
        self.send(8500, "PUT", target, Some(body.as_bytes()))
            .map(drop)
    }

    /// Returns the value of an unlabelled Prometheus counter of the agent.
    pub(super) fn counter(self, name: &str) -> Result<f64> {
        let text = self
            .send(8500, "GET", "/v1/agent/metrics?format=prometheus", None)?
            .text();
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value
            .with_context(|| format!("{} has no metric {name}", self.0))?
            .parse()?)
    }

    pub(super) fn call_upstream(self) -> Result<()> {
        self.send(UPSTREAM_PORT, "GET", "/", None).map(drop)
    }

    /// Returns whether a DNS query for the service returns an address.
    pub(super) fn resolves(self, service: &str) -> Result<bool> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.set_read_timeout(Some(DNS_TIMEOUT))?;
        socket.connect((self.0, 8600))?;
        socket.send(&dnsload::question(
            &format!("{service}.service.consul"),
            dns::A,
        ))?;
        let mut answer = [0; 512];
        socket
            .recv(&mut answer)
            .with_context(|| format!("no DNS answer from {}", self.0))?;
        Ok(dnsload::has_records(&answer))
    }

    pub(super) fn wait_resolves(self, service: &str) -> Result<()> {
        wait_until_ok(|| {
            ensure!(
                self.resolves(service)?,
                "{service} is not in the DNS of {}",
                self.0
            );
            Ok(())
        })
    }

    fn send(self, port: u16, method: &str, target: &str, body: Option<&[u8]>) -> Result<Reply> {
        let headers = &[("X-Consul-Token".to_owned(), MANAGEMENT.to_owned())];
        let request = Request {
            method,
            target,
            headers,
            body,
        };
        let address = SocketAddr::new(self.0, port);
        let what = format!("{method} {address}{target}");
        let reply = request.send(address, HTTP_TIMEOUT).context(what.clone())?;
        ensure!(
            reply.status == 200,
            "{what}: status {}: {}",
            reply.status,
            reply.text()
        );
        Ok(reply)
    }
}

/// Repeats `attempt` until it succeeds. Returns its last error after [`WAIT_LIMIT`].
pub(super) fn wait_until_ok(attempt: impl Fn() -> Result<()>) -> Result<()> {
    let waited = BenchStopwatch::start();
    while let Err(error) = attempt() {
        if waited.elapsed() > WAIT_LIMIT {
            return Err(error.context(format!("waited {WAIT_LIMIT:?}")));
        }
        // Back off gradually, so that short waits are measured precisely and long waits add little load.
        std::thread::sleep(Duration::from_millis(2) + waited.elapsed() / 40);
    }
    Ok(())
}
