//! State exchange over TCP. A join transfers the full state, and later exchanges transfer only the differences.
//!
//! A digest consists of 64 bucket checksums over the member rows. Two members that are in sync exchange about a
//! kilobyte, and a changed row transfers only its bucket. This module builds and handles the frames but performs no
//! I/O. Received state is merged in [`super::state_merge`].
//!
//! ```text
//! join    Full(all rows)    → Rest(all rows)
//! later   Ask(digest)       → Same, or Differ(buckets, sender's rows in them) → Rest(sender's rows in them)
//! ```

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::GossipCore;
use crate::error::GossipError;
use crate::hash::fnv1a;
use crate::swim_identity::NodeId;
use crate::wire::{StateRow, SyncState, lock};

const FULL: u8 = 1;
const ASK: u8 = 2;
const DIFFER: u8 = 3;
const REST: u8 = 4;
const SAME: u8 = 5;
const BUCKETS: usize = 64;

/// Digest of a member's state, with one checksum per bucket of rows and one for the user events.
#[derive(Debug, Serialize, Deserialize)]
struct StateDigest {
    datacenter: String,
    own: StateRow,
    buckets: Vec<u64>,
    events: u64,
}

/// Identifies the buckets in which two members differ. In a frame, it is followed by the sender's rows for those
/// buckets.
#[derive(Debug, Serialize, Deserialize)]
struct DifferingBuckets {
    buckets: u64,
    events: bool,
}

/// Result of handling a state exchange frame.
#[derive(Debug)]
pub struct ExchangeReply {
    /// Frame to send back on the same stream, or `None` if the exchange is complete.
    pub frame: Option<Vec<u8>>,
    /// Whether the frame was valid and merged.
    pub outcome: Result<(), GossipError>,
}

impl GossipCore {
    /// Builds the first frame of an exchange. It contains the full state if `full` is set or this node has no peers,
    /// and a digest in all other cases.
    #[must_use]
    pub fn exchange_open(&self, now: Duration, full: bool) -> Vec<u8> {
        if full || self.swim.num_members() == 0 {
            return framed(FULL, &self.sync_state(now).encode());
        }
        let digest = StateDigest {
            datacenter: self.config.datacenter.clone(),
            own: self.own_row(),
            buckets: self.digest(),
            events: lock(&self.shared).events.digest(),
        };
        framed(ASK, &to_postcard(&digest))
    }

    /// Handles a received frame of an exchange, as its initiator or as its responder.
    pub fn exchange(&mut self, now: Duration, from: SocketAddr, frame: &[u8]) -> ExchangeReply {
        let malformed = || ExchangeReply {
            frame: None,
            outcome: Err(GossipError::Frame {
                peer: from,
                reason: "malformed",
            }),
        };
        let Some((kind, body)) = frame.split_first() else {
            return malformed();
        };
        match *kind {
            FULL => SyncState::decode(body).map(|s| self.on_full(now, from, s)),
            REST => SyncState::decode(body).map(|state| ExchangeReply {
                frame: None,
                outcome: self.merge(now, from, state),
            }),
            ASK => postcard::from_bytes(body)
                .ok()
                .map(|d| self.on_digest(now, from, d)),
            DIFFER => postcard::take_from_bytes::<DifferingBuckets>(body)
                .ok()
                .and_then(|(request, rest)| {
                    Some(self.on_differ(now, from, &request, SyncState::decode(rest)?))
                }),
            SAME => Some(ExchangeReply {
                frame: None,
                outcome: Ok(()),
            }),
            _ => None,
        }
        .unwrap_or_else(malformed)
    }

    fn on_full(&mut self, now: Duration, from: SocketAddr, theirs: SyncState) -> ExchangeReply {
        // Capture the local state before merging, so that the sender's rows are not echoed back.
        let is_ours = theirs.datacenter == self.config.datacenter
            && self.check_cluster(now, from, &theirs).is_ok();
        let ours = if is_ours {
            self.sync_state(now)
        } else {
            self.state_for_foreign_node(now, &theirs.datacenter)
        };
        ExchangeReply {
            frame: Some(framed(REST, &ours.encode())),
            outcome: self.merge(now, from, theirs),
        }
    }

    fn on_digest(&mut self, now: Duration, from: SocketAddr, theirs: StateDigest) -> ExchangeReply {
        if theirs.datacenter != self.config.datacenter
            || theirs.buckets.len() != BUCKETS
            || self.is_foreign(&theirs.own.tags)
        {
            let introduction = self.state_for_foreign_node(now, &theirs.datacenter);
            let stranger = SyncState {
                datacenter: theirs.datacenter,
                rows: vec![theirs.own],
                events: Default::default(),
            };
            return ExchangeReply {
                frame: Some(framed(REST, &introduction.encode())),
                outcome: self.merge(now, from, stranger),
            };
        }
        let differing = self
            .digest()
            .iter()
            .zip(&theirs.buckets)
            .enumerate()
            .filter(|(_, (here, there))| here != there)
            .fold(0u64, |mask, (at, _)| mask | 1 << at);
        let events = lock(&self.shared).events.digest() != theirs.events;
        let frame = if differing == 0 && !events {
            vec![SAME]
        } else {
            let mut ours = self.sync_state(now);
            ours.retain_buckets(differing, events);
            let request = DifferingBuckets {
                buckets: differing,
                events,
            };
            let mut body = to_postcard(&request);
            body.extend_from_slice(&ours.encode());
            framed(DIFFER, &body)
        };
        let introduction = SyncState {
            datacenter: theirs.datacenter,
            rows: vec![theirs.own],
            events: Default::default(),
        };
        ExchangeReply {
            frame: Some(frame),
            outcome: self.merge(now, from, introduction),
        }
    }

    /// Computes the checksum of each bucket of member rows.
    fn digest(&self) -> Vec<u64> {
        let mut sums = vec![0u64; BUCKETS];
        let own = self.swim.identity().id;
        for record in self.table.records() {
            // Skip members that some nodes may have evicted. Including them would make digests differ permanently, so
            // every exchange would transfer the full state.
            if !record.member.status.is_active()
                && self
                    .departed
                    .may_be_removed_early(record.down_for(self.effects.now))
            {
                continue;
            }
            let version = if record.peer.id == own {
                self.tags_version
            } else {
                record.tags_version()
            };
            let mut bytes = Vec::with_capacity(40);
            bytes.extend_from_slice(&record.peer.id);
            bytes.extend_from_slice(&record.peer.incarnation.to_be_bytes());
            bytes.extend_from_slice(&version.to_be_bytes());
            // The SWIM incarnation is omitted, because a member's row about itself does not contain it.
            bytes.push(record.member.status.code());
            let sum = &mut sums[bucket(&record.peer.id)];
            *sum = sum.wrapping_add(fnv1a(&bytes));
        }
        sums
    }

    fn on_differ(
        &mut self,
        now: Duration,
        from: SocketAddr,
        request: &DifferingBuckets,
        theirs: SyncState,
    ) -> ExchangeReply {
        let mut ours = self.sync_state(now);
        ours.retain_buckets(request.buckets, request.events);
        let outcome = self.merge(now, from, theirs);
        ExchangeReply {
            frame: outcome.is_ok().then(|| framed(REST, &ours.encode())),
            outcome,
        }
    }
}

impl SyncState {
    /// Retains only the rows in `buckets` and the sender's row. Clears the user events unless `events` is true.
    fn retain_buckets(&mut self, buckets: u64, events: bool) {
        let own = self.rows[0].peer.id;
        self.rows
            .retain(|row| row.peer.id == own || buckets & (1 << bucket(&row.peer.id)) != 0);
        if !events {
            self.events = Default::default();
        }
    }
}

fn bucket(id: &NodeId) -> usize {
    (fnv1a(id) % BUCKETS as u64) as usize
}

fn framed(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(body.len() + 1);
    frame.push(kind);
    frame.extend_from_slice(body);
    frame
}

fn to_postcard(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("plain data always encodes")
}
