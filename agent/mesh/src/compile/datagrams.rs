//! Computes which containers on this host may exchange datagrams. Datagrams bypass the proxy, so the packet filter
//! enforces these rules.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use weft_catalog::intention::CallingService;
use weft_proxy::plan::ProxySnapshot;

/// Maps a container's network namespace to the namespaces of its allowed senders. A container is omitted until its
/// intentions have been loaded.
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
        // External authorizers cannot be consulted for datagrams, so a receiver that uses them allows no senders.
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
