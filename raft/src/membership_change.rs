//! Membership changes and leadership transfer.
//!
//! Each membership operation maps to one joint consensus change. Which servers should be members is decided by
//! autopilot or an operator.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ClientWriteError, RaftError};

use crate::error::ChangeError;
use crate::net::OpenraftHandle;
use crate::node::{RaftNode, RaftNodeInner};
use crate::peer::{Peer, RaftId, RaftServerData};
use crate::runtime::spawn_on;
use crate::status::{RaftNodeStatus, RaftRole};
use crate::types::Types;

type MembershipChanges = ChangeMembers<RaftId, RaftServerData>;

/// Timeout for a membership change. Joint consensus needs two commits, and a follower may have to catch up first.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

impl RaftNode {
    /// Adds `peer` as a non-voting learner and starts replicating the log to it. [`crate::RaftMember::matched`] reports
    /// its progress.
    ///
    /// Returns a [`ChangeError`] on failure.
    pub async fn add_learner(&self, peer: Peer) -> Result<(), ChangeError> {
        self.change(
            ChangeMembers::AddNodes(BTreeMap::from([(peer.id, peer.into_node())])),
            true,
        )
        .await
    }

    /// Promotes a learner to a voter.
    ///
    /// Returns [`ChangeError::Refused`] if `id` is not a member.
    pub async fn promote(&self, id: RaftId) -> Result<(), ChangeError> {
        self.change(ChangeMembers::AddVoterIds(BTreeSet::from([id])), true)
            .await
    }

    /// Demotes a voter to a learner.
    ///
    /// Returns [`ChangeError::Refused`] if `id` is the last voter.
    pub async fn demote(&self, id: RaftId) -> Result<(), ChangeError> {
        self.change(ChangeMembers::RemoveVoters(BTreeSet::from([id])), true)
            .await
    }

    /// Removes a voter or learner from the cluster. The removed ID must never be reused with an empty log.
    ///
    /// Returns [`ChangeError::Refused`] if `id` is the last voter or is not a member.
    pub async fn remove(&self, id: RaftId) -> Result<(), ChangeError> {
        let member = self.member(id)?;
        if member.voter {
            self.change(ChangeMembers::RemoveVoters(BTreeSet::from([id])), false)
                .await
        } else {
            self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id])), true)
                .await
        }
    }

    /// Updates the address of member `id`. The member is still authenticated by the same public key.
    ///
    /// Returns [`ChangeError::Refused`] if `id` is not a member.
    pub async fn update_address(&self, id: RaftId, address: String) -> Result<(), ChangeError> {
        self.update(Peer {
            address,
            ..self.member(id)?.peer
        })
        .await
    }

    /// Updates the node name of member `id`. See also [`Self::update_address`].
    pub async fn rename(&self, id: RaftId, name: String) -> Result<(), ChangeError> {
        self.update(Peer {
            name,
            ..self.member(id)?.peer
        })
        .await
    }

    async fn update(&self, peer: Peer) -> Result<(), ChangeError> {
        let nodes = BTreeMap::from([(peer.id, peer.into_node())]);
        self.change(ChangeMembers::SetNodes(nodes), true).await
    }

    /// Completes a joint consensus change that was interrupted by a leader failure or a timeout. Only the new voter set
    /// remains in effect. Voters outside that set are removed from the cluster, as with [`Self::remove`].
    ///
    /// Returns [`ChangeError::Refused`] if another change is in progress on this server.
    pub async fn settle_membership(&self) -> Result<(), ChangeError> {
        let Some(alone) = MembershipChangeGuard::begin_exclusive(&self.inner) else {
            return Err(ChangeError::Refused(
                "another membership change is in progress".into(),
            ));
        };
        // An empty change makes openraft leave joint consensus and keep only the new voter set.
        self.change_as(alone, ChangeMembers::AddVoterIds(BTreeSet::new()), false)
            .await
    }

    /// Transfers leadership to `to`, or by default to the most up-to-date voter, and waits until this server follows
    /// the new leader.
    ///
    /// Returns [`ChangeError::Refused`] if no voter can take over. In that case this server remains the leader.
    pub async fn transfer_leader(&self, to: Option<RaftId>) -> Result<(), ChangeError> {
        let status = self.status();
        if status.role != RaftRole::Leader {
            return Err(ChangeError::NotLeader {
                leader: status.leader.clone(),
            });
        }
        let to = successor(&status, to)?;
        let mut watch = self.watch_status();
        let leadership = self.inner.leadership.clone();
        self.on_raft(move |raft| async move {
            // Revoke the lease first, because the new leader is elected without waiting for the lease to expire.
            leadership.end_lease();
            raft.trigger()
                .transfer_leader(to)
                .await
                .map_err(|fatal| ChangeError::Stopped(fatal.to_string()))
        })
        .await?;
        let changed =
            watch.wait_for(|status| status.leader.as_ref().is_some_and(|leader| leader.id == to));
        match tokio::time::timeout(TRANSFER_TIMEOUT, changed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ChangeError::Stopped("shut down".into())),
            Err(_) => Err(ChangeError::Unknown(format!(
                "{to} did not take over within {TRANSFER_TIMEOUT:?}"
            ))),
        }
    }

    fn member(&self, id: RaftId) -> Result<crate::status::RaftMember, ChangeError> {
        let status = self.status();
        let member = status
            .members
            .iter()
            .find(|member| member.peer.id == id)
            .cloned();
        member.ok_or_else(|| ChangeError::Refused(format!("{id} is not a member")))
    }

    async fn change(
        &self,
        changes: MembershipChanges,
        keep_as_learner: bool,
    ) -> Result<(), ChangeError> {
        self.change_as(
            MembershipChangeGuard::begin(&self.inner),
            changes,
            keep_as_learner,
        )
        .await
    }

    async fn change_as(
        &self,
        changing: MembershipChangeGuard,
        changes: MembershipChanges,
        keep_as_learner: bool,
    ) -> Result<(), ChangeError> {
        self.on_raft(move |raft| async move {
            let inner = &changing.0;
            let change = raft.change_membership(changes, keep_as_learner);
            let Ok(changed) = tokio::time::timeout(CHANGE_TIMEOUT, change).await else {
                return Err(ChangeError::Unknown(format!(
                    "not committed within {CHANGE_TIMEOUT:?}"
                )));
            };
            changed.map(drop).map_err(|error| match error {
                RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
                    ChangeError::NotLeader {
                        leader: inner.other_leader(forward),
                    }
                }
                other => change_error(other),
            })
        })
        .await
    }

    /// Runs `work` on the Raft runtime, since openraft's waits need its timers.
    async fn on_raft<T, F>(&self, work: impl FnOnce(OpenraftHandle) -> F) -> Result<T, ChangeError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ChangeError>> + Send + 'static,
    {
        let running = spawn_on(&self.inner.runtime, work(self.inner.raft.clone()));
        running
            .await
            .unwrap_or_else(|_| Err(ChangeError::Stopped("shut down".into())))
    }
}

/// Marks a membership change as in progress on this server, so that [`RaftNode::settle_membership`] does not interfere
/// with it.
struct MembershipChangeGuard(Arc<RaftNodeInner>);

impl MembershipChangeGuard {
    fn begin(inner: &Arc<RaftNodeInner>) -> Self {
        inner.changing.fetch_add(1, Ordering::Relaxed);
        Self(inner.clone())
    }

    /// Begins a change, or returns `None` if another change is in progress.
    fn begin_exclusive(inner: &Arc<RaftNodeInner>) -> Option<Self> {
        let counted: &AtomicUsize = &inner.changing;
        let first = counted.compare_exchange(0, 1, Ordering::Relaxed, Ordering::Relaxed);
        first.ok().map(|_| Self(inner.clone()))
    }
}

impl Drop for MembershipChangeGuard {
    fn drop(&mut self) {
        self.0.changing.fetch_sub(1, Ordering::Relaxed);
    }
}

fn change_error(error: RaftError<Types, ClientWriteError<Types>>) -> ChangeError {
    match error {
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
            ChangeError::Unknown(error.to_string())
        }
        RaftError::APIError(error) => ChangeError::Refused(error.to_string()),
        RaftError::Fatal(fatal) => ChangeError::Stopped(fatal.to_string()),
    }
}

fn successor(status: &RaftNodeStatus, to: Option<RaftId>) -> Result<RaftId, ChangeError> {
    let mut others = status
        .members
        .iter()
        .filter(|member| member.voter && member.peer.id != status.id);
    let chosen = match to {
        Some(to) => others.find(|member| member.peer.id == to),
        None => others.max_by_key(|member| member.matched),
    };
    let chosen = chosen.ok_or_else(|| {
        ChangeError::Refused("there is no other voter to transfer leadership to".into())
    })?;
    Ok(chosen.peer.id)
}

#[cfg(test)]
mod tests {
    use openraft::async_runtime::watch::WatchReceiver as _;
    use openraft::entry::RaftPayload as _;

    use super::*;
    use crate::types::{RaftMembership, Types};
    use crate::world::{Options, World, id};

    /// Starts removing `removed` but stops in joint consensus, which simulates a leader that fails between the two steps.
    async fn start_joint_removal(world: &World, leader: usize, removed: RaftId) {
        let raft = world.node(leader).inner.raft.clone();
        let before = raft.metrics().borrow_watched().membership_config.clone();
        let voters: BTreeSet<RaftId> = before.membership().voter_ids().collect();
        let remaining = voters.iter().copied().filter(|id| *id != removed).collect();
        let nodes: BTreeMap<_, _> = before
            .membership()
            .nodes()
            .map(|(id, node)| (*id, node.clone()))
            .collect();
        let joint = RaftMembership::new(vec![voters, remaining], nodes).unwrap();
        let blank = openraft::alias::PayloadOf::<Types>::blank();
        raft.append_membership(joint, blank, []).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn settle_membership_completes_change_interrupted_by_leader_failure() {
        let mut world = World::cluster(4, Options::default()).await;
        let old = world.leader().await;
        world.put("x").await;
        let removed = (old + 1) % 4;
        start_joint_removal(&world, old, id(removed)).await;
        for n in 0..4 {
            world.wait_status(n, "joint", |status| status.joint).await;
        }
        world.stop(old).await;

        let new = world.leader_except(old).await;
        world.put("y").await;
        assert!(world.node(new).status().joint, "electing settles nothing");
        world.node(new).settle_membership().await.unwrap();
        let settled = |status: &Arc<RaftNodeStatus>| !status.joint && status.membership_settled;
        let status = world.wait_status(new, "settled", settled).await;
        let members: BTreeSet<_> = status.members.iter().map(|m| m.peer.id).collect();
        let expected: BTreeSet<_> = (0..4).filter(|n| *n != removed).map(id).collect();
        assert_eq!(members, expected);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn settle_membership_is_rejected_while_change_is_in_progress() {
        let world = World::cluster(1, Options::default()).await;
        let making = MembershipChangeGuard::begin(&world.node(0).inner);
        let refused = world.node(0).settle_membership().await.unwrap_err();
        assert_eq!(refused.reason(), "raft_change_refused");
        drop(making);
        world.node(0).settle_membership().await.unwrap();
    }
}
