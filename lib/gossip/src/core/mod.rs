//! The sans-I/O membership core: SWIM (through foca), notices and state exchange.
//!
//! The core holds the member table, all timers, a seeded RNG and this node's incarnation. The caller passes in packets
//! and the monotonic time `now`, and performs the resulting [`GossipAction`]s, including all I/O and encryption.
//!
//! There is one identity per node ID, and a newer incarnation replaces an older incarnation regardless of address. SWIM
//! only has a "down" state, so a leave notice is used to distinguish `Left` from `Failed`.
//!
//! A suspect refutes a suspicion by incrementing its SWIM incarnation. Once it has been declared down, it must instead
//! rejoin with a higher node incarnation. A live node does this automatically when another member reports it as down.
//! foca sends that report to every member that it declares down, and in reply to any message from such a member.
//! Because these reports are lost during a network partition, each member also periodically attempts a state exchange
//! with a failed member.
//!
//! State that is independent of foca's membership list belongs to separate types, such as `ProbeTracker`,
//! `SuspicionTable` and `CoordinateTracker`. The methods of [`GossipCore`] connect these types to foca and to the
//! member table. Simulations are replayed from a seed, so changing the order of actions or of RNG calls changes their
//! results.

mod cluster;
mod coordinates;
mod departed;
mod diagnostics;
mod exchange;
mod failure_detection;
mod idle_timers;
mod name_conflicts;
mod notices;
mod periodic_tasks;
mod probe_tracker;
mod runtime;
mod state_merge;
mod suspicion_table;
mod tcp_probe;
#[cfg(test)]
mod test_support;
mod user_events;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use foca::{Foca, OwnedNotification};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::cluster::ClusterMemory;
use self::coordinates::CoordinateTracker;
use self::departed::DepartedMembers;
use self::name_conflicts::NameTakenReports;
use self::probe_tracker::ProbeTracker;
use self::runtime::{CoreTimer, FocaRuntime};
use self::suspicion_table::SuspicionTable;
use crate::config::{GossipCoreConfig, NAME_MAX_BYTES};
use crate::error::GossipError;
use crate::events::{UserEvent, UserEventLog};
use crate::member::{GossipMember, GossipMemberStatus, MemberEvent, MemberTags};
use crate::member_table::{MemberTable, member_of};
use crate::swim_identity::{NodeId, SwimIdentity};
use crate::wire::{
    CodecState, CodecStateHandle, GossipNotice, KIND_LEAVE, NoticeHandler, ObservedProbes,
    WireCodec, check_tags, lock,
};

pub use crate::wire::SyncState;
pub use coordinates::CoordinateCounts;
pub use diagnostics::GossipMemberReport;
pub use exchange::ExchangeReply;
pub use failure_detection::{GossipCoreLoad, SwimCounts};
pub use tcp_probe::TcpProbe;

/// Message kinds. The kind is the first byte of a datagram body.
const KIND_SWIM: u8 = 0;
const KIND_NOTICE: u8 = 1;
const KIND_COORDINATE: u8 = 2;
const KIND_NACK: u8 = 3;

const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait for a new member's tags before requesting them.
const TAGS_WAIT: Duration = Duration::from_millis(600);
const LEAVE_STEP: Duration = Duration::from_millis(150);
const LEAVE_STEPS: u8 = 4;
/// Maximum number of members to which a leave notice is sent directly. The remaining members receive it through gossip.
const LEAVE_DIRECT_MAX: usize = 32;
/// Maximum number of requests for missing tags per sweep.
const TAG_REQUESTS_MAX: usize = 16;
/// Minimum interval between incarnation bumps caused by another process that uses this node's ID.
const INCARNATION_BUMP_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of addresses that [`GossipCore::known_addresses`] returns.
const KNOWN_MAX: usize = 1_024;

/// An effect that the driver must perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GossipAction {
    /// Send a datagram with this body.
    Send {
        to: SocketAddr,
        /// Datagram body, at most 1,353 bytes before encryption.
        body: Vec<u8>,
    },
    /// Exchange states with this address over TCP; the driver passes received frames to [`GossipCore::exchange`].
    Sync { peer: SocketAddr },
    /// Probe the member over TCP, and call [`GossipCore::handle_tcp_ack`] if it responds.
    ProbeOverTcp(TcpProbe),
    /// A membership change to publish.
    Event(MemberEvent),
    /// A user event that this node received for the first time or fired itself.
    UserEvent(UserEvent),
    /// The leave message was broadcast; the driver may stop.
    LeaveDone,
    /// Two live nodes have the same name. The node that had the name first keeps it.
    NameConflict {
        name: String,
        /// Address of the node that keeps the name.
        holder: SocketAddr,
        /// Address of the conflicting node, which is hidden from the member list while the holder is alive.
        rival: SocketAddr,
    },
    /// This node must stop, because it recently joined with a name that a live member already uses.
    NameTaken {
        name: String,
        /// Address of the member that had the name first.
        holder: SocketAddr,
    },
    /// Another process uses this node's id.
    IdConflict {
        /// Address of the other process.
        elsewhere: SocketAddr,
    },
}

/// The sans-IO membership core of one node. See the module documentation.
pub struct GossipCore {
    config: GossipCoreConfig,
    swim: Foca<SwimIdentity, WireCodec, StdRng, NoticeHandler>,
    shared: CodecStateHandle,
    effects: FocaRuntime,
    table: MemberTable,
    rng: StdRng,
    tags: MemberTags,
    tags_version: u64,
    phase: MembershipPhase,
    seeds: BTreeSet<SocketAddr>,
    scaled_for: usize,
    incarnation_bumped_at: Option<Duration>,
    extra_round_at: Option<Duration>,
    /// Only `alive` and `dead` are counted here. [`Self::swim_counts`] fills in the other counters.
    counts: SwimCounts,
    /// New members for which no tags have been received yet.
    untagged: BTreeSet<NodeId>,
    probes: ProbeTracker,
    suspicions: SuspicionTable,
    coordinates: CoordinateTracker,
    clusters: ClusterMemory,
    departed: DepartedMembers,
    name_taken: NameTakenReports,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MembershipPhase {
    Running,
    Leaving { steps: u8 },
    Left,
}

impl GossipCore {
    /// Creates a core with no known peers. `seed` makes all random choices reproducible.
    ///
    /// Fails if the name, ID, tags or timing settings are invalid.
    pub fn new(config: GossipCoreConfig, now: Duration, seed: u64) -> Result<Self, GossipError> {
        if config.name.is_empty() || config.name.len() > NAME_MAX_BYTES {
            return Err(GossipError::Name {
                name: config.name,
                max: NAME_MAX_BYTES,
            });
        }
        config.timing.check()?;
        check_tags(&config.tags)?;
        let id = uuid::Uuid::parse_str(&config.id).map_err(|_| GossipError::NodeId {
            id: config.id.clone(),
        })?;
        let own = SwimIdentity {
            id: id.into_bytes(),
            incarnation: config.incarnation,
            address: config.advertise,
            name: config.name.clone(),
        };
        let shared = Arc::new(Mutex::new(CodecState {
            own: own.clone(),
            members_max: config.members_max,
            allowed_networks: config.allowed_networks.clone(),
            known: BTreeSet::new(),
            foreign_incarnation: None,
            newest: BTreeMap::new(),
            inbox: Vec::new(),
            refused: 0,
            events: UserEventLog::new(now),
            relays: false,
            accused: BTreeMap::new(),
            now,
            observed_probes: ObservedProbes::default(),
        }));
        let mut rng = StdRng::seed_from_u64(seed);
        let swim = Foca::with_custom_broadcast(
            own,
            config.timing.swim(1),
            StdRng::seed_from_u64(rng.random()),
            WireCodec::new(Arc::clone(&shared)),
            NoticeHandler::new(Arc::clone(&shared)),
        );
        let mut core = Self {
            tags: config.tags.clone(),
            swim,
            shared,
            effects: FocaRuntime::new(now, rng.random_range(0.1..1.0)),
            table: MemberTable::default(),
            rng,
            tags_version: 1,
            phase: MembershipPhase::Running,
            seeds: BTreeSet::new(),
            scaled_for: 1,
            incarnation_bumped_at: None,
            extra_round_at: None,
            counts: SwimCounts::default(),
            untagged: BTreeSet::new(),
            probes: ProbeTracker::default(),
            suspicions: SuspicionTable::new(id.into_bytes(), config.timing.clone()),
            coordinates: CoordinateTracker::new(id.into_bytes(), config.peer_coordinates),
            clusters: ClusterMemory::default(),
            departed: DepartedMembers::new(&config),
            name_taken: NameTakenReports::new(now),
            config,
        };
        core.start();
        Ok(core)
    }

    fn start(&mut self) {
        let own = self.swim.identity().clone();
        self.table.mark_up(self.effects.now, &own);
        self.publish_tags();
        // Schedule the first exchange early, because in a burst of joins, gossip may run out of retransmissions before
        // every member has received every update.
        self.after_jittered(self.config.timing.sync_interval / 8, CoreTimer::Sync);
        self.after_jittered(self.config.timing.reconnect_interval, CoreTimer::Reconnect);
        self.effects.after(SWEEP_INTERVAL, CoreTimer::Sweep);
        self.settle();
        // Discard the startup events. There are no subscribers yet, and the first member list already contains this
        // node.
        self.effects.actions.clear();
    }

    /// Returns this node as other members see it.
    #[must_use]
    pub fn local(&self) -> GossipMember {
        let status = match self.phase {
            MembershipPhase::Running => GossipMemberStatus::Alive,
            MembershipPhase::Leaving { .. } => GossipMemberStatus::Leaving,
            MembershipPhase::Left => GossipMemberStatus::Left,
        };
        member_of(self.swim.identity(), self.tags.clone(), status)
    }

    /// Returns all listed members, including this node, sorted by name.
    #[must_use]
    pub fn members(&self) -> Vec<Arc<GossipMember>> {
        self.table.snapshot()
    }

    /// Returns the last known state of members that were pruned or have expired. A member remains in this list until it
    /// rejoins.
    #[must_use]
    pub fn removed_members(&self) -> Vec<Arc<GossipMember>> {
        self.table.removed()
    }

    /// Returns the listed member with the given name.
    #[must_use]
    pub fn member_named(&self, name: &str) -> Option<Arc<GossipMember>> {
        self.table.by_name(name).map(|r| Arc::clone(&r.member))
    }

    /// Returns `true` if [`Self::members`] or [`Self::removed_members`] changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.table.changed)
    }

    /// Returns the number of updates rejected because `members_max` was reached.
    #[must_use]
    pub fn members_refused(&self) -> u64 {
        lock(&self.shared).refused
    }

    /// Returns the number of active members, excluding this node.
    #[must_use]
    pub fn peers_active(&self) -> usize {
        self.swim.num_members()
    }

    /// Returns the deadline by which [`Self::handle_timers`] must be called.
    #[must_use]
    pub fn next_timer(&self) -> Option<Duration> {
        let first = self.effects.timers.iter().take(2);
        // The sweep may be delayed, so that it shares a wakeup with the next probe.
        first
            .map(|((at, _), timer)| match timer {
                CoreTimer::Sweep => *at + SWEEP_INTERVAL / 2,
                _ => *at,
            })
            .min()
    }

    /// Returns the next action for the driver to perform, in FIFO order.
    pub fn poll(&mut self) -> Option<GossipAction> {
        self.resume_gossip();
        self.effects.actions.pop_front()
    }

    /// Handles a decrypted datagram body. Returns `false` if it is malformed.
    pub fn handle_packet(&mut self, now: Duration, from: SocketAddr, body: &[u8]) -> bool {
        self.set_time(now);
        if self.phase == MembershipPhase::Left {
            return true;
        }
        let was_probing = self.probes.unanswered_probe().is_some();
        let is_valid = match body.split_first() {
            Some((&KIND_SWIM, data)) => match self.swim.handle_data(data, &mut self.effects) {
                Ok(()) => true,
                Err(error) => {
                    tracing::debug!(peer.addr = %from, %error, "gossip packet refused");
                    false
                }
            },
            Some((&KIND_NOTICE, data)) => self.handle_notice(from, data),
            Some((&KIND_COORDINATE, data)) => {
                self.coordinates
                    .handle_message(from, data, &self.table, &mut self.rng)
            }
            Some((&KIND_NACK, data)) => self.handle_nack(from, data),
            _ => false,
        };
        self.settle();
        if was_probing && self.probes.unanswered_probe().is_none() {
            self.skip_indirect_probe();
        }
        is_valid
    }

    /// Runs every timer that is due.
    pub fn handle_timers(&mut self, now: Duration) {
        self.set_time(now);
        let due = self.next_timer().unwrap_or(now);
        let late = now.saturating_sub(due);
        if late > self.config.timing.stall_threshold() {
            self.on_late_timers(late);
        }
        while let Some(entry) = self.effects.timers.first_entry() {
            if entry.key().0 > now {
                break;
            }
            match entry.remove() {
                CoreTimer::Swim(timer) => self.on_swim_timer(timer),
                CoreTimer::Sync => self.on_sync_timer(),
                CoreTimer::Reconnect => self.on_reconnect_timer(),
                CoreTimer::Sweep => self.on_sweep_timer(),
                CoreTimer::LeaveStep => self.on_leave_step(),
                CoreTimer::Tags => self.on_tags_timer(),
                CoreTimer::NackDeadline(indirect_probe) => self.on_nack_deadline(indirect_probe),
            }
            self.settle();
        }
    }

    /// Adds seed addresses to try when no other member is reachable. Seeds come from successful joins and the
    /// known-addresses file.
    pub fn add_seeds(&mut self, addresses: impl IntoIterator<Item = SocketAddr>) {
        let own = self.config.advertise;
        self.seeds
            .extend(addresses.into_iter().filter(|a| *a != own));
        while self.seeds.len() > KNOWN_MAX {
            self.seeds.pop_last();
        }
    }

    /// Returns up to 1,024 addresses of active and failed members to try after a restart, with servers first.
    #[must_use]
    pub fn known_addresses(&self) -> Vec<(String, SocketAddr)> {
        let own = self.swim.identity().id;
        let mut known: Vec<&Arc<GossipMember>> = self
            .table
            .records()
            .filter(|r| r.peer.id != own && r.member.status != GossipMemberStatus::Left)
            .filter(|r| !self.is_foreign(&r.member.tags))
            .map(|r| &r.member)
            .collect();
        known.sort_by_cached_key(|&m| (!m.is_server(), !m.status.is_active(), &m.name));
        known.truncate(KNOWN_MAX);
        known
            .into_iter()
            .map(|m| (m.name.clone(), m.socket_address()))
            .collect()
    }

    /// Replaces this node's tags and gossips them.
    ///
    /// Returns [`GossipError::TagsTooLarge`] and keeps the old tags if the new tags exceed the size limit.
    pub fn set_tags(&mut self, now: Duration, tags: MemberTags) -> Result<(), GossipError> {
        check_tags(&tags)?;
        self.set_time(now);
        if tags != self.tags {
            self.tags = tags;
            self.tags_version += 1;
            self.publish_tags();
            self.settle();
        }
        Ok(())
    }

    /// Sets or removes one tag.
    pub fn set_tag(&mut self, now: Duration, name: &str, value: Option<String>) {
        let mut tags = self.tags.clone();
        tags.remove(name);
        tags.extend(value.map(|value| (name.to_owned(), value)));
        if let Err(error) = self.set_tags(now, tags) {
            tracing::error!(reason = error.reason(), %error, tag = name, "cannot publish a tag");
        }
    }

    /// Begins a graceful leave: gossips the leave notice, then SWIM's leave message, then emits [`GossipAction::LeaveDone`].
    pub fn leave(&mut self, now: Duration) {
        self.set_time(now);
        if self.phase != MembershipPhase::Running {
            return;
        }
        self.phase = MembershipPhase::Leaving { steps: LEAVE_STEPS };
        let own = self.swim.identity().clone();
        self.table.leave(now, &own.id, own.incarnation, false);
        self.gossip_and_send_notice(&GossipNotice::Leave {
            id: own.id,
            incarnation: own.incarnation,
            forced: false,
            prune: false,
        });
        self.effects.after(LEAVE_STEP, CoreTimer::LeaveStep);
        self.settle();
    }

    /// Marks a failed member as left on all nodes. If `prune` is set, also removes it from the member list.
    ///
    /// Fails with [`GossipError::UnknownMember`] if there is no such member, or [`GossipError::MemberAlive`] if it is
    /// still active.
    pub fn force_leave(
        &mut self,
        now: Duration,
        name: &str,
        prune: bool,
    ) -> Result<(), GossipError> {
        self.set_time(now);
        let record = self
            .table
            .by_name(name)
            .ok_or_else(|| GossipError::UnknownMember {
                name: name.to_owned(),
            })?;
        if record.member.status.is_active() {
            return Err(GossipError::MemberAlive {
                name: name.to_owned(),
                address: record.peer.address,
                status: record.member.status,
            });
        }
        let notice = GossipNotice::Leave {
            id: record.peer.id,
            incarnation: record.peer.incarnation,
            forced: true,
            prune,
        };
        self.gossip_and_send_notice(&notice);
        self.settle();
        Ok(())
    }

    /// Applies foca's notifications and new notices to the table, then emits the table's events as actions.
    fn settle(&mut self) {
        self.start_suspicions();
        self.process_probe_traffic();
        self.apply_foca_notifications();
        let relays = self.may_relay();
        let inbox = {
            let mut shared = lock(&self.shared);
            shared.relays = relays;
            std::mem::take(&mut shared.inbox)
        };
        for notice in inbox {
            self.apply_notice(notice);
        }
        self.supersede_foreign_incarnation();
        self.start_suspicions();
        self.process_probe_traffic();
        self.apply_foca_notifications();
        self.effects
            .actions
            .extend(self.table.events.drain(..).map(GossipAction::Event));
        let conflicts = self.table.conflicts.drain(..);
        self.effects
            .actions
            .extend(
                conflicts.map(|(name, holder, rival)| GossipAction::NameConflict {
                    name,
                    holder,
                    rival,
                }),
            );
        self.rescale();
    }

    fn apply_foca_notifications(&mut self) {
        for note in std::mem::take(&mut self.effects.notes) {
            let now = self.effects.now;
            match note {
                OwnedNotification::MemberUp(peer) => self.apply_member_up(&peer),
                OwnedNotification::MemberDown(peer) => {
                    self.counts.dead += 1;
                    self.table.mark_down(now, &peer);
                }
                OwnedNotification::Rename(_, peer) => {
                    let active = self.swim.iter_members().any(|m| *m.id() == peer);
                    if active {
                        self.apply_member_up(&peer);
                    }
                }
                OwnedNotification::Rejoin(peer) => self.renewed(peer),
                OwnedNotification::Active => self.suspicions.clear_timers(),
                OwnedNotification::Idle | OwnedNotification::Defunct => {}
            }
        }
    }

    fn apply_member_up(&mut self, peer: &SwimIdentity) {
        self.counts.alive += 1;
        self.table.mark_up(self.effects.now, peer);
        // Wait before requesting tags. They usually arrive in the same packet, and immediate requests from every member
        // would overload the new node.
        if self.untagged.is_empty() {
            self.effects.after(TAGS_WAIT, CoreTimer::Tags);
        }
        self.untagged.insert(peer.id);
        // The leave notice may have arrived before the member itself was known.
        let intent = lock(&self.shared)
            .newest
            .get(&(KIND_LEAVE, peer.id))
            .copied();
        if intent == Some((peer.incarnation, 0)) {
            self.table
                .leave(self.effects.now, &peer.id, peer.incarnation, false);
        }
    }

    /// Publishes this node's new incarnation. Tags and any pending leave notice are tied to an incarnation, so they are
    /// sent again.
    fn renewed(&mut self, own: SwimIdentity) {
        lock(&self.shared).own = own.clone();
        self.table.mark_up(self.effects.now, &own);
        self.publish_tags();
        if self.phase != MembershipPhase::Running {
            self.table
                .leave(self.effects.now, &own.id, own.incarnation, false);
            self.gossip_notice(
                &GossipNotice::Leave {
                    id: own.id,
                    incarnation: own.incarnation,
                    forced: false,
                    prune: false,
                }
                .encode(),
            );
        }
    }

    /// Adapts dissemination and suspicion timing when the pool's size has changed by a quarter.
    fn rescale(&mut self) {
        let size = self.swim.num_members() + 1;
        if size.abs_diff(self.scaled_for) * 4 >= self.scaled_for
            && self.swim.set_config(self.config.timing.swim(size)).is_ok()
        {
            self.scaled_for = size;
        }
    }

    /// Schedules `due` after `base` with ±20 % jitter, so that nodes that start together do not act in lockstep.
    fn after_jittered(&mut self, base: Duration, due: CoreTimer) {
        self.effects
            .after(base.mul_f64(self.rng.random_range(0.8..1.2)), due);
    }
}

impl std::fmt::Debug for GossipCore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Core")
            .field("own", self.swim.identity())
            .field("members", &self.table.len())
            .finish()
    }
}
