//! Stops agents and proxies, and waits for them to exit.

use std::time::Duration;

use http::Method;
use serde_json::Value;
use weft_base::platform::Signal;

use super::process::{self, ProcessLaunch};
use super::unit;
use crate::client::AgentHttpClient;
use crate::failure::CliResult;
use crate::migrate::api::send;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Grace period for a process to exit before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Makes an agent leave its cluster, and waits for the agent to exit.
pub(super) async fn leave(
    agent: &AgentHttpClient,
    launch: &ProcessLaunch,
    is_consul: bool,
) -> CliResult {
    let running = launch.running();
    match send(agent, Method::PUT, "/v1/agent/leave", &[], &Value::Null).await {
        Ok(response) if response.status.is_client_error() => {
            return Err(response.failure_of_status());
        }
        // Kill Consul now. It has saved its state and stopped serving requests, but would hold its ports for several
        // more seconds.
        Ok(response) if response.status.is_success() && is_consul => {
            launch
                .unit
                .as_deref()
                .map(|name| unit::control(&["stop", "--no-block", name]))
                .transpose()?;
            end(&running, Signal::KILL).await;
        }
        // Ignore other outcomes, because the agent may exit before it responds.
        _ => {}
    }
    if !wait_for_exit(&running, STOP_TIMEOUT).await {
        end(&running, Signal::INT).await;
    }
    // Stop the unit as well, so that systemd does not restart the agent.
    stop(launch).await
}

pub(super) async fn stop(launch: &ProcessLaunch) -> CliResult {
    match &launch.unit {
        Some(name) => drop(unit::control(&["stop", name])?),
        None => end(&launch.running(), Signal::TERM).await,
    }
    Ok(())
}

pub(super) async fn end(processes: &[u32], first: Signal) {
    for signal in [first, Signal::KILL] {
        processes
            .iter()
            .for_each(|pid| process::signal(*pid, signal));
        if wait_for_exit(processes, STOP_TIMEOUT).await {
            return;
        }
    }
}

async fn wait_for_exit(processes: &[u32], limit: Duration) -> bool {
    let waiting = async {
        while processes.iter().any(|pid| process::is_running(*pid)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(limit, waiting).await.is_ok()
}
