//! Interface through which check tasks access the agent's local state.
//!
//! [`CheckRegistry`] has a single implementation. The trait decouples running checks from the registration table, its
//! persistence and the catalog sync.

use std::time::Duration;

use tokio::sync::watch;
use weft_config::definition::{AliasCheck, CheckDefinition, CheckStatus};

use super::run_result::RunResult;

/// The registered checks and their status.
pub(crate) trait CheckRegistry: Send + Sync + 'static {
    /// Records the result of a polled check. Ignored if the check's definition changed during the run.
    fn record_run(&self, check: &CheckDefinition, result: &RunResult, took: Duration);

    /// Records the result of a tag check. Ignored if the check's definition changed during the run.
    fn record_tag_run(&self, check: &CheckDefinition, result: &RunResult);

    /// Sets the status of a check that is not polled, without applying thresholds.
    fn set_status(&self, check: &CheckDefinition, status: CheckStatus, output: &str);

    /// Marks a TTL check as critical if it has expired. Returns the time until this method should be called again, or
    /// `None` if the check does not exist.
    fn expire_ttl(&self, id: &str) -> Option<Duration>;

    /// Returns the status and output of the alias check `check`, which targets a service or node on this agent.
    fn alias_status(&self, check: &CheckDefinition, target: &AliasCheck) -> (CheckStatus, String);

    /// Returns a receiver that is notified whenever a registration or a check status changes.
    fn changes(&self) -> watch::Receiver<u64>;
}
