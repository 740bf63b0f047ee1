//! Puts the pods of a Kubernetes node into the mesh (ADR 56).
//!
//! [`PodWatcher`] follows what the controller has written for this node. `pods` finds each pod's network and makes its proxies, `protection`
//! installs its rules, and `plugin` answers the CNI plugin, which holds a new pod until then. `starts` finds the pods that it did not hold.
//!
//! Never: talks to Kubernetes, or registers a pod in the catalog.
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
