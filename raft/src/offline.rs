//! Inspects the data of a stopped server and replaces its membership without a quorum.
//!
//! To replace the membership, the whole log is applied, a snapshot with the new membership is written, and the log is
//! purged. The term, the vote and the indexes are preserved and no entry is rewritten. Servers that are recovered in
//! the same way therefore remain consistent, and the server with the longest log wins the election.
//!
//! `weft recover` and the operator decide which servers to keep and whether that is safe.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc;

use crate::error::RaftStartError;
use crate::log::{LogPosition, LogStore};
use crate::peer::Peer;
use crate::snapshot::SnapshotStore;
use crate::startup::{self, RecoveredMachine};
use crate::state_machine::StateMachine;
use crate::types::{
    LogId, RaftMembership, SnapshotMeta, StoredMembership, decode_vote, from_position, term_of,
};

/// A stopped server's log and snapshots, completely applied to a state machine.
pub struct OfflineServer<M> {
    store: Arc<dyn LogStore>,
    snapshots: SnapshotStore,
    machine: M,
    last: LogId,
    recovered: RecoveredMachine,
}

/// Summary of the Raft state on a stopped server's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OfflineSurvey {
    /// Term of the server's last vote.
    pub term: u64,
    /// Index of the last log entry. When comparing two logs, the log with the higher (term, index) contains all
    /// committed entries of the other log.
    pub last_index: u64,
    /// Term of the last log entry.
    pub last_term: u64,
    /// Commit index as of the server's last sync. Later entries may also be committed.
    pub committed: u64,
    /// Index of the last entry covered by a snapshot, or 0 if there is no snapshot.
    pub snapshot: u64,
    /// The newest membership in the log, committed or not.
    pub members: Vec<SurveyedMember>,
}

/// A member in the membership of a stopped server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurveyedMember {
    pub peer: Peer,
    /// True if the member is a voter.
    pub voter: bool,
}

impl<M: StateMachine> OfflineServer<M> {
    /// Applies the snapshot in `snapshot_dir` and all entries in `store` to `machine`, including entries that are not
    /// known to be committed. Returns `None` if there is no log.
    ///
    /// The data must not be in use by another process. On failure, returns a [`RaftStartError`] and changes nothing.
    pub fn open(
        store: Arc<dyn LogStore>,
        snapshot_dir: Option<PathBuf>,
        mut machine: M,
    ) -> Result<Option<Self>, RaftStartError> {
        let Some(end) = store.state().last else {
            return Ok(None);
        };
        let snapshots =
            SnapshotStore::open(snapshot_dir).map_err(start_error("open the snapshots"))?;
        let recovered =
            startup::recover_through(store.as_ref(), &snapshots, &mut machine, Some(end))?;
        let last = recovered.applied.max(Some(from_position(end)));
        Ok(last.map(|last| Self {
            store,
            snapshots,
            machine,
            last,
            recovered,
        }))
    }

    /// Summarizes the data on disk. Fails if the saved vote cannot be decoded.
    pub fn survey(&self) -> Result<OfflineSurvey, RaftStartError> {
        let state = self.store.state();
        let vote = state.vote.as_ref().map(decode_vote).transpose();
        let vote = vote.map_err(start_error("read the vote"))?;
        let membership = self.recovered.membership.membership();
        let voters: BTreeSet<_> = membership.voter_ids().collect();
        let members = membership.nodes().map(|(id, node)| SurveyedMember {
            peer: Peer::new(*id, node.clone()),
            voter: voters.contains(id),
        });
        Ok(OfflineSurvey {
            term: vote.map_or(0, |vote| vote.leader_id.term),
            last_index: self.last.index,
            last_term: term_of(&self.last),
            committed: state.committed.map_or(0, |position| position.index),
            snapshot: self
                .snapshots
                .current()
                .and_then(|stored| stored.meta.last_log_id)
                .map_or(0, |id| id.index),
            members: members.collect(),
        })
    }

    /// Returns the state machine, with the whole log applied.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the state machine mutably, so that it can be changed before [`Self::rewrite`].
    pub fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }

    /// Replaces the membership with `members` and saves the current state machine as a snapshot at the end of the log.
    /// The change is durable when this returns.
    ///
    /// Returns a [`RaftStartError`] on failure. The change is atomic and takes effect when the snapshot is renamed into
    /// place.
    pub fn rewrite(mut self, members: Vec<SurveyedMember>) -> Result<(), RaftStartError> {
        let voters: BTreeSet<_> = members
            .iter()
            .filter(|member| member.voter)
            .map(|member| member.peer.id)
            .collect();
        let nodes: BTreeMap<_, _> = members
            .into_iter()
            .map(|member| (member.peer.id, member.peer.into_node()))
            .collect();
        let membership = RaftMembership::new(vec![voters], nodes)
            .map_err(|cause| RaftStartError::Raft(cause.to_string()))?;
        let meta = SnapshotMeta {
            last_log_id: Some(self.last),
            last_membership: StoredMembership::new(Some(self.last), membership),
        };
        let frozen = self.machine.freeze();
        self.snapshots
            .write(meta, |to| frozen.write(to))
            .map_err(start_error("write the snapshot"))?;
        self.purge_log().map_err(start_error("shorten the log"))
    }

    /// Purges the whole log, which the snapshot covers.
    fn purge_log(&self) -> io::Result<()> {
        let up_to = LogPosition {
            term: term_of(&self.last),
            leader: 0,
            index: self.last.index,
        };
        let (done, flushed) = mpsc::channel();
        self.store.purge(
            up_to,
            Box::new(move |result| {
                // The send cannot fail, because the receiver is awaited below.
                let _ = done.send(result);
            }),
        )?;
        flushed
            .recv()
            .map_err(|_| io::Error::other("the log store dropped a purge without an answer"))?
    }
}

fn start_error(what: &'static str) -> impl FnOnce(io::Error) -> RaftStartError {
    move |cause| RaftStartError::Io {
        what: what.to_owned(),
        cause,
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::log::{WalOptions, WriteAheadLog};
    use crate::world::{Journal, Options, Recorder, World, id};

    fn open(world: &World, n: usize) -> (OfflineServer<Recorder>, Arc<Mutex<Journal>>) {
        let dir = world.dir(n);
        let store = WriteAheadLog::open_dir(&dir.join("wal"), WalOptions::default()).unwrap();
        let journal = Arc::new(Mutex::new(Journal::default()));
        let offline = OfflineServer::open(
            Arc::new(store),
            Some(dir.join("snapshots")),
            Recorder(journal.clone()),
        );
        (offline.unwrap().unwrap(), journal)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn single_survivor_keeps_all_entries_after_membership_rewrite() {
        let options = Options {
            on_disk: true,
            ..Options::default()
        };
        let mut world = World::cluster(3, options).await;
        let leader = world.leader().await;
        let mut last = 0;
        for n in 0..20 {
            last = world.put(&format!("x{n}")).await;
        }
        let kept = (leader + 1) % 3;
        world.assert_in_sync(kept, leader, last).await;
        for n in 0..3 {
            world.stop(n).await;
        }
        let (offline, journal) = open(&world, kept);
        let survey = offline.survey().unwrap();
        assert_eq!(survey.members.len(), 3);
        assert!(survey.members.iter().all(|member| member.voter));
        assert!(survey.last_index >= last);
        assert!(survey.term >= survey.last_term && survey.last_term > 0);
        assert_eq!(journal.lock().0.len(), 20);
        let own = survey.members.into_iter();
        let own: Vec<_> = own.filter(|member| member.peer.id == id(kept)).collect();
        offline.rewrite(own).unwrap();

        world.start(kept).unwrap();
        let led = world
            .wait_status(kept, "to lead alone", |status| {
                status.role == crate::RaftRole::Leader
            })
            .await;
        assert_eq!(led.members.len(), 1);
        assert!(led.term > survey.term, "terms go on");
        let applied = world.node(kept).propose("y".into()).await.unwrap();
        assert!(applied.index > survey.last_index, "indexes go on");
        assert_eq!(applied.reply, "21", "nothing was lost");
    }
}
