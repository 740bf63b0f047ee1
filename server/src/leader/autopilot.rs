//! Autopilot manages the Raft membership. It promotes caught-up learners to voters (except read replicas), removes
//! servers that left or died, and completes membership changes that a previous leader did not finish.
//!
//! The rules are a pure function of the leader's view of the cluster. A server is never removed if that would lose the
//! quorum. After only a short outage, it is also kept if removing it would reduce the cluster's failure tolerance.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use weft_raft::{RaftId, RaftMember, RaftNodeStatus, RaftRole};

use super::health::ServerHealth;
use crate::config::ServerConfig;
use crate::membership::{PoolServer, pool_servers};
use crate::server_core::ServerCore;

const AUTOPILOT_INTERVAL: Duration = Duration::from_millis(500);

/// Time without contact after which a dead voter is removed even if that reduces the cluster's failure tolerance.
const LOST_AFTER: Duration = Duration::from_mins(10);

/// The next membership change to apply.
#[derive(Debug, PartialEq, Eq)]
enum MembershipChange {
    /// Complete an unfinished joint-consensus change. Until it completes, both the old and the new voter set must
    /// acknowledge every entry.
    CompleteJointChange,
    Promote(RaftId),
    Remove(RaftId),
    Rename(RaftId, String),
}

pub(super) async fn run(server: &ServerCore, health: &Mutex<ServerHealth>) {
    let mut stable_since: BTreeMap<RaftId, Duration> = BTreeMap::new();
    loop {
        tokio::time::sleep(server.clock.until_tick(AUTOPILOT_INTERVAL)).await;
        let Some(gossip) = server.gossip.load_full() else {
            continue;
        };
        let status = server.raft.status();
        if status.role != RaftRole::Leader {
            continue;
        }
        let now = server.clock.monotonic();
        // Include servers that were pruned from the gossip pool, because they must be removed from Raft too.
        let members = [gossip.servers(), gossip.removed_members()];
        let members: Vec<_> = members
            .iter()
            .flat_map(|list| list.iter().cloned())
            .collect();
        let pool = pool_servers(&members, &server.config.datacenter);
        health
            .lock()
            .update(&status, &pool, &server.config, server.clock.wall());
        track_stability(&mut stable_since, &status, &server.config, now);
        let ready: Vec<RaftId> = stable_since
            .iter()
            .filter(|(_, since)| now.saturating_sub(**since) >= server.config.stabilization)
            .map(|(id, _)| *id)
            .collect();
        let Some(change) = next_membership_change(&status, &pool, &ready, &server.config) else {
            continue;
        };
        let done = match change {
            MembershipChange::CompleteJointChange => server.raft.settle_membership().await,
            MembershipChange::Promote(id) => server.raft.promote(id).await,
            MembershipChange::Remove(id) => server.raft.remove(id).await,
            MembershipChange::Rename(id, ref name) => server.raft.rename(id, name.clone()).await,
        };
        match done {
            Ok(()) => tracing::info!(change = ?change, "membership changed by autopilot"),
            Err(cause) => {
                tracing::warn!(change = ?change, error = %cause, "autopilot's change failed")
            }
        }
    }
}

/// Tracks the time since which each learner has been caught up.
fn track_stability(
    since: &mut BTreeMap<RaftId, Duration>,
    status: &RaftNodeStatus,
    config: &ServerConfig,
    now: Duration,
) {
    let members = &status.members;
    let keeps_up = |m: &&RaftMember| {
        !m.voter
            && m.matched.is_some_and(|matched| {
                matched.saturating_add(config.max_trailing_logs) >= status.last_log
            })
            && m.last_contact
                .is_some_and(|since| since < silence_max(config))
    };
    let ids: Vec<RaftId> = members.iter().filter(keeps_up).map(|m| m.peer.id).collect();
    since.retain(|id, _| ids.contains(id));
    for id in ids {
        since.entry(id).or_insert(now);
    }
}

/// Chooses at most one change. In order of priority: complete an unfinished change, promote a learner, remove a server
/// that left, rename a server, remove a dead server.
fn next_membership_change(
    status: &RaftNodeStatus,
    pool: &[PoolServer],
    ready: &[RaftId],
    config: &ServerConfig,
) -> Option<MembershipChange> {
    if status.joint {
        return Some(MembershipChange::CompleteJointChange);
    }
    let members = &status.members;
    let in_pool = |m: &RaftMember| pool.iter().find(|s| s.raft_id == m.peer.id);
    // Read replicas are only identified by a gossip tag, so a learner must be in the gossip pool to be promoted.
    let may_vote = |m: &RaftMember| in_pool(m).is_some_and(|s| !s.read_replica);
    if let Some(learner) = members
        .iter()
        .find(|m| !m.voter && ready.contains(&m.peer.id) && may_vote(m))
    {
        return Some(MembershipChange::Promote(learner.peer.id));
    }
    if let Some(gone) = status
        .other_members()
        .find(|m| in_pool(m).is_some_and(|s| s.left))
    {
        return Some(MembershipChange::Remove(gone.peer.id));
    }
    if let Some(renamed) = members
        .iter()
        .find_map(|m| in_pool(m).filter(|s| s.alive && s.name != m.peer.name))
    {
        return Some(MembershipChange::Rename(
            renamed.raft_id,
            renamed.name.clone(),
        ));
    }
    if !config.cleanup_dead_servers {
        return None;
    }
    let dead = status
        .other_members()
        .filter(|m| in_pool(m).is_some_and(|s| !s.alive && !s.left));
    let (voters, learners): (Vec<_>, Vec<_>) = dead.partition(|m| m.voter);
    // With an even number of voters, removing one does not reduce the failure tolerance. With an odd number, wait for
    // `LOST_AFTER`, because the server may only be paused or restarting.
    let is_spare = members.iter().filter(|m| m.voter).count().is_multiple_of(2);
    let removable = voters
        .iter()
        .find(|m| is_spare || m.last_contact.is_some_and(|silence| silence >= LOST_AFTER));
    let removable = removable.filter(|_| can_remove_dead_voter(status, voters.len(), config));
    learners
        .first()
        .or(removable)
        .map(|m| MembershipChange::Remove(m.peer.id))
}

/// Returns `true` if a dead voter may be removed.
///
/// As in Consul, fewer than half of the voters may be dead, and `min_quorum` voters must remain. In addition, a
/// majority of the remaining voters must be responding to the leader, because gossip may not have detected every
/// failure yet.
fn can_remove_dead_voter(status: &RaftNodeStatus, dead: usize, config: &ServerConfig) -> bool {
    let voters = || status.members.iter().filter(|m| m.voter);
    let answers = |m: &&RaftMember| {
        m.peer.id == status.id
            || m.last_contact
                .is_some_and(|since| since < silence_max(config))
    };
    let all = voters().count();
    let answering = voters().filter(answers).count();
    dead < all / 2 && all > config.min_quorum as usize && answering > (all - 1) / 2
}

/// Returns the maximum time without contact for a server to be considered healthy.
pub(super) fn silence_max(config: &ServerConfig) -> Duration {
    config.last_contact_threshold * config.raft_multiplier
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u128) -> RaftId {
        RaftId(uuid::Uuid::from_u128(n))
    }

    /// Builds a status with voters 1 to `count` and server 1 as the leader. All voters except `silent` have responded
    /// recently.
    fn voters(count: u128, silent: &[u128]) -> RaftNodeStatus {
        let member = |n| RaftMember {
            peer: weft_raft::Peer {
                id: id(n),
                name: format!("s{n}"),
                ..Default::default()
            },
            voter: true,
            incoming: false,
            matched: Some(1),
            matched_term: None,
            last_contact: (!silent.contains(&n)).then_some(Duration::from_millis(10)),
        };
        RaftNodeStatus {
            id: id(1),
            role: RaftRole::Leader,
            members: (1..=count).map(member).collect(),
            ..RaftNodeStatus::default()
        }
    }

    fn pool(count: u128, dead: &[u128]) -> Vec<PoolServer> {
        let server = |n| PoolServer {
            raft_id: id(n),
            name: format!("s{n}"),
            address: format!("127.0.0.{n}:8300"),
            expect: None,
            read_replica: false,
            alive: !dead.contains(&n),
            left: false,
        };
        (1..=count).map(server).collect()
    }

    fn next_change(
        status: &RaftNodeStatus,
        dead: &[u128],
        min_quorum: u32,
    ) -> Option<MembershipChange> {
        let config = ServerConfig {
            min_quorum,
            ..crate::config::for_tests()
        };
        let pool = pool(status.members.len() as u128, dead);
        next_membership_change(status, &pool, &[], &config)
    }

    #[test]
    fn unfinished_joint_change_has_highest_priority() {
        let mut status = voters(5, &[]);
        assert_eq!(next_change(&status, &[], 0), None);
        status.joint = true;
        assert_eq!(
            next_change(&status, &[5], 0),
            Some(MembershipChange::CompleteJointChange)
        );
    }

    #[test]
    fn read_replica_is_never_promoted() {
        let mut status = voters(5, &[]);
        status.members[3].voter = false;
        status.members[4].voter = false;
        let mut pool = pool(4, &[]);
        pool[3].read_replica = true;
        let config = crate::config::for_tests();
        let next =
            |pool: &[PoolServer]| next_membership_change(&status, pool, &[id(4), id(5)], &config);
        assert_eq!(next(&pool), None, "server 5 is not known to gossip yet");
        pool[3].read_replica = false;
        assert_eq!(next(&pool), Some(MembershipChange::Promote(id(4))));
    }

    #[test]
    fn dead_voter_is_removed_only_if_quorum_is_preserved() {
        let gone = |n| Some(MembershipChange::Remove(id(n)));
        for (count, dead, silent, min_quorum, expected, why) in [
            (5, &[5][..], &[5][..], 0, gone(5), "one of five"),
            (5, &[4, 5], &[4, 5], 0, None, "two of five: half"),
            (7, &[6, 7], &[6, 7], 0, gone(6), "two of seven"),
            (
                3,
                &[3],
                &[3],
                0,
                None,
                "a third failure would end the quorum",
            ),
            (5, &[5], &[5], 5, None, "min_quorum"),
            (5, &[5], &[3, 4, 5], 0, None, "others are silent already"),
        ] {
            let status = silent_for(voters(count, silent), LOST_AFTER);
            assert_eq!(next_change(&status, dead, min_quorum), expected, "{why}");
        }
    }

    #[test]
    fn paused_voter_is_kept_if_removal_reduces_failure_tolerance() {
        let paused = |count| silent_for(voters(count, &[count]), Duration::from_mins(9));
        assert_eq!(next_change(&paused(5), &[5], 0), None);
        assert_eq!(next_change(&paused(7), &[7], 0), None);
        assert_eq!(
            next_change(&paused(4), &[4], 0),
            Some(MembershipChange::Remove(id(4))),
            "three survive one failure, as four do"
        );
    }

    fn silent_for(mut status: RaftNodeStatus, silence: Duration) -> RaftNodeStatus {
        for member in &mut status.members {
            member.last_contact.get_or_insert(silence);
        }
        status
    }

    #[test]
    fn server_is_renamed_to_match_gossip_name() {
        let mut status = voters(3, &[]);
        status.members[1].peer.name = "before".into();
        assert_eq!(
            next_change(&status, &[], 0),
            Some(MembershipChange::Rename(id(2), "s2".into()))
        );
    }
}
