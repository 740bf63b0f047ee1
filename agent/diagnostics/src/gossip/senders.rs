//! Identifies the machines that send gossip messages which the agent drops.

use std::time::Duration;

use crate::facts::CheckFacts;
use crate::members::{is_live_server, status_age};
use crate::metrics::history::REFUSED_GOSSIP;
use crate::verdict::{CheckProblem, CheckResult, CheckVerdict, pass_if_no_problems};

/// Period within which an agent retries a failed join.
const RETRY_TIME: Duration = Duration::from_secs(75);

/// A cause of dropped gossip messages.
pub(super) struct GossipFault {
    /// Value of the label `cause`.
    cause: &'static str,
    /// Description of the problem, appended to the machine's name.
    text: &'static str,
    pub(super) remedy: &'static str,
}

pub(super) const UNKNOWN_KEY: GossipFault = GossipFault {
    cause: "key",
    text: "encrypts gossip with a key that is unknown to the cluster",
    remedy: "set encrypt to the current key (weft keyring -list on a server), delete serf/local.keyring in data_dir, and restart the agent",
};
pub(super) const CLEAR_TEXT: GossipFault = GossipFault {
    cause: "clear_text",
    text: "sends unencrypted gossip, which the cluster refuses",
    remedy: "set encrypt to the current key (weft keyring -list on a server), and restart the agent",
};
pub(super) const OTHER_DATACENTER: GossipFault = GossipFault {
    cause: "datacenter",
    text: "tries to join a datacenter that it does not belong to",
    remedy: "correct datacenter or retry_join, and restart the agent",
};

pub(super) fn refused(facts: &CheckFacts, fault: &GossipFault) -> CheckResult {
    let events = facts.events(REFUSED_GOSSIP);
    let members = facts.members();
    let events = events?;
    let members = members?;
    let own_name = facts.node_name()?;
    let has_server = members.iter().any(is_live_server);
    let senders = events
        .with("cause", |cause| cause == fault.cause)
        .by("sender")
        .into_iter();
    let senders = senders.filter(|(_, events)| events.occurred_within(RETRY_TIME));
    let problems = senders.filter_map(|(address, events)| {
        let at_address = members
            .iter()
            .filter(|member| member.addr == address && member.name != own_name);
        let (node, place) = match at_address.min_by_key(|member| member.is_alive()) {
            // If this agent sees no live server, it cannot decrypt the servers' messages and is itself the one with the
            // wrong key.
            _ if !has_server && fault.cause == UNKNOWN_KEY.cause => {
                (own_name.to_owned(), String::new())
            }
            // The sender has joined successfully since its messages were dropped.
            Some(member) if member.is_alive() && !events.occurred_within(status_age(member)?) => {
                return None;
            }
            Some(member) => (member.name.clone(), format!(" ({address})")),
            None if events.is_sustained() => (address, String::new()),
            // Ignore occasional packets from unknown addresses, such as port scans.
            None => return None,
        };
        let problem = CheckProblem::new(format!("the agent on {node}{place} {}", fault.text));
        Some(
            problem
                .with_remedy(format!("on {node}, {}", fault.remedy))
                .about("node", &node),
        )
    });
    let mut problems: Vec<_> = problems.collect();
    problems.dedup();
    pass_if_no_problems(problems, CheckVerdict::Warning)
}
