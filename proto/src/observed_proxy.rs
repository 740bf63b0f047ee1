//! Helper methods for the proxy entries in an agent's report.

use crate::v1::ObservedProxy;

impl ObservedProxy {
    /// Returns `true` if the proxy reports its applied catalog index and its traffic counters to the agent. This is the
    /// case for weft's proxy, whether it runs in the agent's proxy process or as a sidecar task.
    #[must_use]
    pub const fn reports(&self) -> bool {
        self.run_by.is_empty() || self.settled_index.is_some()
    }
}
