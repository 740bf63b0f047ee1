//! The endpoints of a target, in a form in which a change costs its own size (ADR 68).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use imbl::OrdMap;
use weft_catalog::entry_changes;

use crate::control::{self, socket};

/// An instance of a service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EndpointPlan {
    /// The label by which a mesh gateway is asked for the instance; `None`: no gateway is involved. In a caller's plan, the
    /// address is then that of the gateway. Sorted first, so that the endpoints of a gateway that fails are not adjacent.
    pub instance: Option<Arc<str>>,
    /// Address of the instance's proxy, or of the instance itself if it needs none. Port 0: the one that the application has called.
    pub address: SocketAddr,
    /// Relative weight, usually 1; endpoints with 0 are never chosen.
    pub weight: u32,
    /// Id of the proxy registration, if the endpoint is on this node.
    pub local_proxy_id: Option<Arc<str>>,
    /// Whether the address is that of a pod's application, which has no proxy at this port.
    pub is_plaintext: bool,
}

impl EndpointPlan {
    /// A proxy on another node, with the default weight.
    #[must_use]
    pub const fn at(address: SocketAddr) -> Self {
        Self {
            instance: None,
            address,
            weight: 1,
            local_proxy_id: None,
            is_plaintext: false,
        }
    }
}

/// Sorted endpoints. A clone shares their memory, and a comparison with it visits only what has changed since.
///
/// Several instances can lead to the same endpoint. It is listed once, until it has been removed as often as it was inserted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointSet(OrdMap<EndpointPlan, usize>);

impl EndpointSet {
    pub fn insert(&mut self, endpoint: EndpointPlan) {
        *self.0.entry(endpoint).or_default() += 1;
    }

    pub fn remove(&mut self, endpoint: &EndpointPlan) {
        match self.0.get_mut(endpoint) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.0.remove(endpoint),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &EndpointPlan> {
        self.0.keys()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The endpoints that `other` lacks.
    pub fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a EndpointPlan> {
        entry_changes(&other.0, &self.0)
            .filter(|change| change.before.is_none())
            .map(|change| change.key)
    }
}

impl<'a> IntoIterator for &'a EndpointSet {
    type Item = &'a EndpointPlan;
    type IntoIter = imbl::ordmap::Keys<'a, EndpointPlan, usize, imbl::shared_ptr::DefaultSharedPtr>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.keys()
    }
}

impl FromIterator<EndpointPlan> for EndpointSet {
    fn from_iter<I: IntoIterator<Item = EndpointPlan>>(endpoints: I) -> Self {
        let mut set = Self::default();
        endpoints
            .into_iter()
            .for_each(|endpoint| set.insert(endpoint));
        set
    }
}

impl From<EndpointPlan> for EndpointSet {
    fn from(endpoint: EndpointPlan) -> Self {
        Self(OrdMap::unit(endpoint, 1))
    }
}

impl From<&EndpointPlan> for control::EndpointMessage {
    fn from(plan: &EndpointPlan) -> Self {
        Self {
            address: plan.address.to_string(),
            weight: plan.weight,
            local_proxy_id: plan.local_proxy_id.as_deref().map(str::to_owned),
            instance: plan.instance.as_deref().map(str::to_owned),
            is_plaintext: plan.is_plaintext,
        }
    }
}

impl TryFrom<control::EndpointMessage> for EndpointPlan {
    type Error = io::Error;

    fn try_from(message: control::EndpointMessage) -> io::Result<Self> {
        Ok(Self {
            address: socket(&message.address)?,
            weight: message.weight,
            local_proxy_id: message.local_proxy_id.map(Arc::from),
            instance: message.instance.map(Arc::from),
            is_plaintext: message.is_plaintext,
        })
    }
}
