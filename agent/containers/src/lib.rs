//! Makes services of the containers on this host, by their labels, and puts them into the mesh (ADR 55).
//!
//! [`ContainerWatcher`] compares whole states: an event of the engine only says when to look. `labels` reads what a container asks
//! for, `instances` decides what it becomes, `protection` has it captured or closed, and `declarations` does the rest in the cluster:
//! the namespace of its service (`placement`), its intentions (`callers`) and its route (`entries`).
//!
//! Owns: the registrations with a `ContainerOrigin`. Never: starts, stops or changes a container, or carries traffic.
#![forbid(unsafe_code)]

mod api;
mod callers;
mod container;
mod declarations;
mod engine;
mod entries;
mod former_addresses;
mod https_gateway;
mod instances;
mod labels;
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
