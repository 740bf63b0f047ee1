//! Canaries: a new version of a service gets a rising share of its requests, while it answers as well as the present one.
//!
//! The progress is a config entry of the kind `canary` ([`CanaryEntry`]), and the shares are the service's
//! `service-splitter`. [`plan_canary`] checks a request and creates the entry. The leader passes what it observes to
//! [`next_action`], and does what that returns, one write at a time; each step can be repeated, so that another leader
//! continues after any of them.
//!
//! Owns: when a share rises, when the canary returns to the start, and the reasons that people read.
//! Never: writes anything, or reads a clock.

mod change;
mod decide;
mod figures;
mod plan;
mod split;
#[cfg(test)]
mod tests;
mod traffic;

pub use change::{CanaryChange, change_canary, refuse_write};
pub use decide::{CanaryAction, CanaryFacts, CanaryWait, next_action};
pub use figures::p99;
pub use plan::{CanaryRequest, plan_canary};
pub use split::{is_healthy, target_instances};
pub use traffic::{CanaryTraffic, TRAFFIC_STEP_MILLIS};

pub use crate::config_entry::canary::{
    CanaryCheck, CanaryCounts, CanaryDestination, CanaryEntry, CanaryFigures, CanaryState,
};
