//! Query result types for service instances, which borrow an instance's node and health checks from the state.
//!
//! Instances are looked up in [`crate::read`] and filtered in [`crate::filter`].

use std::sync::Arc;

use weft_proto::v1::{Check, Node, Service};

/// A service instance and its node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ServiceInstance<'a> {
    pub node: &'a Arc<Node>,
    pub service: &'a Arc<Service>,
}

/// A service instance with the checks that determine its health.
#[derive(Clone, Debug, PartialEq)]
pub struct InstanceHealth<'a> {
    pub node: &'a Arc<Node>,
    pub service: &'a Arc<Service>,
    /// Node checks followed by service checks, each group sorted by check ID.
    pub checks: Vec<&'a Arc<Check>>,
}

impl<'a> InstanceHealth<'a> {
    /// Returns the instance without its checks.
    #[must_use]
    pub const fn instance(&self) -> ServiceInstance<'a> {
        ServiceInstance {
            node: self.node,
            service: self.service,
        }
    }
}

/// Like [`InstanceHealth`], but borrows the list of checks instead of allocating. Intended for hot paths.
#[derive(Clone, Copy, Debug)]
pub struct InstanceHealthRef<'a> {
    pub node: &'a Arc<Node>,
    pub service: &'a Arc<Service>,
    /// Node checks followed by service checks, each group sorted by check ID.
    pub checks: &'a [Arc<Check>],
}
