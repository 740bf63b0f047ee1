//! Waits until the new agent is ready, which normally means that its cluster has a leader.
//!
//! A new cluster elects its first leader only when all servers are running. To allow servers to be set up one at a
//! time, a server waits for a leader only if enough other servers are reachable.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use weft_config::RuntimeConfig;
use weft_config::runtime::{BootstrapSetting, ListenAddr};
use weft_proto::clock::{Clock as _, SystemClock};

use super::systemd::UnitStatus;
use crate::client::{AgentHttpClient, ClientArgs};
use crate::failure::{CliExit, CliFailure};
use crate::progress::TimedProgress;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for each readiness probe. Shorter than the unit's `RestartSec=`, so that a failure is detected before
/// systemd restarts the agent.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SetupOutcome {
    /// The cluster has a leader.
    Ready,
    /// The agent is running. Its leader cannot be checked, because the HTTP API is disabled.
    Running,
    /// The server is running, and its cluster needs more servers.
    WaitingForServers {
        running: usize,
        expected: usize,
        unreachable: Vec<String>,
    },
}

/// Waits for the agent to become ready. Fails if the agent stops or is not ready within `limit`.
pub(crate) async fn wait(
    config: &RuntimeConfig,
    limit: Duration,
    service_status: impl Fn() -> Result<UnitStatus, String>,
) -> Result<SetupOutcome, CliFailure> {
    let client = local_client(config)?;
    let clock = SystemClock::new();
    let mut progress = TimedProgress::new("Waiting for the agent", limit);
    let result = loop {
        let status = match service_status() {
            Ok(status) if !status.is_stopped() => status,
            Ok(_) => {
                break Err(CliFailure::new(
                    CliExit::Negative,
                    "the agent failed to start",
                ));
            }
            Err(error) => break Err(CliFailure::new(CliExit::Negative, error)),
        };
        let state = match &client {
            Some(client) => probe(client, config).await,
            None if status == UnitStatus::Running => Ok(SetupOutcome::Running),
            None => Err("the agent is starting".to_owned()),
        };
        let pending = match state {
            Ok(outcome) => break Ok(outcome),
            Err(pending) => pending,
        };
        if clock.monotonic() >= limit {
            let message = format!("the agent is not ready after {limit:?}: {pending}");
            break Err(CliFailure::new(CliExit::Timeout, message));
        }
        progress.at(clock.monotonic(), || pending);
        sleep(POLL_INTERVAL).await;
    };
    progress.finish();
    result
}

/// Builds an API client from the service's configuration, ignoring any address or token in the user's environment.
fn local_client(config: &RuntimeConfig) -> Result<Option<AgentHttpClient>, CliFailure> {
    let address = match config.network.http.first() {
        None => return Ok(None),
        Some(ListenAddr::Ip(address)) => format!("http://{}", connectable(*address)),
        Some(socket) => socket.to_string(),
    };
    let token = config
        .acl
        .tokens
        .agent
        .as_ref()
        .filter(|_| config.acl.enabled);
    let args = ClientArgs {
        http_addr: Some(address),
        token: token.map(|token| token.reveal().clone()),
        without_token: token.is_none(),
        ..ClientArgs::default()
    };
    AgentHttpClient::new(&args).map(Some)
}

/// Returns the address that a local client uses to connect to `listener`, replacing a wildcard IP with loopback.
pub(super) fn connectable(listener: SocketAddr) -> SocketAddr {
    match listener.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, listener.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, listener.port()).into(),
        _ => listener,
    }
}

/// Checks readiness once. If the agent is not ready, the error describes what is still pending.
async fn probe(client: &AgentHttpClient, config: &RuntimeConfig) -> Result<SetupOutcome, String> {
    let leader = timeout(
        REQUEST_TIMEOUT,
        client.get_as::<String>("/v1/status/leader", &[]),
    )
    .await;
    let leader = match leader {
        Ok(Ok(leader)) => leader,
        _ if config.server => return Err("the agent is starting".to_owned()),
        _ => return Err("the agent is joining the cluster".to_owned()),
    };
    if leader.is_empty() {
        let waiting = missing_servers(config).await;
        return waiting.ok_or_else(|| "the servers have not elected a leader".to_owned());
    }
    // Also wait until the first leader has created the initial ACL tokens, which the user's next command needs.
    if config.server && client.token().is_some() {
        let response = timeout(REQUEST_TIMEOUT, client.get("/v1/acl/token/self", &[])).await;
        if !matches!(response, Ok(Ok(_))) {
            return Err("the cluster does not accept the agent's ACL token".to_owned());
        }
    }
    Ok(SetupOutcome::Ready)
}

/// Returns `WaitingForServers` if too few servers are reachable to elect a leader, and `None` otherwise.
async fn missing_servers(config: &RuntimeConfig) -> Option<SetupOutcome> {
    let BootstrapSetting::Expect(expected) = config.bootstrap else {
        return None;
    };
    // Probe the RPC port. An empty connection to the gossip port would make the other server log a warning about a
    // wrong key.
    let port = config.network.rpc.port();
    let others: Vec<_> = config
        .join
        .retry_join
        .iter()
        .filter(|address| host_of(address).parse() != Ok(config.network.advertise))
        .collect();
    let probes = others
        .iter()
        .map(|address| accepts_connections(address, port));
    let results = futures::future::join_all(probes).await;
    let unreachable: Vec<_> = others
        .iter()
        .zip(results)
        .filter(|(_, is_reachable)| !is_reachable)
        .map(|(address, _)| (*address).clone())
        .collect();
    let running = 1 + others.len() - unreachable.len();
    let expected = expected as usize;
    (running < expected).then_some(SetupOutcome::WaitingForServers {
        running,
        expected,
        unreachable,
    })
}

async fn accepts_connections(join_address: &str, port: u16) -> bool {
    let connect = TcpStream::connect((host_of(join_address), port));
    matches!(timeout(REQUEST_TIMEOUT, connect).await, Ok(Ok(_)))
}

/// Returns the host part of a `retry_join` entry, without any port.
pub(super) fn host_of(join_address: &str) -> &str {
    let host = match join_address.rsplit_once(':') {
        Some((host, _)) if !host.contains(':') || host.ends_with(']') => host,
        _ => join_address,
    };
    host.trim_matches(['[', ']'])
}
