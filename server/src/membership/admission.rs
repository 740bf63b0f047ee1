//! Rules for admitting a server to the cluster, as a pure function of the join request and the leader's view of the
//! cluster.
//!
//! A server is rejected if a live server already has its node name, or if its log may belong to another cluster.

use std::time::Duration;

use weft_proto::v1;
use weft_raft::{RaftId, RaftMember};

use super::pool::PoolServer;

/// Time without contact after which a new server may replace a member with the same node name. Multiplied by
/// `raft_multiplier`. Equals five maximum election timeouts, or forty heartbeats.
pub(crate) const SILENT_AFTER: Duration = Duration::from_secs(2);

/// The leader's decision on a join request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AdmissionDecision {
    /// The server is already a member and its address is unchanged.
    SameAddress,
    /// The server is already a member but has a new address.
    NewAddress,
    /// The server is new. Contains the dead members with the same node name that it replaces.
    NewServer(Vec<RaftId>),
}

/// The cluster as the leader sees it while it decides on a join request.
pub(crate) struct ClusterSnapshot<'a> {
    pub(crate) me: RaftId,
    pub(crate) datacenter: &'a str,
    pub(crate) cluster_id: &'a str,
    pub(crate) cluster_version: u32,
    pub(crate) recoveries: u64,
    pub(crate) members: &'a [RaftMember],
    pub(crate) pool: &'a [PoolServer],
    /// Time since this server became leader. Used as the time without contact for members that have never responded.
    pub(crate) leading_for: Duration,
    /// [`SILENT_AFTER`] multiplied by `raft_multiplier`.
    pub(crate) silent_after: Duration,
}

/// Decides whether to admit a server with Raft id `id`. The error message explains the rejection to the server's
/// operator.
pub(crate) fn decide_admission(
    request: &v1::JoinRequest,
    id: RaftId,
    cluster_view: &ClusterSnapshot<'_>,
) -> Result<AdmissionDecision, String> {
    let name = &request.node_name;
    if request.datacenter != cluster_view.datacenter {
        return Err(format!(
            "join.datacenter: this cluster belongs to datacenter {:?}, but the server belongs to {:?}",
            cluster_view.datacenter, request.datacenter
        ));
    }
    if !request.cluster_id.is_empty() && request.cluster_id != cluster_view.cluster_id {
        return Err(format!(
            "join.other_cluster: {name} holds data of another cluster ({}, this one is {}); start it with an empty data_dir to let it join",
            request.cluster_id, cluster_view.cluster_id
        ));
    }
    if supported_version(request.cluster_version_max) < cluster_view.cluster_version {
        return Err(format!(
            "join.version: this cluster is at version {}, {name} supports up to {}; install a newer weft there",
            cluster_view.cluster_version,
            supported_version(request.cluster_version_max)
        ));
    }
    if let Some(known) = cluster_view.members.iter().find(|m| m.peer.id == id) {
        return known_member(request, known);
    }
    if request.last_log_index > 0 && request.cluster_id.is_empty() {
        return Err(format!(
            "join.log_of_unknown_cluster: {name} has {} log entries of an unknown cluster, and Raft id {id} is not a member of this one; start it with an empty data_dir to let it join",
            request.last_log_index
        ));
    }
    if request.last_log_index > 0 && request.recoveries < cluster_view.recoveries {
        return Err(format!(
            "join.before_recovery: {name} holds data from before this cluster was recovered without it; move its raft folder away to let it join as a new server"
        ));
    }
    let holders: Vec<&RaftMember> = cluster_view
        .members
        .iter()
        .filter(|m| m.peer.name == *name)
        .collect();
    for holder in &holders {
        check_replaceable(request, holder, cluster_view)?;
    }
    Ok(AdmissionDecision::NewServer(
        holders.iter().map(|m| m.peer.id).collect(),
    ))
}

/// Returns the highest cluster version that a server supports. Defaults to 1 if the server does not report a version.
pub(crate) fn supported_version(announced: u32) -> u32 {
    announced.max(1)
}

fn known_member(
    request: &v1::JoinRequest,
    known: &RaftMember,
) -> Result<AdmissionDecision, String> {
    let bound = &known.peer.public_key;
    if !bound.is_empty() && !request.public_key.is_empty() && *bound != request.public_key {
        return Err(format!(
            "join.other_key: Raft id {} is bound to the key of {} ({}), {} at {} has another; if its raft/server-key.pem was lost, move its raft folder away: it then joins as a new server",
            known.peer.id, known.peer.name, known.peer.address, request.node_name, request.address
        ));
    }
    if known.peer.address == request.address {
        Ok(AdmissionDecision::SameAddress)
    } else {
        Ok(AdmissionDecision::NewAddress)
    }
}

/// Checks whether a new server may replace `holder`, an existing member with the same node name.
///
/// A server that lost its data rejoins with a new Raft id and an empty log. Its old id would remain a voter that never
/// responds, which weakens the quorum. The only way to distinguish this case from a duplicate node name is that the old
/// id is unresponsive in both Raft and gossip.
fn check_replaceable(
    request: &v1::JoinRequest,
    holder: &RaftMember,
    cluster_view: &ClusterSnapshot<'_>,
) -> Result<(), String> {
    let clash = |why: &str| {
        Err(format!(
            "join.name_taken: the name {:?} belongs to the server at {}, which {why}; the server at {} cannot have it: give it another node_name, or stop the first server and wait a moment",
            request.node_name, holder.peer.address, request.address
        ))
    };
    if request.last_log_index > 0 {
        return Err(format!(
            "join.replaced: {} at {} has the log of a server that was replaced by the one at {}; start it with an empty data_dir or another node_name",
            request.node_name, request.address, holder.peer.address
        ));
    }
    if holder.peer.id == cluster_view.me {
        return clash("leads this cluster");
    }
    let alive = |s: &&PoolServer| s.raft_id == holder.peer.id && s.alive;
    if cluster_view.pool.iter().any(|s| alive(&s)) {
        return clash("is alive in the gossip pool");
    }
    if holder.last_contact.unwrap_or(cluster_view.leading_for) < cluster_view.silent_after {
        return clash("answered the leader a moment ago");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use weft_raft::Peer;

    use super::*;

    const SILENT: Duration = Duration::from_secs(60);

    fn id(n: u128) -> RaftId {
        RaftId(uuid::Uuid::from_u128(n))
    }

    fn member(n: u128, silent_for: Option<Duration>) -> RaftMember {
        RaftMember {
            peer: Peer {
                id: id(n),
                name: format!("s{n}"),
                address: format!("127.0.0.{n}:8300"),
                public_key: Bytes::from(format!("key {n}")),
            },
            voter: true,
            incoming: false,
            matched: None,
            matched_term: None,
            last_contact: silent_for,
        }
    }

    /// Returns four members: 1 is the leader, 2 is responsive, 3 has been unresponsive for a long time, and 4 has never
    /// responded.
    fn members() -> Vec<RaftMember> {
        let now = Duration::from_millis(10);
        vec![
            member(1, Some(Duration::ZERO)),
            member(2, Some(now)),
            member(3, Some(SILENT)),
            member(4, None),
        ]
    }

    fn pool(alive: &[u128]) -> Vec<PoolServer> {
        let server = |n: &u128| PoolServer {
            raft_id: id(*n),
            name: format!("s{n}"),
            address: format!("127.0.0.{n}:8300"),
            expect: None,
            read_replica: false,
            alive: true,
            left: false,
        };
        alive.iter().map(server).collect()
    }

    /// Builds a join request for node `name` with Raft id `n` and a unique address.
    fn join_request(n: u128, name: &str) -> (RaftId, v1::JoinRequest) {
        let request = v1::JoinRequest {
            node_name: name.into(),
            address: format!("127.0.0.{n}:8300"),
            datacenter: "dc1".into(),
            public_key: Bytes::from(format!("key {n}")),
            cluster_version_max: 2,
            ..v1::JoinRequest::default()
        };
        (id(n), request)
    }

    fn evaluate(
        id: RaftId,
        request: &v1::JoinRequest,
        alive: &[u128],
        leading_for: Duration,
    ) -> Result<AdmissionDecision, String> {
        let members = members();
        let pool = pool(alive);
        let cluster_view = ClusterSnapshot {
            me: members[0].peer.id,
            datacenter: "dc1",
            cluster_id: "ours",
            cluster_version: 2,
            recoveries: 1,
            members: &members,
            pool: &pool,
            leading_for,
            silent_after: SILENT_AFTER,
        };
        decide_admission(request, id, &cluster_view)
    }

    #[test]
    fn node_name_can_be_taken_over_only_from_unresponsive_member() {
        for (name, alive, leading_for, expected) in [
            (
                "s9",
                &[][..],
                SILENT,
                Ok(AdmissionDecision::NewServer(vec![])),
            ),
            ("s1", &[], SILENT, Err("leads this cluster")),
            ("s2", &[], SILENT, Err("answered the leader a moment ago")),
            (
                "s3",
                &[],
                SILENT,
                Ok(AdmissionDecision::NewServer(vec![id(3)])),
            ),
            ("s3", &[3], SILENT, Err("alive in the gossip pool")),
            (
                "s4",
                &[],
                SILENT,
                Ok(AdmissionDecision::NewServer(vec![id(4)])),
            ),
            ("s4", &[], Duration::ZERO, Err("a moment ago")),
        ] {
            let (id, request) = join_request(9, name);
            let found = evaluate(id, &request, alive, leading_for);
            match expected {
                Ok(expected) => assert_eq!(found, Ok(expected), "{name} {alive:?}"),
                Err(text) => {
                    let error_text = found.unwrap_err();
                    assert!(error_text.contains(text), "{name} {alive:?}: {error_text}");
                    let old = format!("127.0.0.{}:8300", &name[1..]);
                    for part in ["join.name_taken", "127.0.0.9:8300", &old, "node_name"] {
                        assert!(error_text.contains(part), "{error_text}");
                    }
                }
            }
        }
    }

    #[test]
    fn server_with_log_is_admitted_only_if_log_is_from_this_cluster() {
        let with_log = |n, name, cluster: &str| {
            let (id, mut request) = join_request(n, name);
            request.last_log_index = 7;
            request.recoveries = 1;
            request.cluster_id = cluster.into();
            evaluate(id, &request, &[], SILENT)
        };
        let refused = |found: Result<AdmissionDecision, String>| found.unwrap_err();
        assert!(refused(with_log(9, "s9", "")).contains("join.log_of_unknown_cluster"));
        assert!(refused(with_log(9, "s9", "theirs")).contains("join.other_cluster"));
        assert!(refused(with_log(2, "s2", "theirs")).contains("join.other_cluster"));
        assert!(refused(with_log(9, "s3", "ours")).contains("join.replaced"));
        let (id, mut before) = join_request(9, "s9");
        before.last_log_index = 7;
        before.cluster_id = "ours".into();
        let error_text = refused(evaluate(id, &before, &[], SILENT));
        assert!(error_text.contains("join.before_recovery"), "{error_text}");
        before.last_log_index = 0;
        assert!(
            evaluate(id, &before, &[], SILENT).is_ok(),
            "an empty log is of no history"
        );
        let returned = with_log(9, "s9", "ours");
        assert_eq!(
            returned,
            Ok(AdmissionDecision::NewServer(vec![])),
            "it had been removed"
        );
        assert_eq!(
            with_log(2, "s2", ""),
            Ok(AdmissionDecision::SameAddress),
            "not applied yet"
        );
    }

    #[test]
    fn server_with_too_old_cluster_version_is_rejected() {
        let (id, mut request) = join_request(9, "s9");
        for (announced, let_in) in [(0, false), (1, false), (2, true), (3, true)] {
            request.cluster_version_max = announced;
            let found = evaluate(id, &request, &[], SILENT);
            assert_eq!(found.is_ok(), let_in, "{announced}: {found:?}");
        }
    }

    #[test]
    fn member_may_change_address_but_not_key() {
        let (id, mut request) = join_request(2, "s2");
        request.address = "127.0.0.77:8300".into();
        assert_eq!(
            evaluate(id, &request, &[2], SILENT),
            Ok(AdmissionDecision::NewAddress)
        );
        request.public_key = Bytes::from_static(b"another");
        let error_text = evaluate(id, &request, &[2], SILENT).unwrap_err();
        assert!(error_text.contains("join.other_key"), "{error_text}");
        request.public_key = Bytes::new();
        assert!(
            evaluate(id, &request, &[2], SILENT).is_ok(),
            "keyless: -dev"
        );
    }
}
