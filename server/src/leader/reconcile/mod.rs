//! Reconciles gossip membership into the catalog: nodes, the `serfHealth` check and the `consul` service.
//!
//! This module runs the task, and `commands` implements the comparison. A node is never deregistered just because
//! gossip has not discovered it yet, or if it has rejoined in the meantime.
//!
//! See the Consul docs, "Consul Architecture", gossip and catalog.

mod commands;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::{CatalogState, ReadTrace};
use weft_gossip::GossipMember;
use weft_proto::v1::stamped::Command;

use super::failure_grace::{FailureGrace, REVIEW_INTERVAL};
use super::node_proposals::propose_all;
use crate::server_core::ServerCore;
pub(crate) use commands::{ClockReading, deregister_removed, reconcile_commands};
use commands::{remove, serf_status};

/// Maximum time between two full comparisons, even without gossip events.
const FULL_COMPARISON_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after a comparison, per member of the pool. Events that arrive during the delay are handled in one comparison,
/// so a large pool with many changes does not saturate a CPU.
const PAUSE_PER_MEMBER: Duration = Duration::from_micros(20);
/// Delay after a leader change before nodes missing from the gossip pool are marked critical.
pub(crate) const UNSEEN_CRITICAL_AFTER: Duration = Duration::from_secs(30);

/// Time after which a failed node that is missing from gossip is removed. Matches the default of `reconnect_timeout`.
const UNSEEN_REMOVED_AFTER: Duration = Duration::from_hours(72);

pub(super) async fn run(server: &ServerCore) {
    let began = server.clock.monotonic();
    let gossip = loop {
        match server.gossip.load_full() {
            Some(gossip) => break gossip,
            None => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };
    // Create the initial tokens first, because scripts wait for a healthy node and then immediately use their token.
    super::wait_for_first_tokens(server).await;
    let mut grace = FailureGrace::new(server.config.failure_grace);
    let mut events = gossip.events();
    let mut unseen = UnseenNodes::default();
    loop {
        let unseen_is_dead =
            server.clock.monotonic().saturating_sub(began) >= UNSEEN_CRITICAL_AFTER;
        let wall = server.clock.wall();
        let now = ClockReading {
            wall,
            cluster: server.time.now(server.clock.monotonic(), wall),
        };
        events.skip_waiting();
        let outdated = super::revocations::until_restored_or_readmitted(server, &server.state());
        let removed = gossip.removed_members();
        let members = gossip.members();
        let mut commands = deregister_removed(&removed, &members, &server.state());
        commands.extend(unseen.overdue(server.clock.monotonic(), &members, &server.state()));
        let are_deregistered = propose_all(server, commands).await;
        // Read the state again, so that nodes that were just removed are not marked critical.
        let mut commands = reconcile_commands(
            &members,
            &server.state(),
            &server.config.datacenter,
            now,
            unseen_is_dead,
        );
        grace.review(
            server.clock.monotonic(),
            server.quorum_history(),
            &mut commands,
        );
        let is_done = propose_all(server, commands).await && are_deregistered;
        let pause = if is_done && grace.is_waiting() {
            REVIEW_INTERVAL
        } else if is_done {
            until_next(
                server.clock.monotonic().saturating_sub(began),
                unseen_is_dead,
            )
        } else {
            Duration::from_secs(1)
        };
        let count = u32::try_from(members.len()).unwrap_or(u32::MAX);
        tokio::time::sleep(PAUSE_PER_MEMBER * count).await;
        tokio::select! {
            event = events.next() => if event.is_none() { tokio::time::sleep(pause).await },
            () = outdated => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Returns the time until the next full comparison. A comparison always runs right after `UNSEEN_CRITICAL_AFTER`, even
/// if that deadline passed during the previous comparison.
fn until_next(led_for: Duration, has_marked_unseen: bool) -> Duration {
    if has_marked_unseen {
        FULL_COMPARISON_INTERVAL
    } else {
        UNSEEN_CRITICAL_AFTER.saturating_sub(led_for) + Duration::from_millis(10)
    }
}

/// Tracks failed nodes that are missing from gossip, for example because gossip dropped them before this server
/// started.
#[derive(Default)]
struct UnseenNodes {
    /// Monotonic time at which each node was first found missing, keyed by node name.
    since: BTreeMap<String, Duration>,
    next_search: Duration,
}

impl UnseenNodes {
    /// Returns commands that deregister the nodes that have been missing for [`UNSEEN_REMOVED_AFTER`].
    fn overdue(
        &mut self,
        now: Duration,
        members: &[Arc<GossipMember>],
        state: &CatalogState,
    ) -> Vec<Command> {
        if now < self.next_search {
            return Vec::new();
        }
        self.next_search = now + FULL_COMPARISON_INTERVAL;
        let names: HashSet<_> = members
            .iter()
            .map(|member| member.name.to_ascii_lowercase())
            .collect();
        let earlier = std::mem::take(&mut self.since);
        let trace = ReadTrace::off();
        let mut commands = Vec::new();
        for node in state.read(&trace).nodes().rows {
            if names.contains(&node.name.to_ascii_lowercase())
                || serf_status(state, &node.name).as_deref() != Some("critical")
            {
                continue;
            }
            let since = earlier.get(&node.name).copied().unwrap_or(now);
            self.since.insert(node.name.clone(), since);
            if now >= since + UNSEEN_REMOVED_AFTER {
                commands.push(remove(node));
            }
        }
        commands
    }
}
