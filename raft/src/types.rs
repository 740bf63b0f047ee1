//! The crate-private openraft type configuration, and the encoding of openraft's log IDs, votes and memberships.
//!
//! weft uses one leader per term (`leader_id_std`). Session expiry and the leader's background tasks are fenced by the
//! term alone, so a term must identify a single leader. The cost is an occasional split vote, which pre-vote and
//! randomized timeouts make rare.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::impls::leader_id_std;
use openraft::vote::RaftLeaderId;
use prost::Message;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::log::{EntryKind, LogEntry, LogPosition};
use crate::peer::{RaftId, RaftServerData};
use crate::wire;

openraft::declare_raft_types!(
    /// The type configuration of openraft.
    pub(crate) Types:
        D = OpaqueBytes,
        R = OpaqueBytes,
        NodeId = RaftId,
        Node = RaftServerData,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<u64, RaftId>,
        AsyncRuntime = crate::runtime::RaftRuntime,
);

pub(crate) type LogId = openraft::alias::LogIdOf<Types>;
pub(crate) type RaftVote = openraft::alias::VoteOf<Types>;
pub(crate) type RaftEntry = openraft::alias::EntryOf<Types>;
pub(crate) type RaftMembership = openraft::Membership<RaftId, RaftServerData>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;

/// Opaque bytes of a proposal or a reply.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct OpaqueBytes(pub(crate) Bytes);

impl fmt::Debug for OpaqueBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for OpaqueBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

// openraft's `serde` feature requires these impls for every payload; they are never called.
impl Serialize for OpaqueBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for OpaqueBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<u8>::deserialize(deserializer).map(|bytes| Self(Bytes::from(bytes)))
    }
}

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(
        leader_id_std::LeaderId::new(term, RaftId::default()).to_committed(),
        index,
    )
}

pub(crate) fn term_of(id: &LogId) -> u64 {
    *id.leader_id
}

/// Converts a log ID to a `LogPosition`. `leader` is always 0, because the term already identifies the leader.
pub(crate) fn position(id: &LogId) -> LogPosition {
    LogPosition {
        term: term_of(id),
        leader: 0,
        index: id.index,
    }
}

pub(crate) fn from_position(position: LogPosition) -> LogId {
    log_id(position.term, position.index)
}

const VOTE_FORMAT: u8 = 1;
const VOTE_BYTES: usize = 1 + 8 + 16 + 1;

/// Encodes a vote for the log store as format version, term (big-endian), server ID and committed flag.
pub(crate) fn encode_vote(vote: &RaftVote) -> Bytes {
    let mut bytes = BytesMut::with_capacity(VOTE_BYTES);
    bytes.put_u8(VOTE_FORMAT);
    bytes.put_u64(vote.leader_id.term);
    bytes.put_slice(vote.leader_id.voted_for.0.as_bytes());
    bytes.put_u8(u8::from(vote.committed));
    bytes.freeze()
}

pub(crate) fn decode_vote(bytes: &Bytes) -> io::Result<RaftVote> {
    let mut rest = bytes.clone();
    if rest.len() != VOTE_BYTES || rest.get_u8() != VOTE_FORMAT {
        return Err(corrupt("vote record has an unknown form"));
    }
    let term = rest.get_u64();
    let id =
        RaftId::from_slice(&rest.split_to(16)).ok_or_else(|| corrupt("vote record holds no id"))?;
    Ok(new_vote(term, id, rest.get_u8() != 0))
}

pub(crate) fn new_vote(term: u64, id: RaftId, committed: bool) -> RaftVote {
    if committed {
        RaftVote::new_committed(term, id)
    } else {
        RaftVote::new(term, id)
    }
}

pub(crate) fn membership_record(membership: &RaftMembership) -> wire::Membership {
    wire::Membership {
        voters: membership
            .get_joint_config()
            .iter()
            .map(|set| wire::membership::Voters {
                ids: set.iter().map(|id| id.to_bytes()).collect(),
            })
            .collect(),
        peers: membership
            .nodes()
            .map(|(id, node)| peer_record(id, node))
            .collect(),
    }
}

pub(crate) fn membership_of(record: wire::Membership) -> io::Result<RaftMembership> {
    let mut voters = Vec::with_capacity(record.voters.len());
    for set in record.voters {
        let ids: Option<BTreeSet<RaftId>> =
            set.ids.iter().map(|id| RaftId::from_slice(id)).collect();
        voters.push(ids.ok_or_else(|| corrupt("membership holds a malformed id"))?);
    }
    let mut peers = BTreeMap::new();
    for peer in record.peers {
        let (id, node) = peer_of(peer)?;
        peers.insert(id, node);
    }
    RaftMembership::new(voters, peers)
        .map_err(|cause| corrupt(&format!("membership is inconsistent: {cause}")))
}

fn peer_record(id: &RaftId, node: &RaftServerData) -> wire::Peer {
    wire::Peer {
        id: id.to_bytes(),
        name: node.name.clone(),
        address: node.address.clone(),
        public_key: node.public_key.clone(),
    }
}

fn peer_of(record: wire::Peer) -> io::Result<(RaftId, RaftServerData)> {
    let id =
        RaftId::from_slice(&record.id).ok_or_else(|| corrupt("membership holds a malformed id"))?;
    let wire::Peer {
        name,
        address,
        public_key,
        ..
    } = record;
    Ok((
        id,
        RaftServerData {
            name,
            address,
            public_key,
        },
    ))
}

/// Encodes an entry's payload as its kind and body. The buffer of a proposal is shared, not copied.
pub(crate) fn encode_payload(entry: &RaftEntry) -> (EntryKind, Bytes) {
    match &entry.payload {
        openraft::EntryPayload::Blank => (EntryKind::Blank, Bytes::new()),
        openraft::EntryPayload::Normal(body) => (EntryKind::Normal, body.0.clone()),
        openraft::EntryPayload::Membership(membership) => (
            EntryKind::Membership,
            Bytes::from(membership_record(membership).encode_to_vec()),
        ),
    }
}

pub(crate) fn decode_entry(id: LogId, kind: EntryKind, body: Bytes) -> io::Result<RaftEntry> {
    let payload = match kind {
        EntryKind::Blank => openraft::EntryPayload::Blank,
        EntryKind::Normal => openraft::EntryPayload::Normal(OpaqueBytes(body)),
        EntryKind::Membership => {
            let record = wire::Membership::decode(body).map_err(|cause| {
                corrupt(&format!("membership entry {id} cannot be read: {cause}"))
            })?;
            openraft::EntryPayload::Membership(membership_of(record)?)
        }
    };
    Ok(RaftEntry {
        log_id: id,
        payload,
    })
}

pub(crate) fn to_log_entry(entry: &RaftEntry) -> LogEntry {
    let (kind, body) = encode_payload(entry);
    LogEntry {
        position: position(&entry.log_id),
        kind,
        body,
    }
}

pub(crate) fn from_log_entry(entry: LogEntry) -> io::Result<RaftEntry> {
    decode_entry(from_position(entry.position), entry.kind, entry.body)
}

pub(crate) fn corrupt(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u128) -> RaftId {
        RaftId(uuid::Uuid::from_u128(n))
    }

    fn node(n: u128) -> RaftServerData {
        RaftServerData {
            name: format!("s{n}"),
            address: format!("127.0.0.{n}:8300"),
            public_key: Bytes::from_static(b"key"),
        }
    }

    #[test]
    fn vote_encoding_round_trips_and_rejects_malformed_input() {
        for vote in [new_vote(7, id(3), false), new_vote(u64::MAX, id(1), true)] {
            assert_eq!(decode_vote(&encode_vote(&vote)).unwrap(), vote);
        }
        for bad in [&b""[..], &[2; VOTE_BYTES][..], &[1; VOTE_BYTES + 1][..]] {
            assert!(decode_vote(&Bytes::copy_from_slice(bad)).is_err());
        }
    }

    #[test]
    fn entries_round_trip_through_log_encoding() {
        let peers: BTreeMap<_, _> = (1..=4).map(|n| (id(n), node(n))).collect();
        let voters = |ids: &[u128]| ids.iter().map(|n| id(*n)).collect::<BTreeSet<_>>();
        let membership =
            RaftMembership::new(vec![voters(&[1, 2, 3]), voters(&[1, 2, 4])], peers).unwrap();
        for payload in [
            openraft::EntryPayload::Blank,
            openraft::EntryPayload::Normal(OpaqueBytes(Bytes::from_static(b"put"))),
            openraft::EntryPayload::Membership(membership),
        ] {
            let entry = RaftEntry {
                log_id: log_id(3, 9),
                payload,
            };
            assert_eq!(from_log_entry(to_log_entry(&entry)).unwrap(), entry);
        }
    }

    #[test]
    fn membership_with_unknown_voter_is_rejected() {
        let record = wire::Membership {
            voters: vec![wire::membership::Voters {
                ids: vec![id(1).to_bytes()],
            }],
            peers: vec![],
        };
        let body = Bytes::from(record.encode_to_vec());
        assert!(decode_entry(log_id(1, 1), EntryKind::Membership, body).is_err());
    }
}
