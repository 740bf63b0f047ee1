//! What follows from the fields of a proxy in an agent's report.

use crate::v1::ObservedProxy;

impl ObservedProxy {
    /// Whether its agent knows how far it follows the catalog, and what it has counted: it is weft's proxy, in the agent's
    /// proxy process or as a sidecar task.
    #[must_use]
    pub const fn reports(&self) -> bool {
        self.run_by.is_empty() || self.settled_index.is_some()
    }
}
