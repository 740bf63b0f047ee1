//! Adds servers to the cluster and removes them during a run.
//!
//! Tracks the desired set of servers and applies the membership changes needed to reach it. A server number is never
//! reused, because its Raft ID belongs to a log that has been deleted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use tokio::time::sleep;
use weft_raft::{RaftId, RaftNodeStatus};

use super::network::SimulatedNetwork;
use super::run::ClusterRun;
use super::server::{number_of, peer};

/// Minimum and maximum size of the desired server set.
const WANTED: (usize, usize) = (3, 5);
/// The machine that sends membership change requests.
const OPERATOR: u64 = 2_000;
const STEP_INTERVAL: Duration = Duration::from_millis(300);
const STEP_LIMIT: Duration = Duration::from_secs(5);
/// Maximum number of log entries that a learner may lag behind when it is promoted to voter.
const LAG_MAX: u64 = 100;

/// The desired set of servers, by number. Clones share the same set.
#[derive(Clone, Default)]
pub(super) struct WantedServers(Arc<Mutex<BTreeSet<u64>>>);

impl WantedServers {
    /// Returns `true` if exactly these servers are voters and no membership change is in progress.
    pub(super) fn are_members(&self, network: &SimulatedNetwork) -> bool {
        let wanted = self.0.lock();
        leader_status(network).is_some_and(|(_, status)| {
            let voters = status.members.iter().filter(|member| member.voter);
            let voters: BTreeSet<_> = voters.filter_map(|it| number_of(&it.peer)).collect();
            is_settled(&status) && status.members.len() == wanted.len() && voters == *wanted
        })
    }
}

/// A single membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MembershipStep {
    Settle,
    Add(u64),
    Promote(RaftId),
    Remove(RaftId),
}

/// Returns the leader and its status, or `None` if no server in the highest known term is the leader.
pub(super) fn leader_status(network: &SimulatedNetwork) -> Option<(u64, Arc<RaftNodeStatus>)> {
    let servers = network.servers().into_iter();
    let statuses = servers.map(|(number, server)| (number, server.raft.status()));
    let newest = statuses.max_by_key(|(_, status)| (status.term, status.is_leader()));
    newest.filter(|(_, status)| status.is_leader())
}

fn is_settled(status: &RaftNodeStatus) -> bool {
    status.membership_settled && !status.joint
}

fn next_step(status: &RaftNodeStatus, wanted: &BTreeSet<u64>) -> Option<MembershipStep> {
    if status.joint {
        return Some(MembershipStep::Settle);
    }
    for number in wanted {
        let id = peer(*number).id;
        let Some(member) = status.members.iter().find(|it| it.peer.id == id) else {
            return Some(MembershipStep::Add(*number));
        };
        let is_close = |matched| matched + LAG_MAX >= status.last_log;
        if !member.voter && member.matched.is_some_and(is_close) {
            return Some(MembershipStep::Promote(id));
        }
    }
    let is_wanted = |number| wanted.contains(&number);
    let mut members = status.members.iter();
    let unwanted = members.find(|it| !number_of(&it.peer).is_some_and(is_wanted))?;
    // Remove a voter only if enough voters remain. A learner does not count as a replacement yet.
    let voters = status.members.iter().filter(|member| member.voter).count();
    let may_go = !unwanted.voter || voters > WANTED.0;
    may_go.then_some(MembershipStep::Remove(unwanted.peer.id))
}

/// Reconciles the membership with the desired set of servers, one step at a time. Runs until the simulation ends.
pub(super) async fn reconcile_members(network: SimulatedNetwork, wanted: WantedServers) {
    loop {
        sleep(STEP_INTERVAL).await;
        let Some((leader, status)) = leader_status(&network) else {
            continue;
        };
        let Some(step) = next_step(&status, &wanted.0.lock()) else {
            continue;
        };
        let changed = network.call(OPERATOR, leader, STEP_LIMIT, move |leader| async move {
            match step {
                MembershipStep::Settle => leader.raft.settle_membership().await,
                MembershipStep::Add(number) => leader.raft.add_learner(peer(number)).await,
                MembershipStep::Promote(id) => leader.raft.promote(id).await,
                MembershipStep::Remove(id) => leader.raft.remove(id).await,
            }
        });
        // Ignore the result, because the next iteration reads the status again.
        changed.await.ok();
    }
}

impl ClusterRun {
    /// Occasionally adds a server to the desired set or removes a server from it.
    pub(super) async fn change_wanted_servers(&mut self) -> Result<(), String> {
        self.remove_former_members();
        if !self.rng.random_bool(0.2) || !self.wanted.are_members(&self.network) {
            return Ok(());
        }
        let count = self.wanted.0.lock().len();
        self.report.faults.member_changes += 1;
        if count <= WANTED.0 || count < WANTED.1 && self.rng.random_bool(0.5) {
            let number = self.next_server;
            self.next_server += 1;
            return self.add_server(number).await;
        }
        let number = self.network.random_server(&mut self.rng);
        self.wanted.0.lock().remove(&number);
        Ok(())
    }

    pub(super) async fn add_server(&mut self, number: u64) -> Result<(), String> {
        self.start(number).await?;
        self.wanted.0.lock().insert(number);
        Ok(())
    }

    /// Publishes the current list of servers to clients and servers, as gossip would.
    pub(super) fn announce_servers(&self) {
        let numbers: Vec<u64> = self.disks.keys().copied().collect();
        let pool: BTreeSet<RaftId> = numbers.iter().map(|number| peer(*number).id).collect();
        self.network.set_known(numbers);
        for (_, server) in self.network.servers() {
            server.raft.set_pool(pool.clone());
        }
    }

    /// Stops servers that are no longer members, and deletes their data.
    pub(super) fn remove_former_members(&mut self) {
        let Some((_, status)) = leader_status(&self.network) else {
            return;
        };
        if !is_settled(&status) {
            return;
        }
        let members = status.members.iter().map(|member| &member.peer);
        let members: BTreeSet<u64> = members.filter_map(number_of).collect();
        let wanted = self.wanted.0.lock().clone();
        let is_former = |number: &u64| !members.contains(number) && !wanted.contains(number);
        let former: Vec<u64> = self.disks.keys().copied().filter(is_former).collect();
        for number in former {
            if let Some(server) = self.network.disconnect(number, false) {
                server.process.kill();
            }
            self.disks.remove(&number);
            let leave_task = self.gossip.clone().leave(number);
            self.scheduler.process(number).spawn(leave_task);
            self.network.record("removed", &[number]);
            self.announce_servers();
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_raft::RaftMember;

    use super::*;

    #[test]
    fn new_server_is_promoted_before_old_server_is_removed() {
        let member = |number, voter| RaftMember {
            peer: peer(number),
            voter,
            matched: Some(1_000),
            ..RaftMember::default()
        };
        let mut status = RaftNodeStatus {
            last_log: 1_000,
            members: vec![member(0, true), member(1, true), member(2, true)],
            ..RaftNodeStatus::default()
        };
        let wanted = BTreeSet::from([1, 2, 3]);
        assert_eq!(next_step(&status, &wanted), Some(MembershipStep::Add(3)));
        status.members.push(member(3, false));
        let promote = MembershipStep::Promote(peer(3).id);
        assert_eq!(next_step(&status, &wanted), Some(promote));
        status.last_log = 2_000;
        assert_eq!(next_step(&status, &wanted), None, "it lags");
        status.members[3].voter = true;
        let remove = MembershipStep::Remove(peer(0).id);
        assert_eq!(next_step(&status, &wanted), Some(remove));
        status.joint = true;
        assert_eq!(next_step(&status, &wanted), Some(MembershipStep::Settle));
    }
}
