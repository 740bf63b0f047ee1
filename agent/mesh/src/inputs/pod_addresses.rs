//! The addresses of Kubernetes Services and pods, as upstreams of the pods that call them.

use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use weft_pod_records::{AddressPort, ClusterAddresses};
use weft_proxy::egress::EgressPlan;

/// Where the application of a proxy runs.
#[derive(Clone, Copy)]
pub(crate) enum CallerPlace<'a> {
    Host,
    Container,
    Pod(&'a ClusterAddresses),
}

/// An upstream for each port of an address.
pub(crate) fn upstreams(address: IpAddr, ports: &[AddressPort]) -> impl Iterator<Item = Value> {
    ports.iter().map(move |port| {
        let mut upstream = json!({"DestinationName": port.service, "LocalBindAddress": address, "LocalBindPort": port.port});
        if !port.named_port.is_empty() {
            upstream["DestinationPort"] = port.named_port.as_str().into();
        }
        if port.is_instance {
            upstream["Config"] = json!({"instance": address});
        }
        upstream
    })
}

/// Tells the proxies which addresses they must not call in clear text.
pub(crate) fn with_mesh_addresses(
    plan: Arc<EgressPlan>,
    addresses: &ClusterAddresses,
) -> Arc<EgressPlan> {
    match plan.mesh_addresses.iter().eq(addresses.keys()) {
        true => plan,
        false => Arc::new(EgressPlan {
            mesh_addresses: addresses.keys().copied().collect(),
            ..EgressPlan::clone(&plan)
        }),
    }
}
