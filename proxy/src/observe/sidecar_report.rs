//! What a proxy that runs as the sidecar task of a job reports to its agent (ADR 53).
//!
//! Owns: the report and its encoding. Never: decides what the agent believes of it.

use std::io;
use std::time::Duration;

use prost::Message as _;

use super::access_log::line_queue::LineBatch;
use super::telemetry::ProxyMetrics;
use crate::control;
use crate::data_plane::SnapshotFault;

/// One report of a sidecar task.
#[derive(Clone, Debug, Default)]
pub struct SidecarReport {
    /// Since the process started; `None`: unchanged.
    pub metrics: Option<ProxyMetrics>,
    /// Records of requests, and what the proxy needs of the agent.
    pub lines: LineBatch,
    /// Faults of the plan in use.
    pub faults: Vec<SnapshotFault>,
    pub uptime: Duration,
}

impl SidecarReport {
    /// The form in which it is sent.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let message = control::SidecarReportMessage {
            metrics: self.metrics.as_ref().map(Into::into),
            lines: Some(self.lines.into()),
            faults: self.faults.iter().map(Into::into).collect(),
            uptime_seconds: self.uptime.as_secs(),
        };
        message.encode_to_vec()
    }

    /// The inverse of [`Self::encode`].
    ///
    /// # Errors
    /// The bytes are not a report.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        let message = control::SidecarReportMessage::decode(bytes).map_err(io::Error::other)?;
        Ok(Self {
            metrics: message.metrics.map(Into::into),
            lines: message.lines.unwrap_or_default().into(),
            faults: message.faults.into_iter().map(Into::into).collect(),
            uptime: Duration::from_secs(message.uptime_seconds),
        })
    }
}
