//! The network namespaces of the gateway pods on this node.

use std::net::IpAddr;
use std::sync::Arc;

use weft_capture::NetworkNamespace;

use crate::plan::{GatewayPodPlan, GatewayPodsPlan};

#[derive(Debug, Default)]
pub struct GatewayPods {
    pub plan: GatewayPodsPlan,
    /// The handle of each pod's namespace, in the order of `plan.pods`.
    namespaces: Vec<Arc<NetworkNamespace>>,
}

impl GatewayPods {
    /// Builds the pods of `plan`. Returns `before` if it has the same plan, and otherwise reuses its handles.
    pub(crate) fn new(plan: &GatewayPodsPlan, before: Option<&Arc<Self>>) -> Arc<Self> {
        if let Some(same) = before.filter(|before| before.plan == *plan) {
            return same.clone();
        }
        let namespaces = plan.pods.iter().map(|pod| {
            let mut known = before.into_iter().flat_map(|before| before.iter());
            match known.find(|(was, _)| was.namespace == pod.namespace && was.helper == pod.helper)
            {
                Some((_, namespace)) => namespace.clone(),
                None => Arc::new(NetworkNamespace::new(
                    pod.helper.clone(),
                    pod.namespace.clone(),
                )),
            }
        });
        Arc::new(Self {
            plan: plan.clone(),
            namespaces: namespaces.collect(),
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&GatewayPodPlan, &Arc<NetworkNamespace>)> {
        self.plan.pods.iter().zip(&self.namespaces)
    }

    /// Returns the pod of the gateway with the registration ID `id`, or `None` if the gateway runs on the host.
    pub(crate) fn find(&self, id: &str) -> Option<(&GatewayPodPlan, &Arc<NetworkNamespace>)> {
        self.iter().find(|(pod, _)| *pod.id == *id)
    }

    /// Like [`Self::find`], but returns only the pod's address.
    pub(crate) fn address_of(&self, id: &str) -> Option<IpAddr> {
        self.find(id).map(|(pod, _)| pod.address.ip())
    }
}
