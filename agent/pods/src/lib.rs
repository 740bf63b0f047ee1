//! Puts the pods of a Kubernetes node into the mesh (ADR 56).
//!
//! [`PodWatcher`] follows what the controller has written for this node. `pods` finds each pod's network and makes its proxies, `protection`
//! has it captured, and `plugin` answers the CNI plugin, which holds a new pod until then.
//!
//! Never: talks to Kubernetes, or registers a pod in the catalog.
#![forbid(unsafe_code)]

mod plugin;
mod pods;
mod protection;
mod records;
mod watcher;

pub use records::KeyReader;
pub use watcher::{PodWatcher, PodWatcherConfig};
