//! The membership core: SWIM (through foca), notices and state exchange. Inputs go in, [`GossipAction`]s come out.
//!
//! Owns: foca, the member table, all timers, a seeded RNG, this node's own incarnation.
//! Never: opens a socket, reads a clock, encrypts a packet, awaits. The caller passes `now`, a monotonic time.
//! Invariants: one identity per node id; a newer incarnation replaces an older one whatever its address; the leave
//! notice distinguishes `Left` from `Failed`, since SWIM itself knows only "down".
//!
//! A suspect refutes by raising its SWIM incarnation. Once it is declared down, that is too late: it has to join again
//! with a new identity, whose node incarnation is higher. A live node does so by itself when a message of another
//! member shows that it counts as down. foca sends such a message to every member that it declares down, and in reply
//! to all messages of such a member. In case none arrives, as in a divided network, each member also tries regularly to
//! exchange states with one that has failed.

mod cluster;
mod coordinates;
mod departed;
mod diagnostics;
mod exchange;
mod idle_timers;
mod notices;
mod periodic_tasks;
mod state_merge;
mod suspicion;
mod tcp_probe;
mod user_events;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use foca::{Foca, Notification, OwnedNotification, Runtime, Timer, TimerToken};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use weft_proto::coordinate::Coordinate;
use weft_proto::duration_histogram::DurationHistogram;

use crate::config::{GossipCoreConfig, NAME_MAX_BYTES};
use crate::error::GossipError;
use crate::events::{UserEvent, UserEventLog};
use crate::member::{GossipMember, GossipMemberStatus, MemberEvent, MemberTags};
use crate::member_table::{MemberTable, member_of};
use crate::swim_identity::{NodeId, SwimIdentity};
use crate::vivaldi::Vivaldi;
use crate::wire::{
    CodecState, CodecStateHandle, GossipNotice, KIND_LEAVE, NoticeHandler, ObservedProbes,
    WireCodec, check_tags, lock,
};

pub use crate::wire::SyncState;
pub use coordinates::CoordinateCounts;
pub use diagnostics::GossipMemberReport;
pub use exchange::ExchangeReply;
pub use suspicion::{GossipCoreLoad, SwimCounts};
pub use tcp_probe::TcpProbe;

/// First byte of a datagram's body: the kind of the rest.
const KIND_SWIM: u8 = 0;
const KIND_NOTICE: u8 = 1;
const KIND_COORDINATE: u8 = 2;
const KIND_NACK: u8 = 3;

const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait for a new member's tags before requesting them.
const TAGS_WAIT: Duration = Duration::from_millis(600);
const LEAVE_STEP: Duration = Duration::from_millis(150);
const LEAVE_STEPS: u8 = 4;
/// Members that get a leave notice directly; the others receive it by gossip.
const LEAVE_DIRECT_MAX: usize = 32;
/// Maximum number of requests for missing tags per sweep.
const TAG_REQUESTS_MAX: usize = 16;
/// Minimum time between two jumps over a foreign incarnation of our node id (two processes with one id).
const OVERTAKE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of addresses that [`GossipCore::known_addresses`] returns.
const KNOWN_MAX: usize = 1_024;

/// An effect that the driver must perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GossipAction {
    /// Send a datagram with this body.
    Send {
        to: SocketAddr,
        /// At most 1,353 bytes before encryption.
        body: Vec<u8>,
    },
    /// Exchange states with this address over TCP; the driver passes received frames to [`GossipCore::exchange`].
    Sync { peer: SocketAddr },
    /// Ask the member over TCP whether it is alive, and call [`GossipCore::handle_tcp_ack`] if it is.
    ProbeOverTcp(TcpProbe),
    /// A membership change to publish.
    Event(MemberEvent),
    /// A user event that this node received for the first time or fired itself.
    UserEvent(UserEvent),
    /// The leave message was broadcast; the driver may stop.
    LeaveDone,
    /// Two live nodes have the same name; the first holder keeps it.
    NameConflict {
        name: String,
        /// Address of the node that keeps the name.
        holder: SocketAddr,
        /// Address of the node that stays hidden while the holder is alive.
        rival: SocketAddr,
    },
    /// This node joined recently under the name of a live member and must stop.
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
    overtaken_at: Option<Duration>,
    hurried_at: Option<Duration>,
    vivaldi: Vivaldi,
    probe: Option<coordinates::CoordinateProbe>,
    coordinate_counts: CoordinateCounts,
    /// Coordinates of other members, as they were at their last probe.
    peer_coordinates: BTreeMap<NodeId, Coordinate>,
    clusters: cluster::ClusterMemory,
    failure_detector: suspicion::FailureDetector,
    counts: SwimCounts,
    probe_durations: Arc<DurationHistogram>,
    /// New members without tags so far.
    untagged: BTreeSet<NodeId>,
    departed: departed::DepartedMembers,
    started: Duration,
    /// Time of the first report that another live member has our name.
    name_taken_since: Option<Duration>,
    name_taken_reported: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MembershipPhase {
    Running,
    Leaving { steps: u8 },
    Left,
}

#[derive(Debug)]
enum CoreTimer {
    Swim(Timer<SwimIdentity>),
    Sync,
    Reconnect,
    Sweep,
    LeaveStep,
    /// Request tags that have not arrived.
    Tags,
    /// Deadline of an indirect probe that another member requested.
    NackDeadline((NodeId, SocketAddr, u8)),
}

/// foca's runtime: collects its effects as data.
#[derive(Default)]
struct FocaRuntime {
    now: Duration,
    actions: VecDeque<GossipAction>,
    timers: BTreeMap<(Duration, u64), CoreTimer>,
    sequence: u64,
    notes: Vec<OwnedNotification<SwimIdentity>>,
    /// foca's suspicion timers; [`GossipCore::start_suspicions`] sets when they fire.
    suspected: Vec<Timer<SwimIdentity>>,
    /// Factor on probe intervals and timeouts: local health score + 1 (Lifeguard).
    probe_interval_factor: u32,
    /// foca's token of the current series of probes, and the delay of its first probe as a share of the interval.
    probe_token: Option<TimerToken>,
    first_probe: f64,
    /// foca's gossip timer while there is nothing to send, and when it last fired.
    paused_gossip: Option<(Duration, Timer<SwimIdentity>)>,
}

impl FocaRuntime {
    fn after(&mut self, delay: Duration, due: CoreTimer) {
        self.at(self.now + delay, due);
    }

    fn at(&mut self, at: Duration, due: CoreTimer) -> (Duration, u64) {
        self.sequence += 1;
        self.timers.insert((at, self.sequence), due);
        (at, self.sequence)
    }

    fn send(&mut self, to: SocketAddr, kind: u8, data: &[u8]) {
        let mut body = Vec::with_capacity(data.len() + 1);
        body.push(kind);
        body.extend_from_slice(data);
        self.actions.push_back(GossipAction::Send { to, body });
    }
}

impl Runtime<SwimIdentity> for FocaRuntime {
    fn notify(&mut self, notification: Notification<'_, SwimIdentity>) {
        self.notes.push(notification.to_owned());
    }

    fn send_to(&mut self, to: SwimIdentity, data: &[u8]) {
        self.send(to.address, KIND_SWIM, data);
    }

    fn submit_after(&mut self, event: Timer<SwimIdentity>, after: Duration) {
        match event {
            Timer::ChangeSuspectToDown { .. } => self.suspected.push(event),
            // A random first delay, so that nodes started together do not probe in step.
            Timer::ProbeRandomMember(token) if self.probe_token.replace(token) != Some(token) => {
                self.drop_stale(token);
                self.after(after.mul_f64(self.first_probe), CoreTimer::Swim(event));
            }
            Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. } => {
                self.after(after * self.probe_interval_factor, CoreTimer::Swim(event));
            }
            Timer::PeriodicGossip(_) => {
                self.paused_gossip = None;
                self.after(after, CoreTimer::Swim(event));
            }
            _ => self.after(after, CoreTimer::Swim(event)),
        }
    }
}

impl GossipCore {
    /// A node without any known members. `seed` makes every random choice reproducible.
    ///
    /// Errors: the name, id, tags or timings are invalid.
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
            config,
            swim,
            shared,
            effects: FocaRuntime {
                now,
                probe_interval_factor: 1,
                first_probe: rng.random_range(0.1..1.0),
                ..FocaRuntime::default()
            },
            table: MemberTable::default(),
            rng,
            tags_version: 1,
            phase: MembershipPhase::Running,
            seeds: BTreeSet::new(),
            scaled_for: 1,
            overtaken_at: None,
            hurried_at: None,
            vivaldi: Vivaldi::default(),
            probe: None,
            coordinate_counts: CoordinateCounts::default(),
            peer_coordinates: BTreeMap::new(),
            failure_detector: suspicion::FailureDetector::default(),
            clusters: cluster::ClusterMemory::default(),
            counts: SwimCounts::default(),
            probe_durations: Arc::default(),
            untagged: BTreeSet::new(),
            departed: departed::DepartedMembers::default(),
            started: now,
            name_taken_since: None,
            name_taken_reported: false,
        };
        core.start();
        Ok(core)
    }

    fn start(&mut self) {
        let own = self.swim.identity().clone();
        self.table.mark_up(self.effects.now, &own);
        self.publish_tags();
        // The first exchange is early: in a burst of joins, gossip may use up its retransmissions before all members
        // have every update.
        self.after_about(self.config.timing.sync_interval / 8, CoreTimer::Sync);
        self.after_about(self.config.timing.reconnect_interval, CoreTimer::Reconnect);
        self.effects.after(SWEEP_INTERVAL, CoreTimer::Sweep);
        self.settle();
        // There are no subscribers yet, and the first snapshot already contains this node.
        self.effects.actions.clear();
    }

    /// This node as the other members see it.
    #[must_use]
    pub fn local(&self) -> GossipMember {
        let status = match self.phase {
            MembershipPhase::Running => GossipMemberStatus::Alive,
            MembershipPhase::Leaving { .. } => GossipMemberStatus::Leaving,
            MembershipPhase::Left => GossipMemberStatus::Left,
        };
        member_of(self.swim.identity(), self.tags.clone(), status)
    }

    /// All listed members by name, this node included.
    #[must_use]
    pub fn members(&self) -> Vec<Arc<GossipMember>> {
        self.table.snapshot()
    }

    /// Members that were pruned or whose time in the list has run out, as they were last. They are kept until they
    /// return.
    #[must_use]
    pub fn removed_members(&self) -> Vec<Arc<GossipMember>> {
        self.table.removed()
    }

    /// The listed member with this name.
    #[must_use]
    pub fn member_named(&self, name: &str) -> Option<Arc<GossipMember>> {
        self.table.by_name(name).map(|r| Arc::clone(&r.member))
    }

    /// Whether [`Self::members`] or [`Self::removed_members`] changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.table.changed)
    }

    /// Updates refused because `members_max` was reached.
    #[must_use]
    pub fn members_refused(&self) -> u64 {
        lock(&self.shared).refused
    }

    /// Active members other than this node.
    #[must_use]
    pub fn peers_active(&self) -> usize {
        self.swim.num_members()
    }

    /// Deadline by which [`Self::handle_timers`] must be called.
    #[must_use]
    pub fn next_timer(&self) -> Option<Duration> {
        let first = self.effects.timers.iter().take(2);
        // The sweep can wait for the wake-up of the next probe.
        first
            .map(|((at, _), timer)| match timer {
                CoreTimer::Sweep => *at + SWEEP_INTERVAL / 2,
                _ => *at,
            })
            .min()
    }

    /// Takes the next effect to perform, in order.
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
        let was_probing = self.failure_detector.unanswered_probe().is_some();
        let sound = match body.split_first() {
            Some((&KIND_SWIM, data)) => match self.swim.handle_data(data, &mut self.effects) {
                Ok(()) => true,
                Err(error) => {
                    tracing::debug!(peer.addr = %from, %error, "gossip packet refused");
                    false
                }
            },
            Some((&KIND_NOTICE, data)) => self.handle_notice(from, data),
            Some((&KIND_COORDINATE, data)) => self.handle_coordinate(from, data),
            Some((&KIND_NACK, data)) => self.handle_nack(from, data),
            _ => false,
        };
        self.settle();
        if was_probing && self.failure_detector.unanswered_probe().is_none() {
            self.skip_indirect_probe();
        }
        sound
    }

    /// Runs every timer that is due.
    pub fn handle_timers(&mut self, now: Duration) {
        self.set_time(now);
        let due = self.next_timer().unwrap_or(now);
        let late = now.saturating_sub(due);
        if late > self.config.timing.late() {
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
                CoreTimer::NackDeadline(errand) => self.on_nack_deadline(errand),
            }
            self.settle();
        }
    }

    /// Adds addresses to try when no other member is reachable (successful joins, the file of known addresses).
    pub fn add_seeds(&mut self, addresses: impl IntoIterator<Item = SocketAddr>) {
        let own = self.config.advertise;
        self.seeds
            .extend(addresses.into_iter().filter(|a| *a != own));
        while self.seeds.len() > KNOWN_MAX {
            self.seeds.pop_last();
        }
    }

    /// Addresses to try after a restart: active and failed members, servers first; at most 1,024.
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
    /// Errors: [`GossipError::TagsTooLarge`]; the old tags stay in effect.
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

    /// Marks a failed member as left on all nodes; `prune` also removes it from the list.
    ///
    /// Errors: [`GossipError::UnknownMember`], [`GossipError::MemberAlive`].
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
                OwnedNotification::Active => self.clear_suspicion_timers(),
                OwnedNotification::Idle | OwnedNotification::Defunct => {}
            }
        }
    }

    fn apply_member_up(&mut self, peer: &SwimIdentity) {
        self.counts.alive += 1;
        self.table.mark_up(self.effects.now, peer);
        // Tags mostly arrive in the same packet; if every member requested them at once, a new node would be
        // overloaded.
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

    /// Publishes our new incarnation; tags and a pending leave notice belong to an incarnation and are sent again.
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

    /// Schedules `due` after `base` ± 20 %, so that nodes started together do not act in step.
    fn after_about(&mut self, base: Duration, due: CoreTimer) {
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
