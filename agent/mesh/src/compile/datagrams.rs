//! Which containers of this host may send datagrams to which. Datagrams do not pass the proxy, so the packet filter enforces this.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use weft_catalog::intention::CallingService;
use weft_proxy::plan::ProxySnapshot;

/// By the network namespace of a container, those of its allowed callers. A container is missing while its intentions are not known.
pub type DatagramSenders = BTreeMap<PathBuf, BTreeSet<PathBuf>>;

pub(crate) fn senders(snapshot: &ProxySnapshot) -> DatagramSenders {
    let containers: Vec<_> = snapshot
        .services
        .iter()
        .filter_map(|plan| {
            let container = plan
                .container
                .as_ref()
                .filter(|container| container.pod.is_none())?;
            Some((plan, &container.namespace))
        })
        .collect();
    let receivers = containers.iter().filter_map(|(receiver, namespace)| {
        let inbound = receiver
            .inbound
            .as_ref()
            .filter(|inbound| inbound.intentions.index.is_some())?;
        // A service that authorizes each call cannot be consulted about a datagram.
        let allowed = containers
            .iter()
            .filter(|_| inbound.authorizers.is_empty())
            .filter(|(sender, _)| {
                let decision = inbound
                    .intentions
                    .decide(CallingService::local(&sender.name));
                decision.allowed || inbound.intentions.is_audited(&decision)
            });
        Some((
            (*namespace).clone(),
            allowed.map(|(_, sender)| (*sender).clone()).collect(),
        ))
    });
    receivers.collect()
}
