//! Client for the proxy process's control socket, used by the agent and by a new proxy process during takeover.
//!
//! Manages a single connection and matches responses to requests by order. Does not start or stop processes.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use weft_base::platform::async_unix::OwnedWriteHalf;
use weft_base::platform::async_unix::UnixStream;
use weft_base::saturating_millis;

use super::endpoint_changes::LongEndpointLists;
use super::frames::{ControlFrames, invalid, send};
use super::log_forwarding;
use crate::control::{
    ApplyChangesRequest, ApplyRequest, ControlHello, ControlMessage, ControlMessageKind,
    ControlRequest, ControlRequestKind, DrainRequest, MetricsMessage, MetricsRequest,
    ReplaceRequest,
};
use crate::data_plane::SnapshotFault;
use crate::observe::access_log::line_queue::LineQueue;
use crate::observe::resource_usage::ResourceUsage;
use crate::observe::telemetry::ProxyMetrics;
use crate::plan::ProxySnapshot;

/// Timeout for a response. A healthy process responds much faster, even on a slow machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a replace request, including the startup of the new process.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(60);
/// Capacity of the response channel. Only one response is outstanding at a time.
const RESPONSES_MAX: usize = 4;

/// A connection to the proxy process. Dropping the client does not stop the process.
pub struct ProxyProcessClient {
    out: OwnedWriteHalf,
    responses: mpsc::Receiver<ControlMessageKind>,
    last: mpsc::Receiver<MetricsMessage>,
    /// Long endpoint lists from the last snapshot that the process accepted on this connection.
    sent: LongEndpointLists,
}

/// Information about a running proxy process.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ProxyProcessInfo {
    /// Version of weft.
    pub version: String,
    /// Result of [`build`](super::build) in that process.
    pub build: String,
    pub pid: u32,
    /// Time since the process started.
    pub up: Duration,
}

/// State that a previous agent stored in the proxy process. Empty if this version cannot decode the state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InheritedState {
    pub snapshot: ProxySnapshot,
    /// Data that the earlier agent stored for its successor.
    pub memo: Bytes,
}

impl ProxyProcessClient {
    /// Connects to the proxy process over `stream`, and returns the stored state if an agent has configured the process
    /// before. `lost` is notified when the connection closes. Access logs are sent to `outbox`.
    ///
    /// # Errors
    /// Returns an error if the process does not respond or its response cannot be decoded.
    pub async fn connect(
        stream: UnixStream,
        log_level: &str,
        lost: Arc<Notify>,
        outbox: Arc<LineQueue>,
    ) -> io::Result<(Self, ProxyProcessInfo, Option<InheritedState>)> {
        let (read, out) = stream.into_split();
        let (response_tx, responses) = mpsc::channel(RESPONSES_MAX);
        let (final_metrics_tx, last) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut frames = ControlFrames::new(read);
            while let Ok(Some(ControlMessage { kind })) = frames.next().await {
                match kind {
                    Some(ControlMessageKind::LogLine(line)) => {
                        log_forwarding::log_forwarded_line(&line)
                    }
                    Some(ControlMessageKind::AccessLog(written)) => {
                        outbox.push_batch(written.into());
                    }
                    Some(ControlMessageKind::FinalMetrics(metrics)) => {
                        let _ = final_metrics_tx.try_send(metrics);
                    }
                    // Unrecognized responses from a newer version are forwarded as `Unknown`.
                    response => {
                        let response = response.unwrap_or(ControlMessageKind::Unknown(
                            crate::control::UnknownRequest {},
                        ));
                        if response_tx.send(response).await.is_err() {
                            break;
                        }
                    }
                }
            }
            drop((response_tx, final_metrics_tx));
            lost.notify_one();
        });
        let mut client = Self {
            out,
            responses,
            last,
            sent: LongEndpointLists::default(),
        };
        let hello = ControlHello {
            log_level: log_level.to_owned(),
        };
        let ControlMessageKind::Status(here) = client
            .send_request(ControlRequestKind::Hello(hello), RESPONSE_TIMEOUT)
            .await?
        else {
            return Err(unexpected_response());
        };
        let running = ProxyProcessInfo {
            version: here.version,
            build: here.build,
            pid: here.pid,
            up: Duration::from_millis(here.up_millis),
        };
        let held = here.applied.map(|applied| {
            let snapshot = applied.snapshot.unwrap_or_default().try_into();
            let read = snapshot.map(|snapshot| InheritedState {
                snapshot,
                memo: applied.memo,
            });
            read.unwrap_or_else(|error: io::Error| {
                // Decoding can fail after a downgrade.
                tracing::warn!(
                    reason = "proxy.snapshot",
                    %error,
                    "cannot decode the proxy process's snapshot; sending a full one"
                );
                InheritedState::default()
            })
        });
        Ok((client, running, held))
    }

    /// Applies `snapshot`, and returns the applied catalog index and any faults. `memo` is stored for the next agent.
    /// After `valid_until` (Unix time), the process may exit if no agent is connected.
    ///
    /// # Errors
    /// Returns an error if the process has exited or does not respond.
    pub async fn apply(
        &mut self,
        snapshot: &ProxySnapshot,
        memo: Bytes,
        valid_until: i64,
    ) -> io::Result<(u64, Vec<SnapshotFault>)> {
        let request = |snapshot: &ProxySnapshot| ApplyRequest {
            snapshot: Some(snapshot.into()),
            memo: memo.clone(),
            valid_until,
        };
        let mut lists = std::mem::take(&mut self.sent);
        let mut rest = snapshot.clone();
        let endpoints = lists.extract_changes(&mut rest);
        let mut response = None;
        if !endpoints.is_empty() {
            let changes = ApplyChangesRequest {
                apply: Some(request(&rest)),
                endpoints,
            };
            response = Some(
                self.send_request(ControlRequestKind::ApplyChanges(changes), RESPONSE_TIMEOUT)
                    .await?,
            );
        }
        if matches!(response, None | Some(ControlMessageKind::Unknown(_))) {
            response = Some(
                self.send_request(
                    ControlRequestKind::Apply(request(snapshot)),
                    RESPONSE_TIMEOUT,
                )
                .await?,
            );
        }
        let Some(ControlMessageKind::Applied(applied)) = response else {
            return Err(unexpected_response());
        };
        if applied
            .faults
            .iter()
            .all(|fault| fault.reason != "proxy.snapshot")
        {
            self.sent = lists;
        }
        let faults = applied.faults.into_iter().map(SnapshotFault::from);
        Ok((applied.index, faults.collect()))
    }

    /// Returns the proxy metrics, the number of previous processes that still have open connections, and the resource
    /// usage.
    ///
    /// # Errors
    /// Returns an error if the process has exited or does not respond.
    pub async fn metrics(&mut self) -> io::Result<(ProxyMetrics, u32, Option<ResourceUsage>)> {
        let ControlMessageKind::Metrics(counted) = self
            .send_request(
                ControlRequestKind::Metrics(MetricsRequest {}),
                RESPONSE_TIMEOUT,
            )
            .await?
        else {
            return Err(unexpected_response());
        };
        let retiring = counted.retiring;
        let usage = counted.usage;
        Ok((counted.into(), retiring, usage))
    }

    /// Starts draining the process. It stops listening, and exits when its last connection closes or `within` elapses.
    /// Does not wait for the exit.
    ///
    /// # Errors
    /// Returns an error if the process has exited or does not respond.
    pub async fn drain(&mut self, within: Duration) -> io::Result<()> {
        self.drain_some(within, false).await
    }

    /// Like [`ProxyProcessClient::drain`], but drains only the oldest process in the takeover chain.
    pub(super) async fn drain_oldest(&mut self, within: Duration) -> io::Result<()> {
        self.drain_some(within, true).await
    }

    async fn drain_some(&mut self, within: Duration, oldest: bool) -> io::Result<()> {
        let drain = DrainRequest {
            within_millis: saturating_millis(within),
            oldest,
        };
        match self
            .send_request(ControlRequestKind::Drain(drain), RESPONSE_TIMEOUT)
            .await?
        {
            ControlMessageKind::Done(_) => Ok(()),
            _ => Err(unexpected_response()),
        }
    }

    /// Makes the process start `program` and hand over its sockets, without closing any connections. The caller should
    /// then reconnect to the same control socket to reach the new process.
    ///
    /// # Errors
    /// Returns an error if the replacement fails. The old process keeps serving if it is still running.
    pub async fn replace(&mut self, program: &Path) -> io::Result<()> {
        let program = program.to_string_lossy().into_owned();
        match self
            .send_request(
                ControlRequestKind::Replace(ReplaceRequest { program }),
                REPLACE_TIMEOUT,
            )
            .await?
        {
            ControlMessageKind::Done(done) if done.error.is_empty() => Ok(()),
            ControlMessageKind::Done(done) => Err(io::Error::other(done.error)),
            _ => Err(unexpected_response()),
        }
    }

    /// Returns `true` if the connection was lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.responses.is_closed()
    }

    /// Returns the final metrics, if the process sent them before exiting.
    pub(super) fn final_metrics(&mut self) -> Option<ProxyMetrics> {
        self.last.try_recv().ok().map(ProxyMetrics::from)
    }

    async fn send_request(
        &mut self,
        request: ControlRequestKind,
        limit: Duration,
    ) -> io::Result<ControlMessageKind> {
        let request = ControlRequest {
            kind: Some(request),
        };
        let asking = async {
            send(&mut self.out, &request).await?;
            let closed = || io::Error::from(io::ErrorKind::UnexpectedEof);
            self.responses.recv().await.ok_or_else(closed)
        };
        let received = timeout(limit, asking).await;
        received.unwrap_or_else(|_| {
            // Close the channel, so that a late response is not mistaken for the response to the next request.
            self.responses.close();
            Err(io::ErrorKind::TimedOut.into())
        })
    }
}

fn unexpected_response() -> io::Error {
    invalid("the proxy process sent an unexpected response")
}
