//! Wire formats for notices and full states, and validation of received data (names, tags and the member limit).
//!
//! foca calls [`WireCodec`] and [`NoticeHandler`]. They record what they observe in [`CodecState`], which the core
//! reads after each call into foca.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Buf, BufMut};
use foca::{BroadcastHandler, Codec, Header, Invalidates, Message, PostcardCodec};
use serde::{Deserialize, Serialize};

use crate::config::{ACCUSERS_MAX, AllowedNetworks, TAGS_MAX_BYTES};
use crate::error::GossipError;
use crate::events::{UserEvent, UserEventLog, UserEventState};
use crate::member::MemberTags;
use crate::swim_identity::{NodeId, SwimIdentity};

/// A weft-specific message that is sent alongside SWIM's membership updates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum GossipNotice {
    /// The tags of one incarnation of a node; the highest (incarnation, version) wins.
    Tags {
        id: NodeId,
        incarnation: u64,
        version: u64,
        tags: MemberTags,
    },
    /// This incarnation of the node is leaving, or was force-left by an operator if `forced` is set.
    Leave {
        id: NodeId,
        incarnation: u64,
        forced: bool,
        prune: bool,
    },
    /// Requests the tags of the node `id`. Sent directly and never relayed.
    TagsWanted { id: NodeId },
    /// A user event.
    Event(UserEvent),
    /// Reports that a member is suspected of having failed.
    Accuse(Accusation),
    /// Notifies the receiver that its node ID has already been used with a higher incarnation. Sent directly and never
    /// relayed.
    Newer { incarnation: u64 },
    /// Another live member has the receiver's name. Sent directly, never relayed.
    NameTaken { holder: SocketAddr },
}

/// A suspicion report. Member `by` could not reach this incarnation of node `id`, either directly or through indirect
/// probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Accusation {
    pub(crate) id: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) swim_incarnation: u16,
    pub(crate) by: NodeId,
}

/// Kinds of notice in [`CodecState::newest`].
pub(crate) const KIND_TAGS: u8 = 0;
pub(crate) const KIND_LEAVE: u8 = 1;
/// Kind of a user event notice. Keys of this kind contain the event ID instead of a node ID.
const KIND_EVENT: u8 = 2;
const KIND_ACCUSE: u8 = 3;
/// How long a suspicion report is stored, so that duplicates are not relayed.
const ACCUSATION_KEPT: Duration = Duration::from_secs(60);
/// Maximum number of stored suspicion reports. Additional reports are not relayed.
const ACCUSATIONS_MAX: usize = 8_192;

impl GossipNotice {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).expect("plain data always encodes")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, postcard::Error> {
        postcard::from_bytes(bytes)
    }
}

/// Returns [`GossipError::TagsTooLarge`] if the encoded tags exceed `TAGS_MAX_BYTES`.
pub(crate) fn check_tags(tags: &MemberTags) -> Result<(), GossipError> {
    let size = postcard::to_stdvec(tags)
        .expect("plain data always encodes")
        .len();
    if size <= TAGS_MAX_BYTES {
        return Ok(());
    }
    let largest = tags
        .iter()
        .max_by_key(|(k, v)| k.len() + v.len())
        .map(|(k, _)| k.clone())
        .unwrap_or_default();
    Err(GossipError::TagsTooLarge {
        size,
        max: TAGS_MAX_BYTES,
        largest,
    })
}

/// Wire representation of a member's status. The variants are in the order of Consul's status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WireStatus {
    Alive,
    Leaving,
    Left,
    Failed,
}

/// The entry for one member in a `SyncState`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateRow {
    pub(crate) peer: SwimIdentity,
    pub(crate) swim_incarnation: u16,
    pub(crate) status: WireStatus,
    /// Seconds since the member left or failed; 0 while it is active.
    pub(crate) down_seconds: u64,
    pub(crate) tags_version: u64,
    pub(crate) tags: MemberTags,
}

/// A node's full membership state, exchanged over TCP. The first row describes the sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncState {
    pub(crate) datacenter: String,
    pub(crate) rows: Vec<StateRow>,
    /// User event state. Encoded after the other fields, so that older versions ignore it.
    #[serde(skip)]
    pub(crate) events: UserEventState,
}

impl SyncState {
    /// Encodes the state for the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let state = postcard::to_stdvec(self).expect("plain data always encodes");
        postcard::to_extend(&self.events, state).expect("plain data always encodes")
    }

    /// Returns the sender's datacenter.
    #[must_use]
    pub fn datacenter(&self) -> &str {
        &self.datacenter
    }

    /// Decodes the output of [`Self::encode`]. Returns `None` if the bytes are malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut state, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        if !rest.is_empty() {
            state.events = postcard::from_bytes(rest).ok()?;
        }
        Some(state)
    }
}

/// State that the codec and the notice handler share with the core.
#[derive(Debug)]
pub(crate) struct CodecState {
    pub(crate) own: SwimIdentity,
    pub(crate) members_max: usize,
    pub(crate) allowed_networks: AllowedNetworks,
    /// IDs of the nodes that foca is tracking.
    pub(crate) known: BTreeSet<NodeId>,
    /// Highest incarnation, with its address, that another process is reported to have used with this node's ID.
    pub(crate) foreign_incarnation: Option<(u64, SocketAddr)>,
    /// The newest (incarnation, version) per kind of notice and node.
    pub(crate) newest: BTreeMap<(u8, NodeId), (u64, u64)>,
    /// New notices for the core.
    pub(crate) inbox: Vec<GossipNotice>,
    /// Number of updates rejected because `members_max` was reached.
    pub(crate) refused: u64,
    pub(crate) events: UserEventLog,
    /// Whether to relay user events. True if there are other members and the send queue is not full.
    pub(crate) relays: bool,
    /// Received suspicion reports. Maps (suspect, accuser) to the suspect's incarnations and the time of receipt.
    pub(crate) accused: BTreeMap<(NodeId, NodeId), ((u64, u16), Duration)>,
    /// The core's current time.
    pub(crate) now: Duration,
    /// Probe messages observed by the codec since the core last read this field.
    pub(crate) observed_probes: ObservedProbes,
}

/// Probe messages observed by the codec. They are recorded here because foca does not report probes.
#[derive(Debug, Default)]
pub(crate) struct ObservedProbes {
    /// Sender of the latest packet.
    pub(crate) sender: Option<SwimIdentity>,
    /// The member that this node pinged, and the probe number.
    pub(crate) pinged: Option<(SwimIdentity, u8)>,
    /// The member that acknowledged this node's probe, and the probe number.
    pub(crate) acked: Option<(NodeId, u8)>,
    /// Members to which we sent an ack.
    pub(crate) acked_pings_from: Vec<SocketAddr>,
    /// Sequence numbers of this node's probes that were acknowledged through an intermediary.
    pub(crate) forwarded_acks: Vec<u8>,
    /// Number of indirect probe requests that this node sent.
    pub(crate) indirect_requests: usize,
    /// Indirect probes sent on behalf of other members, as (target, requester's address, requester's probe number).
    pub(crate) indirect_probes: Vec<(SwimIdentity, SocketAddr, u8)>,
    /// Members that acknowledged an indirect probe sent by this node.
    pub(crate) indirect_acks: Vec<NodeId>,
}

pub(crate) type CodecStateHandle = Arc<Mutex<CodecState>>;

pub(crate) fn lock(shared: &CodecStateHandle) -> MutexGuard<'_, CodecState> {
    // Every critical section leaves the fields consistent, so the value behind a poisoned lock is still valid.
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl CodecState {
    /// Returns `true` if an update about `peer` may be applied, and counts a new peer towards the member limit.
    pub(crate) fn admit(&mut self, peer: &SwimIdentity) -> bool {
        if peer.id == self.own.id {
            self.record_own_identity(peer);
            return true;
        }
        if !peer.is_well_formed() || !self.allowed_networks.contains(peer.address) {
            return false;
        }
        if self.known.contains(&peer.id) {
            return true;
        }
        if self.known.len() >= self.members_max {
            self.refused += 1;
            return false;
        }
        self.known.insert(peer.id);
        true
    }

    fn record_own_identity(&mut self, peer: &SwimIdentity) {
        let other = *peer != self.own && peer.incarnation >= self.own.incarnation;
        if other
            && self
                .foreign_incarnation
                .is_none_or(|(n, _)| peer.incarnation > n)
        {
            self.foreign_incarnation = Some((peer.incarnation, peer.address));
        }
    }

    /// Passes a new notice to the core without relaying it.
    pub(crate) fn receive_without_relay(&mut self, notice: GossipNotice) {
        if self.record_notice_if_new(&notice).is_some() {
            self.inbox.push(notice);
        }
    }

    /// Passes a new notice to the core. Returns its key if it should also be relayed.
    fn receive(&mut self, notice: GossipNotice) -> Option<NoticeKey> {
        let key = self.record_notice_if_new(&notice)?;
        let should_relay = match &notice {
            GossipNotice::Event(_) => self.relays,
            GossipNotice::Accuse(accusation) => accusation.id != self.own.id,
            _ => true,
        };
        self.inbox.push(notice);
        should_relay.then_some(key)
    }

    /// Records a suspicion report and returns `true` if it is new. At most `ACCUSERS_MAX` reports are accepted per
    /// incarnation of a suspect.
    fn record_accusation_if_new(&mut self, accusation: &Accusation) -> bool {
        let incarnations = (accusation.incarnation, accusation.swim_incarnation);
        if accusation.id == self.own.id {
            // Reports about this node are not deduplicated. The sender repeats the report until this node refutes it.
            return accusation.incarnation == self.own.incarnation;
        }
        let mut against = self
            .accused
            .range((accusation.id, [0; 16])..=(accusation.id, [0xff; 16]));
        let accusers = against
            .clone()
            .filter(|(_, (known, _))| *known == incarnations);
        if accusers.count() >= ACCUSERS_MAX
            || against.any(|((_, by), (known, _))| {
                *known > incarnations || (*by == accusation.by && *known == incarnations)
            })
            || self.accused.len() >= ACCUSATIONS_MAX
            || !self.known.contains(&accusation.id)
        {
            return false;
        }
        self.accused
            .insert((accusation.id, accusation.by), (incarnations, self.now));
        true
    }

    /// Removes expired suspicion reports.
    pub(crate) fn forget_accusations(&mut self) {
        let now = self.now;
        self.accused
            .retain(|_, (_, at)| now < *at + ACCUSATION_KEPT);
    }

    /// Records `notice` and returns its key if it has not been seen before.
    fn record_notice_if_new(&mut self, notice: &GossipNotice) -> Option<NoticeKey> {
        let (kind, id, rank) = match notice {
            GossipNotice::Tags {
                id,
                incarnation,
                version,
                tags,
            } => {
                check_tags(tags).ok()?;
                (KIND_TAGS, *id, (*incarnation, *version))
            }
            GossipNotice::Leave {
                id,
                incarnation,
                forced,
                prune,
            } => (
                KIND_LEAVE,
                *id,
                (*incarnation, u64::from(*forced) + 2 * u64::from(*prune)),
            ),
            GossipNotice::TagsWanted { .. }
            | GossipNotice::Newer { .. }
            | GossipNotice::NameTaken { .. } => {
                return None;
            }
            GossipNotice::Accuse(accusation) => {
                // The accuser is part of the key, so that accusations by different members do not replace each other.
                let mut id = accusation.id;
                id.iter_mut().zip(accusation.by).for_each(|(a, b)| *a ^= b);
                return self
                    .record_accusation_if_new(accusation)
                    .then_some(NoticeKey {
                        kind: KIND_ACCUSE,
                        id,
                    });
            }
            GossipNotice::Event(event) => {
                return self.events.record_if_new(event).then_some(NoticeKey {
                    kind: KIND_EVENT,
                    id: event.id,
                });
            }
        };
        let key = (kind, id);
        match self.newest.get(&key) {
            Some(known) if *known >= rank => return None,
            Some(_) => {}
            None if self.newest.len() >= 2 * self.members_max + 2 => {
                self.refused += 1;
                return None;
            }
            None => {}
        }
        self.newest.insert(key, rank);
        Some(NoticeKey { kind, id })
    }
}

/// Postcard codec with admission control. A rejected member update is replaced with an update stating that this node is
/// alive, which foca ignores. This way, one bad update does not invalidate the whole packet.
pub(crate) struct WireCodec {
    shared: CodecStateHandle,
}

impl WireCodec {
    pub(crate) fn new(shared: CodecStateHandle) -> Self {
        Self { shared }
    }
}

impl Codec<SwimIdentity> for WireCodec {
    type Error = postcard::Error;

    fn encode_header(
        &mut self,
        header: &Header<SwimIdentity>,
        buf: impl BufMut,
    ) -> Result<(), Self::Error> {
        match header.message {
            Message::Ping(number) => {
                lock(&self.shared).observed_probes.pinged = Some((header.dst.clone(), number));
            }
            Message::Ack(_) => lock(&self.shared)
                .observed_probes
                .acked_pings_from
                .push(header.dst.address),
            Message::PingReq { .. } => lock(&self.shared).observed_probes.indirect_requests += 1,
            Message::IndirectPing {
                ref origin,
                probe_number,
            } => {
                let indirect_probe = (header.dst.clone(), origin.address, probe_number);
                lock(&self.shared)
                    .observed_probes
                    .indirect_probes
                    .push(indirect_probe);
            }
            _ => {}
        }
        PostcardCodec.encode_header(header, buf)
    }

    fn decode_header(&mut self, buf: impl Buf) -> Result<Header<SwimIdentity>, Self::Error> {
        let header: Header<SwimIdentity> = PostcardCodec.decode_header(buf)?;
        let mut shared = lock(&self.shared);
        if !shared.admit(&header.src) {
            return Err(postcard::Error::SerdeDeCustom);
        }
        shared.observed_probes.sender = Some(header.src.clone());
        match header.message {
            Message::Ack(number) => shared.observed_probes.acked = Some((header.src.id, number)),
            Message::ForwardedAck { probe_number, .. } => {
                shared.observed_probes.forwarded_acks.push(probe_number)
            }
            Message::IndirectAck { .. } => shared.observed_probes.indirect_acks.push(header.src.id),
            _ => {}
        }
        Ok(header)
    }

    fn encode_member(
        &mut self,
        member: &foca::Member<SwimIdentity>,
        buf: impl BufMut,
    ) -> Result<(), Self::Error> {
        PostcardCodec.encode_member(member, buf)
    }

    fn decode_member(&mut self, buf: impl Buf) -> Result<foca::Member<SwimIdentity>, Self::Error> {
        let member: foca::Member<SwimIdentity> = PostcardCodec.decode_member(buf)?;
        let mut shared = lock(&self.shared);
        if shared.admit(member.id()) {
            Ok(member)
        } else {
            Ok(foca::Member::alive(shared.own.clone()))
        }
    }
}

/// Receives notices from foca and decides which of them it relays.
pub(crate) struct NoticeHandler {
    shared: CodecStateHandle,
}

impl NoticeHandler {
    pub(crate) fn new(shared: CodecStateHandle) -> Self {
        Self { shared }
    }
}

/// Key of a notice in the broadcast queue. A new notice replaces any queued notice with the same key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NoticeKey {
    kind: u8,
    id: NodeId,
}

impl Invalidates for NoticeKey {
    fn invalidates(&self, other: &Self) -> bool {
        self == other
    }
}

impl BroadcastHandler<SwimIdentity> for NoticeHandler {
    type Key = NoticeKey;
    type Error = postcard::Error;

    fn receive_item(
        &mut self,
        data: &[u8],
        sender: Option<&SwimIdentity>,
    ) -> Result<Option<NoticeKey>, postcard::Error> {
        let notice = GossipNotice::decode(data)?;
        let mut shared = lock(&self.shared);
        let is_gossiped_event = sender.is_some() && matches!(notice, GossipNotice::Event(_));
        if is_gossiped_event && !shared.events.accepts_gossip() {
            return Ok(None);
        }
        Ok(shared.receive(notice))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NAME_MAX_BYTES;

    fn peer(n: u8, incarnation: u64) -> SwimIdentity {
        SwimIdentity {
            id: [n; 16],
            incarnation,
            address: ([127, 0, 0, n], 8301).into(),
            name: format!("n{n}"),
        }
    }

    fn shared(members_max: usize) -> CodecState {
        CodecState {
            own: peer(1, 5),
            members_max,
            allowed_networks: AllowedNetworks::default(),
            known: BTreeSet::new(),
            foreign_incarnation: None,
            newest: BTreeMap::new(),
            inbox: Vec::new(),
            refused: 0,
            events: UserEventLog::new(std::time::Duration::ZERO),
            relays: true,
            accused: BTreeMap::new(),
            now: Duration::ZERO,
            observed_probes: ObservedProbes::default(),
        }
    }

    #[test]
    fn state_without_event_section_decodes_for_backward_compatibility() {
        let mut full = shared(8);
        let event = full.events.stamp([7; 16], b"deploy".to_vec()).unwrap();
        full.events.record_if_new(&event);
        let state = SyncState {
            datacenter: "dc1".into(),
            rows: Vec::new(),
            events: full.events.exchange_state(),
        };
        let bytes = state.encode();
        assert_eq!(SyncState::decode(&bytes), Some(state.clone()));
        let earlier = postcard::to_stdvec(&state).unwrap();
        assert_eq!(
            SyncState::decode(&earlier).map(|state| state.events),
            Some(UserEventState::default()),
            "as an earlier version sends it"
        );
        assert_eq!(SyncState::decode(&bytes[..bytes.len() - 1]), None, "cut");
        let (_, rest) = postcard::take_from_bytes::<SyncState>(&bytes).unwrap();
        assert!(!rest.is_empty(), "an earlier version stops before it");
    }

    #[test]
    fn events_are_not_relayed_without_other_members() {
        let mut shared = shared(8);
        let mut fire = |relays, n| {
            shared.relays = relays;
            let event = shared.events.stamp([n; 16], Vec::new()).unwrap();
            let key = shared.receive(GossipNotice::Event(event));
            (key.is_some(), shared.inbox.len())
        };
        assert_eq!(fire(true, 1), (true, 1));
        assert_eq!(fire(false, 2), (false, 2));
    }

    #[test]
    fn admit_enforces_member_limit_and_detects_foreign_incarnation() {
        let mut shared = shared(2);
        assert!(shared.admit(&peer(2, 1)) && shared.admit(&peer(3, 1)));
        assert!(!shared.admit(&peer(4, 1)));
        assert!(
            shared.admit(&peer(2, 2)),
            "a known member passes at the bound"
        );
        assert_eq!(shared.refused, 1);
        assert!(
            shared.admit(&peer(1, 4)) && shared.foreign_incarnation.is_none(),
            "an older life of ours is no matter"
        );
        assert!(shared.admit(&peer(1, 9)));
        assert_eq!(shared.foreign_incarnation.map(|(n, _)| n), Some(9));
        assert!(!shared.admit(&SwimIdentity {
            name: "x".repeat(NAME_MAX_BYTES + 1),
            ..peer(2, 3)
        }));
    }

    #[test]
    fn duplicate_and_outdated_notices_are_ignored() {
        let mut shared = shared(8);
        let tags = |incarnation, version| GossipNotice::Tags {
            id: [2; 16],
            incarnation,
            version,
            tags: MemberTags::new(),
        };
        assert!(shared.record_notice_if_new(&tags(1, 1)).is_some());
        assert!(shared.record_notice_if_new(&tags(1, 1)).is_none());
        assert!(shared.record_notice_if_new(&tags(1, 2)).is_some());
        assert!(shared.record_notice_if_new(&tags(1, 1)).is_none());
        assert!(shared.record_notice_if_new(&tags(2, 0)).is_some());
        let huge = MemberTags::from([("k".to_owned(), "v".repeat(600))]);
        assert!(
            shared
                .record_notice_if_new(&GossipNotice::Tags {
                    id: [2; 16],
                    incarnation: 9,
                    version: 9,
                    tags: huge
                })
                .is_none()
        );
    }

    #[test]
    fn oversized_tags_error_names_largest_tag() {
        let tags = MemberTags::from([
            ("small".into(), "x".into()),
            ("big".into(), "v".repeat(600)),
        ]);
        let error = check_tags(&tags).unwrap_err().to_string();
        assert!(
            error.contains("\"big\"") && error.contains("512"),
            "{error}"
        );
    }

    #[test]
    fn member_outside_allowed_networks_is_rejected() {
        let mut shared = shared(10);
        shared.allowed_networks = ["192.0.2.0/28".parse().unwrap()].into_iter().collect();
        let at = |address: &str| SwimIdentity {
            address: address.parse().unwrap(),
            ..peer(2, 1)
        };
        assert!(shared.admit(&at("192.0.2.5:8301")));
        assert!(!shared.admit(&at("192.0.2.99:8301")));
    }
}
