//! Builds this node's state for a state exchange and merges the state received from peers.
//!
//! An active member is never marked as failed based only on a peer's state. It becomes a suspect instead, and local
//! probing decides.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use foca::{Identity as _, State};

use super::{GossipCore, MembershipPhase};
use crate::error::GossipError;
use crate::member::GossipMemberStatus;
use crate::member::is_server;
use crate::swim_identity::{NodeId, SwimIdentity};
use crate::wire::{GossipNotice, StateRow, SyncState, WireStatus, lock};

/// Maximum number of rows for which a received state is passed to foca without first filtering out unchanged rows.
const SMALL_STATE_ROWS: usize = 16;

impl GossipCore {
    /// Returns this node's full state for a state exchange.
    #[must_use]
    pub fn sync_state(&self, now: Duration) -> SyncState {
        let own = self.swim.identity();
        let states: BTreeMap<NodeId, u16> = self
            .swim
            .iter_membership_state()
            .map(|m| (m.id().id, m.incarnation()))
            .collect();
        let mut rows = vec![self.own_row()];
        rows.extend(
            self.table
                .records()
                .filter(|r| r.peer.id != own.id)
                .map(|r| StateRow {
                    peer: r.peer.clone(),
                    swim_incarnation: states.get(&r.peer.id).copied().unwrap_or_default(),
                    status: match r.member.status {
                        GossipMemberStatus::Alive => WireStatus::Alive,
                        GossipMemberStatus::Leaving => WireStatus::Leaving,
                        GossipMemberStatus::Left => WireStatus::Left,
                        GossipMemberStatus::Failed => WireStatus::Failed,
                    },
                    down_seconds: if r.member.status.is_active() {
                        0
                    } else {
                        r.down_for(now).as_secs()
                    },
                    tags_version: r.tags_version(),
                    tags: r.member.tags.clone(),
                }),
        );
        SyncState {
            datacenter: self.config.datacenter.clone(),
            rows,
            events: lock(&self.shared).events.exchange_state(),
        }
    }

    pub(super) fn own_row(&self) -> StateRow {
        StateRow {
            peer: self.swim.identity().clone(),
            swim_incarnation: 0,
            status: if self.phase == MembershipPhase::Running {
                WireStatus::Alive
            } else {
                WireStatus::Leaving
            },
            down_seconds: 0,
            tags_version: self.tags_version,
            tags: self.tags.clone(),
        }
    }

    /// Returns the reduced state sent to a node of a different datacenter or cluster. It contains this node's row and,
    /// within the same datacenter, the rows of live servers, which let a client agent detect a replacement cluster.
    pub(super) fn state_for_foreign_node(&self, now: Duration, datacenter: &str) -> SyncState {
        let mut state = self.sync_state(now);
        let own = state.rows[0].peer.id;
        let is_neighbor = datacenter == self.config.datacenter;
        let is_live_server =
            |row: &StateRow| row.status == WireStatus::Alive && is_server(&row.tags);
        state
            .rows
            .retain(|row| row.peer.id == own || (is_neighbor && is_live_server(row)));
        state.events = Default::default();
        state
    }

    /// Merges a peer's state. If the peer reports an active member as failed, that member only becomes a suspect
    /// locally.
    ///
    /// Fails with [`GossipError::Datacenter`] or [`GossipError::Cluster`] on a mismatch, with
    /// [`GossipError::Ourselves`] if the peer is this node, or if the state is malformed.
    pub fn merge(
        &mut self,
        now: Duration,
        from: SocketAddr,
        state: SyncState,
    ) -> Result<(), GossipError> {
        self.set_time(now);
        let Some(sender) = state.rows.first() else {
            return Err(GossipError::Frame {
                peer: from,
                reason: "malformed",
            });
        };
        if state.datacenter != self.config.datacenter {
            return Err(GossipError::Datacenter {
                name: sender.peer.name.clone(),
                peer: from,
                theirs: state.datacenter,
                ours: self.config.datacenter.clone(),
            });
        }
        if sender.peer == *self.swim.identity() {
            return Err(GossipError::Ourselves { peer: from });
        }
        if !self.config.allowed_networks.contains(sender.peer.address) {
            return Err(GossipError::Network {
                peer: sender.peer.address,
            });
        }
        if self.phase == MembershipPhase::Left {
            return Ok(());
        }
        self.check_cluster(now, from, &state)?;
        // Do not re-gossip anything on the initial join, because the rest of the pool already has this state.
        let should_relay = self.swim.num_members() > 0;
        // foca's member lookup is linear, so for a large state, pass it only the rows that contain changes.
        let large = state.rows.len() > SMALL_STATE_ROWS;
        let swim_members: BTreeMap<NodeId, foca::Member<SwimIdentity>> = self
            .swim
            .iter_membership_state()
            .filter(|_| large)
            .map(|m| (m.id().id, m.clone()))
            .collect();
        // Merge only the first row for each node. Conflicting rows would flip the node's status every time the state is
        // received.
        let mut merged = BTreeSet::new();
        let rows = state.rows.into_iter().take(self.config.members_max + 1);
        for row in rows.filter(|row| merged.insert(row.peer.id)) {
            if self.is_foreign(&row.tags) {
                continue;
            }
            let known = swim_members.get(&row.peer.id);
            self.merge_row(row, known, should_relay);
            self.settle();
        }
        self.merge_events(state.events, should_relay);
        self.review_cluster();
        Ok(())
    }

    fn merge_row(
        &mut self,
        row: StateRow,
        known: Option<&foca::Member<SwimIdentity>>,
        should_relay: bool,
    ) {
        let StateRow {
            peer,
            swim_incarnation,
            status,
            down_seconds,
            tags_version,
            tags,
        } = row;
        let active = matches!(status, WireStatus::Alive | WireStatus::Leaving);
        let now = self.effects.now;
        let down_for = Duration::from_secs(down_seconds);
        // Skip expired or evicted members before calling `admit`, so that they do not count towards the member limit.
        if !active
            && peer.id != self.swim.identity().id
            && (self.is_expired(status, down_seconds)
                || (self.table.get(&peer.id).is_none()
                    && !is_server(&tags)
                    && !self
                        .departed
                        .has_room(self.swim.iter_membership_state().len(), down_for))
                || self.table.is_pruned(&peer))
        {
            return;
        }
        if !lock(&self.shared).admit(&peer) {
            return;
        }
        if peer.id == self.swim.identity().id {
            if !active && peer == *self.swim.identity() && self.phase == MembershipPhase::Running {
                self.apply(foca::Member::down(peer), true); // foca responds by renewing this node's identity
            }
            return;
        }
        let record = self.table.get(&peer.id);
        let is_known_active = record
            .is_some_and(|r| r.member.status.is_active() && r.peer.incarnation >= peer.incarnation);
        let state = match status {
            WireStatus::Alive | WireStatus::Leaving => State::Alive,
            WireStatus::Failed if is_known_active => State::Suspect,
            WireStatus::Left | WireStatus::Failed => State::Down,
        };
        if status == WireStatus::Left {
            self.table
                .leave(self.effects.now, &peer.id, peer.incarnation, false);
        }
        let update = foca::Member::new(peer.clone(), swim_incarnation, state);
        if known.is_none_or(|known| supersedes(known, &update)) {
            self.apply(update, should_relay);
            self.apply_foca_notifications();
        }
        match status {
            WireStatus::Leaving => {
                self.table
                    .leave(self.effects.now, &peer.id, peer.incarnation, false)
            }
            WireStatus::Left => {
                self.table
                    .mark_left(self.effects.now, &peer.id, peer.incarnation);
                self.table
                    .insert_down(now, down_for, &peer, GossipMemberStatus::Left);
            }
            WireStatus::Failed => {
                self.table
                    .insert_down(now, down_for, &peer, GossipMemberStatus::Failed)
            }
            WireStatus::Alive => {}
        }
        let rank = self.table.get(&peer.id).and_then(|r| r.tags_rank);
        if tags_version > 0 && rank.is_none_or(|known| known < (peer.incarnation, tags_version)) {
            let notice = GossipNotice::Tags {
                id: peer.id,
                incarnation: peer.incarnation,
                version: tags_version,
                tags,
            };
            if should_relay {
                self.gossip_notice(&notice.encode());
            } else {
                lock(&self.shared).receive_without_relay(notice);
            }
        }
    }

    fn is_expired(&self, status: WireStatus, down_seconds: u64) -> bool {
        let kept = if status == WireStatus::Left {
            self.config.tombstone_timeout
        } else {
            self.config.reconnect_timeout
        };
        Duration::from_secs(down_seconds) >= kept
    }

    pub(super) fn apply(&mut self, update: foca::Member<SwimIdentity>, should_relay: bool) {
        if let Err(error) =
            self.swim
                .apply_many(std::iter::once(update), should_relay, &mut self.effects)
        {
            tracing::debug!(%error, "gossip state row refused");
        }
    }
}

/// Returns `true` if `update` supersedes `known`, which is foca's current state of the member. Compares node
/// incarnations first, then applies SWIM §4.2.
fn supersedes(known: &foca::Member<SwimIdentity>, update: &foca::Member<SwimIdentity>) -> bool {
    if known.id() != update.id() {
        return !known.id().win_addr_conflict(update.id());
    }
    let newer = update.incarnation() > known.incarnation();
    let same = update.incarnation() == known.incarnation();
    match (known.state(), update.state()) {
        (State::Down, _) => false,
        (_, State::Down) => true,
        (State::Alive, State::Suspect) => newer || same,
        _ => newer,
    }
}
