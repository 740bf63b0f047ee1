//! Canary deployments: a new version of a service receives an increasing share of traffic for as long as it performs as
//! well as the baseline version.
//!
//! Progress is stored in a `canary` config entry ([`CanaryEntry`]), and traffic shares in the service's
//! `service-splitter`. [`plan_canary`] validates a request and creates the entry. The leader passes its observations to
//! [`next_action`] and performs the returned action, one write at a time. Each action is idempotent, so a new leader
//! can resume at any point.
//!
//! This module decides when to increase the share or roll back, and produces human-readable reasons. It performs no
//! writes and does not read a clock.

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
