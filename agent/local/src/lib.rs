//! Local state of this agent: registered services and checks, maintenance mode, and their synchronization with the
//! catalog.
//!
//! A registration is added to the table and saved to disk before it is acknowledged to the client
//! ([`LocalState::register_service`]). Anti-entropy (`sync`) writes it to the catalog in the background, retrying until
//! it succeeds. If the agent restarts before then, [`LocalState::open`] restores the registration, and the first full
//! sync adds it to the catalog. Registrations from configuration files are not saved, but are re-read on every startup.
//!
//! The tags, metadata and weights that the agent publishes can differ from a service's definition: in-place updates
//! ([`LocalState::update_service`]) and tag checks change them. [`ServiceSources`] shows where each value comes from.
//!
//! This crate also runs the checks. It does not serve HTTP or authorize requests, and accesses the catalog only through
//! [`weft_cluster::Backend`].
//!
//! See the Consul docs, "Anti-Entropy" and "Health check configuration reference".

mod check;
mod config;
mod error;
pub mod events;
mod ids;
mod local_state;
mod maintenance;
mod metrics;
mod metrics_collector;
mod node_id;
mod overlays;
mod persisted;
mod pods;
mod registration;
mod registration_tokens;
mod service_sources;
mod store;
mod supervised;
mod sync;
mod table;
mod tag_checks;
mod tags;
#[cfg(test)]
mod tests;
mod unknown_entries;
mod unsynced_entries;
mod wait_for_catalog;

pub use check::connector::{CheckConnector, ClientTlsSource};
pub use check::http::run as http_exchange;
pub use check::process::{ProcessOutcome, ProcessSpec, run_process};
pub use config::LocalConfig;
pub use error::{LocalError, LocalErrorKind, OpenError};
pub use local_state::LocalState;
pub use maintenance::{NODE_MAINTENANCE, SERVICE_MAINTENANCE};
pub use metrics::{LocalMetrics, SyncKind};
pub use node_id::node_id;
pub use persisted::unusable_registrations;
pub use pods::NodePods;
pub use registration::{
    InPlaceUpdateOptions, LocalCheck, LocalCounts, LocalService, RegisterOptions, ServiceHealth,
};
pub use registration_tokens::{RegistrationTokenSource, RegistrationTokens};
pub use service_sources::{InheritedFields, ServiceSources};
#[cfg(any(test, fuzzing))]
pub use store::fuzz_checks;
pub use sync::LocalStateTasks;
pub use tag_checks::TagCheckState;
