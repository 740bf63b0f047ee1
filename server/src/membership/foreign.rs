//! Detects servers in the gossip pool that belong to another cluster, or to a history of this cluster that diverged in
//! a recovery.
//!
//! Detection is based on `hello` replies. This server's data is never replaced automatically: that requires an
//! operator.

use std::time::Duration;

use weft_proto::v1;
use weft_raft::{RaftNodeStatus, RaftRole};

use super::Membership;
use super::join::REJOIN_AFTER;
use super::pool::pool_servers;

/// Quorum uptime after which a conflicting recovery only logs an error instead of stopping this server. The uptime is
/// reset once the quorum has been lost for this long.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(10);

impl Membership {
    /// Returns `true` if this server is part of a working quorum, either as the leader or in contact with the leader.
    pub(super) fn has_quorum(&self) -> bool {
        is_in_quorum(&self.server.raft.status())
    }

    /// Looks for a server of a different cluster or history in the gossip pool.
    ///
    /// Only servers outside the membership are queried, because members follow their leader.
    pub(super) async fn find_foreign_server(&self) -> Option<ForeignServer> {
        let server = &self.server;
        let state = server.published.load();
        let ours = state.cluster_id().to_owned();
        let recoveries = state.recoveries();
        drop(state);
        if ours.is_empty() {
            return None;
        }
        let status = server.raft.status();
        let mut pool = pool_servers(
            &server.gossip.load_full()?.servers(),
            &server.config.datacenter,
        );
        pool.retain(|s| status.members.iter().all(|m| m.peer.id != s.raft_id));
        let hellos = self.hello_all(&pool).await;
        hellos
            .values()
            .find_map(|hello| foreign_server(hello, &ours, recoveries))
    }
}

/// Tracks how long this server has been part of a working quorum. Short elections do not reset the uptime.
#[derive(Default)]
pub(super) struct QuorumUptime {
    since: Duration,
    last: Option<Duration>,
}

impl QuorumUptime {
    pub(super) fn note(&mut self, now: Duration, in_quorum: bool) {
        if !in_quorum {
            return;
        }
        if self
            .last
            .is_none_or(|last| now.saturating_sub(last) >= ESTABLISHED_AFTER)
        {
            self.since = now;
        }
        self.last = Some(now);
    }

    pub(super) fn is_established(&self, now: Duration) -> bool {
        self.last.is_some_and(|last| {
            now.saturating_sub(last) < ESTABLISHED_AFTER
                && last.saturating_sub(self.since) >= ESTABLISHED_AFTER
        })
    }
}

/// A server in the gossip pool that conflicts with this server's cluster.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ForeignServer {
    /// The other server belongs to a different cluster or history. Contains the error message to log.
    OtherCluster(String),
    /// The other server's cluster was recovered without this server.
    RecoveredWithoutUs(RecoveredServer),
}

/// A server in a cluster that was recovered without this server.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RecoveredServer {
    name: String,
    address: String,
}

impl RecoveredServer {
    /// Returns the error message for when this server has no working quorum, so the recovered cluster supersedes it.
    pub(super) fn stop_message(&self) -> String {
        let Self { name, address } = self;
        format!(
            "the cluster was recovered without this server, as {name} ({address}) reports, and this server's data is outdated; \
             move its raft folder away and start it again: it then joins as a new server"
        )
    }

    /// Returns the error message for when this server has a working quorum. No data is lost: either the recovery was a
    /// mistake, or the quorum returned afterwards.
    pub(super) fn warning_message(&self) -> String {
        let Self { name, address } = self;
        format!(
            "recover.superseded: {name} ({address}) was recovered without this server, which belongs to a working quorum; if that was a mistake, stop {name}, move its raft folder away and start it again: it then joins as a new server; to keep {name} instead, stop the servers of this quorum and move their raft folders away"
        )
    }
}

/// Returns `true` if `status` shows a server in a working quorum, either as the leader or in contact with the leader.
fn is_in_quorum(status: &RaftNodeStatus) -> bool {
    let last_contact = match status.role {
        RaftRole::Leader => status.quorum_ack,
        _ => status.last_contact,
    };
    status.leader.is_some() && last_contact.is_some_and(|ago| ago < REJOIN_AFTER)
}

/// Checks the `hello` reply of a server outside the membership. `ours` and `recoveries` come from this server's state.
fn foreign_server(hello: &v1::HelloReply, ours: &str, recoveries: u64) -> Option<ForeignServer> {
    let name = &hello.node_name;
    let address = &hello.rpc_address;
    if hello.cluster_id.is_empty() {
        return None;
    }
    if hello.cluster_id != ours {
        return Some(ForeignServer::OtherCluster(format!(
            "{name} ({address}) holds data of another cluster ({}, this one is {ours}); \
             stop the one that was started by mistake and give it an empty data_dir, or another retry_join",
            hello.cluster_id
        )));
    }
    if hello.recoveries > recoveries && !hello.member {
        return Some(ForeignServer::RecoveredWithoutUs(RecoveredServer {
            name: name.clone(),
            address: address.clone(),
        }));
    }
    (hello.recoveries < recoveries && hello.initialized).then(|| {
        ForeignServer::OtherCluster(format!(
            "{name} ({address}) holds data from before this cluster was recovered; stop it and \
             move its raft folder away"
        ))
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use weft_raft::{Peer, RaftId};

    use super::*;

    fn id(n: u128) -> RaftId {
        RaftId(uuid::Uuid::from_u128(n))
    }

    #[test]
    fn foreign_server_is_detected_by_cluster_id_and_recovery_count() {
        let hello = |cluster: &str, recoveries, member| v1::HelloReply {
            node_name: "s2".into(),
            rpc_address: "127.0.0.2:8300".into(),
            cluster_id: cluster.into(),
            initialized: true,
            recoveries,
            member,
            ..v1::HelloReply::default()
        };
        let evaluate = |theirs: &v1::HelloReply| foreign_server(theirs, "ours", 1);
        assert_eq!(evaluate(&hello("", 0, false)), None, "a new server");
        assert_eq!(
            evaluate(&hello("ours", 1, false)),
            None,
            "removed, same history"
        );
        assert!(matches!(
            evaluate(&hello("theirs", 1, false)),
            Some(ForeignServer::OtherCluster(_))
        ));
        assert!(matches!(
            evaluate(&hello("ours", 0, false)),
            Some(ForeignServer::OtherCluster(_))
        ));
        assert!(matches!(
            evaluate(&hello("ours", 2, false)),
            Some(ForeignServer::RecoveredWithoutUs(_))
        ));
        assert_eq!(
            evaluate(&hello("ours", 2, true)),
            None,
            "it will get the snapshot"
        );
    }

    #[test]
    fn in_quorum_requires_recent_leader_contact_or_quorum_ack() {
        let status = |role, contact: u64, ack| RaftNodeStatus {
            role,
            leader: Some(Peer {
                id: id(1),
                name: "s1".into(),
                address: "127.0.0.1:8300".into(),
                public_key: Bytes::new(),
            }),
            last_contact: Some(Duration::from_secs(contact)),
            quorum_ack: ack,
            ..RaftNodeStatus::default()
        };
        let second = Some(Duration::from_secs(1));
        assert!(is_in_quorum(&status(RaftRole::Follower, 1, None)));
        assert!(!is_in_quorum(&status(RaftRole::Follower, 9, None)));
        assert!(is_in_quorum(&status(RaftRole::Leader, 0, second)));
        assert!(!is_in_quorum(&status(RaftRole::Leader, 0, None)), "not yet");
        let cut_off = status(RaftRole::Leader, 0, Some(REJOIN_AFTER));
        assert!(!is_in_quorum(&cut_off), "nobody answers it");
        let alone = RaftNodeStatus {
            leader: None,
            ..status(RaftRole::Candidate, 1, None)
        };
        assert!(!is_in_quorum(&alone));
    }

    #[test]
    fn quorum_is_established_after_delay_and_survives_elections() {
        let at = Duration::from_secs;
        let mut uptime = QuorumUptime::default();
        assert!(!uptime.is_established(at(0)));
        for second in 1..=10 {
            uptime.note(at(second), true);
            assert!(!uptime.is_established(at(second)), "second {second}");
        }
        uptime.note(at(11), true);
        assert!(uptime.is_established(at(11)));
        uptime.note(at(12), false);
        uptime.note(at(14), true);
        assert!(uptime.is_established(at(14)), "an election");
        uptime.note(at(23), false);
        assert!(!uptime.is_established(at(24)), "cut off");
        uptime.note(at(25), true);
        assert!(!uptime.is_established(at(25)), "begins anew");
    }
}
