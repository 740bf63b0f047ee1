//! The report that a proxy running as a job's sidecar task sends to its agent (ADR 53).
//!
//! Defines the report and its encoding. The agent decides which parts of a report to trust.

use std::io;
use std::time::Duration;

use prost::Message as _;

use super::access_log::line_queue::LineBatch;
use super::telemetry::ProxyMetrics;
use crate::control;
use crate::data_plane::SnapshotFault;

/// A single report from a sidecar task.
#[derive(Clone, Debug, Default)]
pub struct SidecarReport {
    /// Cumulative metrics since the process started, or `None` if unchanged.
    pub metrics: Option<ProxyMetrics>,
    /// Request records and lookup requests for the agent.
    pub lines: LineBatch,
    /// Errors from applying the current plan.
    pub faults: Vec<SnapshotFault>,
    pub uptime: Duration,
}

impl SidecarReport {
    /// Encodes the report as protobuf.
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

    /// Decodes a report produced by [`Self::encode`].
    ///
    /// # Errors
    /// Returns an error if `bytes` is not a valid report.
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
