//! Processes the access log lines and spans of a proxy that runs outside an agent.

use std::sync::Arc;

use weft_proxy::observe::access_log::line_queue::LineQueue;
use weft_proxy::plan::ProxySnapshot;

use crate::observe::access_log::{AllowedLogPaths, ProxyRecordReceivers, process_records};
use crate::token_keys::keys::ProviderKeys;

/// Writes access logs and exports spans for a proxy that runs outside an agent.
pub struct StandaloneRecords {
    /// The queue to which the proxy's data plane writes its records.
    pub queue: Arc<LineQueue>,
    paths: Arc<AllowedLogPaths>,
}

impl StandaloneRecords {
    /// Spawns a task that processes the records until the runtime shuts down.
    #[must_use]
    pub fn start() -> Self {
        let records = Self {
            queue: Arc::default(),
            paths: Arc::default(),
        };
        let changed = Arc::<tokio::sync::Notify>::default();
        let receivers = ProxyRecordReceivers {
            written: Default::default(),
            collector: Default::default(),
            paths: records.paths.clone(),
            wanted: Arc::default(),
            server_names: Arc::default(),
            observed: Arc::default(),
            token_keys: Arc::new(ProviderKeys::new(changed.clone())),
            changed,
        };
        tokio::spawn(process_records(
            records.queue.clone(),
            receivers,
            Default::default(),
        ));
        records
    }

    /// Allows writing to the log files configured in `snapshot`.
    pub fn follow(&self, snapshot: &ProxySnapshot) {
        self.paths.update(snapshot);
    }
}
