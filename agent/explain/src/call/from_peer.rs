//! Explains why a service in a peer cluster can or cannot call a service in this cluster.
//!
//! Uses only locally available information: the export, the intention, and the observations of the destination's
//! proxies.

use weft_base::ShellCommand;
use weft_catalog::config_entry::Kind;
use weft_catalog::intention::requests::RequestRules;
use weft_catalog::intention::{CallingService, decide};

use super::{CallFacts, probe};
use crate::explanation::{COUNTED_FAILURES, Explanation};
use crate::failure_cause;
use crate::observed::{CalledPair, ObservedTraffic};
use crate::remedy::change_entry;
use crate::step_kind::{ANSWER, CALLER, DESTINATION, INTENTION};

/// Explains a call from a peer's service. Returns `None` if the caller name does not have the form
/// `service.peer-name.peer`.
pub(super) fn explain(facts: &CallFacts<'_>) -> Option<Explanation> {
    let caller =
        Some(CallingService::from_label(facts.caller)).filter(|caller| !caller.peer.is_empty())?;
    let CallingService { service, peer } = caller;
    let cluster = &facts.cluster;
    let destination = facts.destination;
    let reader = cluster.reader;
    let mut steps = vec![match reader.peering(peer).rows {
        Some(_) => CALLER.ok(format!("{service} belongs to the peer {peer}")),
        None => CALLER
            .failed(format!("there is no peer {peer}"))
            .because("proxy.upstream_peer")
            .with_remedy("weft peering list"),
    }];
    let is_exported = reader.exported_services().any(|exported| {
        weft_catalog::mesh::stands_for(&exported.name, destination)
            && exported
                .consumers
                .iter()
                .any(|one| one.peer.eq_ignore_ascii_case(peer))
    });
    steps.push(if is_exported {
        DESTINATION.ok(format!("{destination} is exported to {peer}"))
    } else {
        DESTINATION
            .failed(format!("{destination} is not exported to {peer}"))
            .because("proxy.not_exported")
            .with_remedy(
                ShellCommand::new("weft services export")
                    .flag("name", destination)
                    .flag("consumer-peers", peer),
            )
    });
    let found = reader.intentions_of(destination);
    let entries = found.rows.map(|entry| entry.map(|entry| &**entry));
    let decision = decide(entries, caller, cluster.default_policy, found.index.get());
    let is_allowed =
        decision.allowed || RequestRules::new(entries).may_allow(caller, cluster.default_policy);
    steps.push(match is_allowed {
        true => INTENTION.ok(format!(
            "the intentions allow {service} of {peer} to call {destination}"
        )),
        false if super::intention::is_explicit_deny(&decision) => INTENTION
            .failed(format!(
                "an intention explicitly denies calls from {service} of the peer {peer} to \
                 {destination}, so this is the intended state"
            ))
            .because(decision.reason)
            .decided_by(entries[0]),
        false => INTENTION
            .failed(format!(
                "no intention allows {service} of the peer {peer} to call {destination}"
            ))
            .because(decision.reason)
            .decided_by(entries[0])
            .with_remedy(change_entry(
                reader,
                Kind::ServiceIntentions,
                super::intention::intentions_owner(reader, destination),
                |entry| {
                    let others = entry["Sources"]
                        .as_array()
                        .into_iter()
                        .flatten()
                        .filter(|source| source["Name"] != service || source["Peer"] != peer);
                    entry["Sources"] = others
                        .cloned()
                        .chain([
                            serde_json::json!({"Name": service, "Peer": peer, "Action": "allow"}),
                        ])
                        .collect();
                },
            )),
    });
    let pair = CalledPair {
        caller: facts.caller,
        destinations: vec![destination.to_owned()],
        method: facts.method,
        path: facts.path,
    };
    let traffic = ObservedTraffic::read(cluster, &pair);
    steps.extend(probe::observed_steps(&traffic, |failure, _| {
        let reason = Some(failure.request.reason.as_str()).filter(|reason| !reason.is_empty());
        let step = ANSWER
            .failed(failure_cause(failure.request))
            .because(reason.unwrap_or(COUNTED_FAILURES));
        Some(
            step.with_remedy(
                ShellCommand::new("weft tap")
                    .arg(destination)
                    .switch("failures"),
            ),
        )
    }));
    let question = format!("{} calls {destination}", facts.caller);
    let success = format!("{question} and gets responses {}", traffic.frequency());
    // Calls that fail before reaching this cluster are not recorded here.
    let unconfirmed_summary = || {
        format!(
            "{}: no call has arrived recently; run weft explain in the cluster of {peer}",
            probe::UNCONFIRMED
        )
    };
    let has_success = traffic.has_success();
    Some(
        Explanation::conclude(question.clone(), steps, true, success)
            .require_success(has_success, unconfirmed_summary),
    )
}
