//! Handling of notices, which are messages gossiped alongside SWIM updates, such as tags, leave intents and user
//! events.
//!
//! Also implements graceful leave, and supersedes incarnations of this node's ID that another process has used.
//! Performs no I/O.

use std::net::SocketAddr;

use rand::seq::IteratorRandom;

use super::{
    CoreTimer, GossipAction, GossipCore, INCARNATION_BUMP_INTERVAL, KIND_NOTICE, LEAVE_DIRECT_MAX,
    LEAVE_STEP, MembershipPhase,
};
use crate::swim_identity::{NodeId, SwimIdentity};
use crate::wire::{GossipNotice, KIND_TAGS, lock};

impl GossipCore {
    pub(super) fn handle_notice(&mut self, from: SocketAddr, data: &[u8]) -> bool {
        match GossipNotice::decode(data) {
            // Only reply to known members, because the reply is larger than the request and could be used for an
            // amplification attack.
            Ok(GossipNotice::TagsWanted { id }) => {
                if self.table.records().any(|r| r.peer.address == from)
                    && let Some(notice) = self.tags_notice(&id)
                {
                    self.effects.send(from, KIND_NOTICE, &notice.encode());
                }
                true
            }
            Ok(GossipNotice::NameTaken { holder }) => {
                self.handle_name_taken(from, holder);
                true
            }
            Ok(GossipNotice::Newer { incarnation }) => {
                // Treat this like an incarnation learned through gossip. Forging this notice can do no more harm than
                // forging a state row.
                let mut shared = lock(&self.shared);
                let foreign = (incarnation, shared.own.address);
                if incarnation >= shared.own.incarnation
                    && shared
                        .foreign_incarnation
                        .is_none_or(|(n, _)| n < incarnation)
                {
                    shared.foreign_incarnation = Some(foreign);
                }
                true
            }
            Ok(_) => {
                self.gossip_notice(data);
                true
            }
            Err(_) => false,
        }
    }

    /// If `sender` uses an outdated incarnation, replies with the highest known incarnation. This saves the sender from
    /// incrementing its incarnation one step at a time until it is accepted.
    pub(super) fn send_newer_incarnation(&mut self, sender: &SwimIdentity) {
        let newer = self.table.get(&sender.id).map(|r| r.peer.incarnation);
        if let Some(incarnation) = newer.filter(|n| *n > sender.incarnation) {
            let notice = GossipNotice::Newer { incarnation };
            self.effects
                .send(sender.address, KIND_NOTICE, &notice.encode());
        }
    }

    pub(super) fn tags_notice(&self, id: &NodeId) -> Option<GossipNotice> {
        let own = self.swim.identity();
        if *id == own.id {
            let incarnation = own.incarnation;
            let version = self.tags_version;
            return Some(GossipNotice::Tags {
                id: *id,
                incarnation,
                version,
                tags: self.tags.clone(),
            });
        }
        let record = self.table.get(id)?;
        let (incarnation, version) = record.tags_rank?;
        Some(GossipNotice::Tags {
            id: *id,
            incarnation,
            version,
            tags: record.member.tags.clone(),
        })
    }

    /// Passes a notice to foca, which relays it if it is new.
    pub(super) fn gossip_notice(&mut self, data: &[u8]) {
        if let Err(error) = self.swim.add_broadcast(data) {
            tracing::debug!(%error, "gossip notice refused");
        }
    }

    /// Gossips a notice and sends it to some members directly.
    pub(super) fn gossip_and_send_notice(&mut self, notice: &GossipNotice) {
        let data = notice.encode();
        self.gossip_notice(&data);
        let own = self.swim.identity().id;
        let near = self
            .table
            .records()
            .filter(|r| r.peer.id != own && r.member.status.is_active());
        for to in near
            .map(|r| r.peer.address)
            .sample(&mut self.rng, LEAVE_DIRECT_MAX)
        {
            self.effects.send(to, KIND_NOTICE, &data);
        }
        if let Err(error) = self.swim.gossip(&mut self.effects) {
            tracing::debug!(%error, "gossip round");
        }
    }

    pub(super) fn publish_tags(&mut self) {
        let own = self.swim.identity().id;
        if let Some(notice) = self.tags_notice(&own) {
            self.gossip_notice(&notice.encode());
        }
    }

    pub(super) fn apply_notice(&mut self, notice: GossipNotice) {
        let now = self.effects.now;
        let own = self.swim.identity().clone();
        match notice {
            GossipNotice::Tags {
                id,
                incarnation,
                version,
                tags,
            } => self.table.set_tags(&id, (incarnation, version), tags),
            GossipNotice::Leave {
                id,
                incarnation,
                forced,
                ..
            } if id == own.id => {
                // This node was force-left while still alive, so rejoin with a newer incarnation.
                if forced
                    && incarnation == own.incarnation
                    && self.phase == MembershipPhase::Running
                {
                    self.renew_identity(incarnation + 1);
                }
            }
            GossipNotice::Leave {
                id,
                incarnation,
                forced,
                prune,
            } => {
                self.table.leave(now, &id, incarnation, forced);
                let prunable = self
                    .table
                    .get(&id)
                    .is_some_and(|r| r.peer.incarnation <= incarnation);
                if prune
                    && prunable
                    && let Some(peer) = self.table.forget(&id, true)
                {
                    self.forget_swim(peer);
                }
            }
            GossipNotice::TagsWanted { .. }
            | GossipNotice::Newer { .. }
            | GossipNotice::NameTaken { .. } => {}
            GossipNotice::Accuse(accusation) => self.handle_accusation(accusation),
            GossipNotice::Event(event) => self
                .effects
                .actions
                .push_back(GossipAction::UserEvent(event)),
        }
    }

    pub(super) fn renew_identity(&mut self, incarnation: u64) {
        let next = SwimIdentity {
            incarnation,
            ..self.swim.identity().clone()
        };
        if self
            .swim
            .change_identity(next.clone(), &mut self.effects)
            .is_ok()
        {
            self.renewed(next);
        }
    }

    /// Raises this node's incarnation above any unknown incarnation that other members report for its ID. Such an
    /// incarnation comes from an earlier process with a clock that was ahead, or from a second process with the same
    /// ID.
    pub(super) fn supersede_foreign_incarnation(&mut self) {
        let Some((incarnation, address)) = lock(&self.shared).foreign_incarnation else {
            return;
        };
        let own = self.swim.identity().clone();
        let behind = incarnation >= own.incarnation;
        let waited = self
            .incarnation_bumped_at
            .is_none_or(|at| self.effects.now >= at + INCARNATION_BUMP_INTERVAL);
        if behind && (!waited || self.phase == MembershipPhase::Left) {
            return;
        }
        lock(&self.shared).foreign_incarnation = None;
        if !behind {
            return;
        }
        if self
            .incarnation_bumped_at
            .replace(self.effects.now)
            .is_some()
            && address != own.address
        {
            self.effects
                .actions
                .push_back(GossipAction::IdConflict { elsewhere: address });
        }
        self.renew_identity(incarnation.saturating_add(1));
    }

    pub(super) fn want_tags(&mut self, peer: &SwimIdentity) {
        let rank = self.table.get(&peer.id).and_then(|r| r.tags_rank);
        if rank.is_none_or(|(n, _)| n < peer.incarnation) {
            // The tags may have arrived before the member was known. Clear the deduplication entry, so that the reply
            // is not dropped as a duplicate.
            lock(&self.shared).newest.remove(&(KIND_TAGS, peer.id));
            let ask = GossipNotice::TagsWanted { id: peer.id }.encode();
            self.effects.send(peer.address, KIND_NOTICE, &ask);
        }
    }

    pub(super) fn on_leave_step(&mut self) {
        let MembershipPhase::Leaving { steps } = self.phase else {
            return;
        };
        let own = self.swim.identity().clone();
        let notice = GossipNotice::Leave {
            id: own.id,
            incarnation: own.incarnation,
            forced: false,
            prune: false,
        };
        if steps > 0 {
            self.phase = MembershipPhase::Leaving { steps: steps - 1 };
            self.gossip_and_send_notice(&notice);
            self.effects.after(LEAVE_STEP, CoreTimer::LeaveStep);
            return;
        }
        if let Err(error) = self.swim.leave_cluster(&mut self.effects) {
            tracing::debug!(%error, "gossip farewell");
        }
        self.phase = MembershipPhase::Left;
        self.table.mark_down(self.effects.now, &own);
        self.effects.timers.clear();
        self.settle();
        self.effects.actions.push_back(GossipAction::LeaveDone);
    }
}
