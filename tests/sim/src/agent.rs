//! A simulated agent that runs the real `weft-gossip` membership core on a simulated host.
//!
//! Performs the core's actions and records its events. All protocol decisions are made by the core.

use std::net::SocketAddr;
use std::time::Duration;

use weft_gossip::core::{GossipAction, GossipCore};
use weft_gossip::{GossipCoreConfig, GossipMember, GossipMemberStatus, MemberEvent, MemberTags};

use crate::world::{HostOutbox, SimulatedNode};

/// Kind of a member event that an agent reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberEventKind {
    /// The member joined or rejoined.
    Joined,
    /// The member's tags, address or intent changed.
    Updated,
    Failed,
    Left,
    /// The member was removed from the member list.
    Reaped,
}

/// A recorded member event.
#[derive(Clone, Copy, Debug)]
pub struct RecordedEvent {
    /// Time of the event on the agent's local clock.
    pub at: Duration,
    pub kind: MemberEventKind,
    /// The member's number, derived from its ID.
    pub member: u64,
    /// The member's incarnation number.
    pub incarnation: u64,
}

/// A simulated agent.
#[derive(Debug)]
pub struct SimulatedAgent {
    /// The real membership core.
    pub core: GossipCore,
    /// Member events that the core has reported.
    pub events: Vec<RecordedEvent>,
    /// Whether the agent has left the pool.
    pub left: bool,
    /// Number of name and ID conflicts that the core reported.
    pub conflicts: usize,
    /// Number of state exchanges that the core rejected.
    pub refused: usize,
}

/// Returns the address of agent `n`.
#[must_use]
pub fn address(n: u64) -> SocketAddr {
    let [.., a, b, c] = n.to_be_bytes();
    SocketAddr::from(([10, a, b, c], 8301))
}

/// Returns the configuration of agent `n`, with production defaults.
#[must_use]
pub fn config(n: u64) -> GossipCoreConfig {
    let id = format!("00000000-0000-4000-8000-{n:012x}");
    let mut config = GossipCoreConfig::new(&format!("node-{n}"), &id, "dc1", address(n));
    config.tags = tags(n, 0);
    config
}

/// Returns tags of a realistic size. Different values of `version` produce different tags.
#[must_use]
pub fn tags(n: u64, version: u64) -> MemberTags {
    [
        ("role", "node".to_owned()),
        ("dc", "dc1".to_owned()),
        ("build", "0.1.0:00000000".to_owned()),
        ("id", format!("00000000-0000-4000-8000-{n:012x}")),
        ("v", version.to_string()),
    ]
    .into_iter()
    .map(|(key, value)| (key.to_owned(), value))
    .collect()
}

/// Returns the agent number encoded in the member's ID.
#[must_use]
pub fn number(member: &GossipMember) -> u64 {
    let (_, digits) = member.id.rsplit_once('-').unwrap_or_default();
    u64::from_str_radix(digits, 16).unwrap_or(u64::MAX)
}

impl SimulatedAgent {
    /// Starts the membership core.
    #[must_use]
    pub fn start(config: GossipCoreConfig, now: Duration, seed: u64) -> Self {
        Self {
            core: GossipCore::new(config, now, seed).expect("the scenario's settings are usable"),
            events: Vec::new(),
            left: false,
            conflicts: 0,
            refused: 0,
        }
    }

    /// Exchanges member lists with an address, as `weft join` does.
    pub fn join(&mut self, now: Duration, to: SocketAddr, out: &mut HostOutbox) {
        out.streams.push((to, self.core.exchange_open(now, true)));
        self.core.add_seeds([to]);
        self.perform_actions(now, out);
    }

    /// Returns this agent's member list entry for agent `n`.
    #[must_use]
    pub fn member(&self, n: u64) -> Option<std::sync::Arc<GossipMember>> {
        self.core.member_named(&format!("node-{n}"))
    }

    /// Returns `true` if this agent considers agent `n` alive and has received its tags.
    #[must_use]
    pub fn sees(&self, n: u64) -> bool {
        self.member(n)
            .is_some_and(|m| m.status == GossipMemberStatus::Alive && !m.tags.is_empty())
    }

    /// Performs the actions that the core has requested.
    pub fn perform_actions(&mut self, now: Duration, out: &mut HostOutbox) {
        while let Some(action) = self.core.poll() {
            match action {
                GossipAction::Send { to, body } => out.datagrams.push((to, body)),
                GossipAction::Sync { peer } => out
                    .streams
                    .push((peer, self.core.exchange_open(now, false))),
                GossipAction::Event(event) => self.record_event(now, &event),
                GossipAction::UserEvent(_) => {}
                GossipAction::LeaveDone | GossipAction::NameTaken { .. } => self.left = true,
                // Skip the TCP fallback probe, because simulated network faults affect TCP and UDP alike.
                GossipAction::ProbeOverTcp(_) => {}
                GossipAction::NameConflict { .. } | GossipAction::IdConflict { .. } => {
                    self.conflicts += 1
                }
            }
        }
    }

    fn record_event(&mut self, at: Duration, event: &MemberEvent) {
        let (kind, member) = match event {
            MemberEvent::Joined(m) => (MemberEventKind::Joined, m),
            MemberEvent::Updated(m) => (MemberEventKind::Updated, m),
            MemberEvent::Failed(m) => (MemberEventKind::Failed, m),
            MemberEvent::Left(m) => (MemberEventKind::Left, m),
            MemberEvent::Reaped(m) => (MemberEventKind::Reaped, m),
            MemberEvent::Resync(_) => return,
        };
        self.events.push(RecordedEvent {
            at,
            kind,
            member: number(member),
            incarnation: member.incarnation,
        });
    }
}

impl SimulatedNode for SimulatedAgent {
    fn on_datagram(&mut self, now: Duration, from: SocketAddr, data: &[u8], out: &mut HostOutbox) {
        self.core.handle_packet(now, from, data);
        self.perform_actions(now, out);
    }

    fn on_frame(
        &mut self,
        now: Duration,
        from: SocketAddr,
        data: &[u8],
        out: &mut HostOutbox,
    ) -> Option<Vec<u8>> {
        let answered = self.core.exchange(now, from, data);
        self.refused += usize::from(answered.outcome.is_err());
        self.perform_actions(now, out);
        answered.frame
    }

    fn on_timer(&mut self, now: Duration, out: &mut HostOutbox) {
        self.core.handle_timers(now);
        self.perform_actions(now, out);
    }

    fn next_timer(&self) -> Option<Duration> {
        self.core.next_timer()
    }
}
