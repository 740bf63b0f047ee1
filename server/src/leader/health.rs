//! Tracks the health of each server as seen by the leader, and the time it last changed.
//!
//! A server is healthy if it is alive in gossip, has had recent contact with the leader, and has little replication
//! lag.
//!
//! See the Consul docs, "Autopilot", "Server health checking".

use std::collections::BTreeMap;

use weft_proto::ids::UnixMillis;
use weft_raft::{RaftId, RaftMember, RaftNodeStatus};

use super::autopilot::silence_max;
use crate::config::ServerConfig;
use crate::membership::PoolServer;

/// Health of each member, and the time of its last change.
#[derive(Debug, Default)]
pub(crate) struct ServerHealth {
    by_server: BTreeMap<RaftId, HealthStatus>,
}

#[derive(Clone, Copy, Debug)]
struct HealthStatus {
    healthy: bool,
    since: UnixMillis,
}

impl ServerHealth {
    /// Updates the health from the leader's view at `now`.
    pub(super) fn update(
        &mut self,
        status: &RaftNodeStatus,
        pool: &[PoolServer],
        config: &ServerConfig,
        now: UnixMillis,
    ) {
        let is_member = |id: &RaftId| status.members.iter().any(|m| m.peer.id == *id);
        self.by_server.retain(|id, _| is_member(id));
        for member in &status.members {
            let healthy = is_server_healthy(member, status, pool, config);
            let found = self
                .by_server
                .entry(member.peer.id)
                .or_insert(HealthStatus {
                    healthy,
                    since: now,
                });
            if found.healthy != healthy {
                *found = HealthStatus {
                    healthy,
                    since: now,
                };
            }
        }
    }

    /// Returns `true` if the server is healthy. Returns `false` if it has not been checked yet.
    pub(crate) fn is_healthy(&self, id: RaftId) -> bool {
        self.by_server.get(&id).is_some_and(|found| found.healthy)
    }

    /// Returns the time when the server's health last changed, or 0 if it has not been checked yet.
    pub(crate) fn stable_since(&self, id: RaftId) -> UnixMillis {
        self.by_server
            .get(&id)
            .map_or(UnixMillis(0), |found| found.since)
    }
}

fn is_server_healthy(
    member: &RaftMember,
    status: &RaftNodeStatus,
    pool: &[PoolServer],
    config: &ServerConfig,
) -> bool {
    if member.peer.id == status.id {
        return true;
    }
    let alive = pool
        .iter()
        .any(|server| server.raft_id == member.peer.id && server.alive && !server.left);
    let recent = member
        .last_contact
        .is_some_and(|since| since < silence_max(config));
    let caught_up = member
        .matched
        .is_some_and(|matched| matched.saturating_add(config.max_trailing_logs) >= status.last_log);
    alive && recent && caught_up
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use weft_raft::{Peer, RaftRole};

    use super::*;

    fn id(n: u128) -> RaftId {
        RaftId(uuid::Uuid::from_u128(n))
    }

    fn leader_view(
        silent_millis: u64,
        matched: u64,
        alive: bool,
    ) -> (RaftNodeStatus, Vec<PoolServer>) {
        let member = |n, silent| RaftMember {
            peer: Peer {
                id: id(n),
                ..Peer::default()
            },
            voter: true,
            incoming: false,
            matched: Some(matched),
            matched_term: None,
            last_contact: Some(Duration::from_millis(silent)),
        };
        let status = RaftNodeStatus {
            id: id(1),
            role: RaftRole::Leader,
            last_log: 1_000,
            members: vec![member(1, 0), member(2, silent_millis)],
            ..RaftNodeStatus::default()
        };
        let server = PoolServer {
            raft_id: id(2),
            name: "s2".into(),
            address: "127.0.0.2:8300".into(),
            expect: None,
            read_replica: false,
            alive,
            left: false,
        };
        (status, vec![server])
    }

    #[test]
    fn server_is_healthy_when_alive_in_contact_and_up_to_date() {
        let config = crate::config::for_tests();
        for (silent, matched, alive, expected_healthy) in [
            (1, 1_000, true, true),
            (1, 1_000, false, false),
            (60_000, 1_000, true, false),
            (1, 1, true, false),
        ] {
            let mut health = ServerHealth::default();
            let (status, pool) = leader_view(silent, matched, alive);
            health.update(&status, &pool, &config, UnixMillis(5));
            assert_eq!(
                health.is_healthy(id(2)),
                expected_healthy,
                "{silent} {matched} {alive}"
            );
            assert!(health.is_healthy(id(1)), "the leader itself");
        }
    }

    #[test]
    fn stable_since_is_time_of_last_health_change() {
        let config = crate::config::for_tests();
        let mut health = ServerHealth::default();
        for (at, alive, since) in [(5, true, 5), (6, true, 5), (7, false, 7), (9, false, 7)] {
            let (status, pool) = leader_view(1, 1_000, alive);
            health.update(&status, &pool, &config, UnixMillis(at));
            assert_eq!(health.stable_since(id(2)), UnixMillis(since), "at {at}");
        }
        let gone = RaftNodeStatus {
            id: id(1),
            ..RaftNodeStatus::default()
        };
        health.update(&gone, &[], &config, UnixMillis(10));
        assert_eq!(
            health.stable_since(id(2)),
            UnixMillis(0),
            "no member any more"
        );
    }
}
