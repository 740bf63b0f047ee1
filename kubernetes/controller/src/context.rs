//! The settings, clients and watches that the controller's reconciliation loops share.

use std::net::Ipv4Addr;

use tokio::sync::watch;

use crate::keys::NodeTokenKey;
use crate::kube_api::KubeApi;
use crate::objects::{NamedObject, WatchedNode, WatchedPod, WatchedService};
use crate::options::ControllerOptions;
use crate::watches::WatchedKind;
use crate::weft_api::WeftApi;

pub(crate) struct ControllerContext {
    pub(crate) options: ControllerOptions,
    pub(crate) kube: KubeApi,
    pub(crate) weft: WeftApi,
    pub(crate) key: NodeTokenKey,
    /// The cluster's DNS server.
    pub(crate) resolver: Option<Ipv4Addr>,
    pub(crate) services: WatchedKind<WatchedService>,
    pub(crate) namespaces: WatchedKind<NamedObject>,
    pub(crate) nodes: WatchedKind<WatchedNode>,
    pub(crate) pods: WatchedKind<WatchedPod>,
    /// Signals a change to any watched object.
    pub(crate) changed: watch::Sender<()>,
}
