//! The endpoints of a target, stored so that the cost of an update is proportional to the size of the update (ADR 68).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use imbl::OrdMap;
use weft_catalog::entry_changes;

use crate::control::{self, socket};

/// An instance of a service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EndpointPlan {
    /// Label that selects this instance at a mesh gateway, or `None` if no gateway is involved. If the label is set in
    /// a caller's plan, `address` is the gateway's address.
    ///
    /// This field comes first in the sort order, so that endpoints behind the same failing gateway are not adjacent.
    pub instance: Option<Arc<str>>,
    /// Address of the instance's proxy, or of the instance itself if it needs no proxy. If the port is 0, the
    /// application's original destination port is used.
    pub address: SocketAddr,
    /// Relative weight, usually 1. Endpoints with weight 0 are never selected.
    pub weight: u32,
    /// Id of the proxy registration, if the endpoint is on this node.
    pub local_proxy_id: Option<Arc<str>>,
    /// True if the address belongs directly to a pod's application, with no proxy in front of this port.
    pub is_plaintext: bool,
}

impl EndpointPlan {
    /// Creates an endpoint for a proxy on another node, with the default weight.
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

/// A sorted set of endpoints. Clones share memory, and comparing a set with its clone only visits the entries that
/// changed.
///
/// Several instances can map to the same endpoint, so entries are reference-counted: an endpoint is listed once, and
/// remains until it has been removed as many times as it was inserted.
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

    /// Returns the endpoints that are in `self` but not in `other`.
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
