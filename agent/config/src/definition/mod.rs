//! Service and check definitions, as used in API registrations and configuration files.
//!
//! Implements Consul's registration format, including its defaults and validation errors. Performs no I/O and does not
//! access the agent's local state.
//!
//! See "Register Service" and "Register Check" in the Consul HTTP API docs, and Consul's "Services configuration
//! reference".

mod check;
pub mod check_json;
pub mod check_parse;
mod container;
mod fields;
mod http_expectation;
mod namespace;
mod platform_needs;
mod script_check_policy;
mod service;
pub mod service_parse;
mod service_update;
pub mod sidecar;
mod status;
pub mod supervised;
mod tag_check;
#[cfg(test)]
mod tests;
mod threshold;
#[cfg(test)]
mod threshold_tests;

use std::ops::RangeInclusive;

pub use check::{
    AliasCheck, CheckDefinition, CheckKind, CheckSchedule, DEREGISTER_AFTER_MIN, DockerCheck,
    GrpcCheck, H2PingCheck, HttpCheck, INTERVAL_MIN, OUTPUT_MAX_DEFAULT, OUTPUT_MAX_LIMIT,
    OsServiceCheck, SCRIPT_TIMEOUT_DEFAULT, ScriptCheck, TIMEOUT_DEFAULT, TargetTls, TcpCheck,
    UdpCheck,
};
pub use container::{
    AddressOwner, CONTAINER_META, ContainerNetwork, ContainerOrigin, ContainerProject,
    PROJECT_META, PUBLISHED_META, PodOrigin,
};
pub use fields::{ObjectReader, UnknownKeys};
pub use http_expectation::{HttpExpectation, MATCHED_BODY_BYTES, ResponseVerdict};
pub use platform_needs::PlatformNeed;
pub use script_check_policy::{RegistrationSource, ScriptCheckPolicy, ScriptsRefused};
pub use service::{DefinitionError, ServiceDefinition};
pub use service_update::{InPlaceUpdate, WeightsUpdate, weights_of};
pub use status::{AggregateStatus, CheckStatus};
pub use tag_check::TagCheck;
pub use threshold::{CheckThresholds, ResultStreak};

/// Name of the gateway that agents with `docker.acme_email` run for the routes of containers.
pub const LABELS_GATEWAY: &str = "weft-edge";
/// Description that marks an intention as generated from container labels.
pub const LABELS_MARK: &str = "(labels of a container)";

/// Prefix of the keys under which an agent saves the overlays of services. These keys share a table with check IDs, so
/// no check ID may have this prefix.
pub const OVERLAY_KEY_PREFIX: &str = "_service_overlay:";

/// Port range for automatic assignment (`ports.sidecar_min_port`, `sidecar_max_port`). `None` disables it:
/// registrations must then specify a port.
pub type SidecarPorts = Option<RangeInclusive<u16>>;

/// Default port range for sidecars, as in Consul.
pub const SIDECAR_PORTS: RangeInclusive<u16> = 21_000..=21_255;
