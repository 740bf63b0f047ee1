//! Registers this host's containers as services based on their labels, and adds them to the mesh (ADR 55).
//!
//! [`ContainerWatcher`] reconciles the full state, and engine events only trigger a new pass. `labels` parses a
//! container's labels, `instances` plans its registrations, and `protection` captures or blocks its traffic.
//! `declarations` applies the cluster-wide configuration: the service's namespace (`placement`), intentions (`callers`)
//! and route (`entries`).
//!
//! This crate manages the registrations that have a `ContainerOrigin`. It does not start, stop or modify containers,
//! and it does not carry traffic.
#![forbid(unsafe_code)]

mod api;
mod callers;
mod config_api;
mod container;
mod declarations;
mod engine;
mod entries;
mod former_addresses;
mod host_declarations;
mod https_gateway;
mod instances;
mod labels;
mod permissions;
mod placement;
mod protection;
mod registration;
mod registrator;
mod secrets;
mod shared_network;
mod status;
mod watcher;

pub use api::AgentHttpApi;
pub use status::{ContainerStatus, ContainerStatuses};
pub use watcher::{ContainerWatcher, WatcherConfig, remove_registrations};
