//! State shared between request handlers and the audit log's writer thread.

use std::sync::{Arc, OnceLock};

use weft_proto::clock::Clock;

use super::health::AuditHealth;
use super::metrics::AuditMetrics;
use super::queue::AuditQueue;

/// State shared between [`AuditLog`](super::AuditLog) and its writer thread.
pub(crate) struct AuditChannel {
    pub(crate) queue: AuditQueue,
    pub(crate) health: AuditHealth,
    pub(crate) metrics: AuditMetrics,
    /// Name of this node, if it is known.
    pub(crate) node: Arc<OnceLock<String>>,
    pub(crate) clock: Arc<dyn Clock>,
}
