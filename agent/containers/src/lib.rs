//! Makes services of the containers on this host, by their labels, and puts them into the mesh (ADR 55).
//!
//! [`ContainerWatcher`] compares whole states: an event of the engine only says when to look. `labels` reads what a container asks
//! for, `instances` decides what it becomes, `protection` has it captured or closed, and `entries` writes its intentions and its route.
//!
//! Owns: the registrations with a `ContainerOrigin`. Never: starts, stops or changes a container, or carries traffic.
#![forbid(unsafe_code)]

mod container;
mod engine;
mod entries;
mod instances;
mod labels;
mod protection;
mod registrator;
mod status;
mod watcher;

pub use entries::ConfigEntryApi;
pub use status::{ContainerStatus, ContainerStatuses};
pub use watcher::{ContainerWatcher, WatcherConfig, remove_registrations};
