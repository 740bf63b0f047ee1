//! Adds the pods of a Kubernetes node to the mesh (ADR 56).
//!
//! [`PodWatcher`] watches the records that the controller writes for this node. `pods` finds each pod's network and
//! builds its proxies, and `protection` installs its rules. `plugin` responds to the CNI plugin, which delays a new
//! pod's start until those rules are in place. `starts` detects pods that started without being delayed.
//!
//! This crate does not contact Kubernetes or register pods in the catalog.
#![forbid(unsafe_code)]

mod endings;
mod plugin;
mod pods;
mod protection;
mod records;
mod starts;
mod watcher;

pub use records::{KeyStore, ListedKeys};
pub use watcher::{PodWatcher, PodWatcherConfig};
