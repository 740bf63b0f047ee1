//! Definitions of services and checks, as registrations and configuration files contain them.
//!
//! Owns: Consul's registration format, its defaults and its validation errors.
//! Never: accesses the agent's local state, the network or files.
//! Source: Consul HTTP API, "Register Service", "Register Check"; Consul docs, "Services configuration reference".

mod check;
pub mod check_json;
pub mod check_parse;
mod container;
mod fields;
mod namespace;
mod script_check_policy;
mod service;
pub mod service_parse;
pub mod sidecar;
mod status;
pub mod supervised;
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
    PROJECT_META, PodOrigin,
};
pub use fields::{ObjectReader, UnknownKeys};
pub use script_check_policy::{RegistrationSource, ScriptCheckPolicy, ScriptsRefused};
pub use service::{DefinitionError, ServiceDefinition};
pub use status::{AggregateStatus, CheckStatus};
pub use threshold::{CheckThresholds, ResultStreak};

/// Name of the gateway that agents with `docker.acme_email` run for the routes of containers.
pub const LABELS_GATEWAY: &str = "weft-edge";
/// Description of an intention that the labels of a container have written.
pub const LABELS_MARK: &str = "(labels of a container)";

/// Port range for automatic assignment (`ports.sidecar_min_port`, `sidecar_max_port`). `None` disables it:
/// registrations must then specify a port.
pub type SidecarPorts = Option<RangeInclusive<u16>>;

/// Default range, as in Consul.
pub const SIDECAR_PORTS: RangeInclusive<u16> = 21_000..=21_255;
