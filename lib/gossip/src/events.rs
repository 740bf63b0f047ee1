//! User events, which are small opaque messages delivered once to every member.
//!
//! This module maintains the Lamport clock, deduplicates events, and stores recent events so that members that missed
//! them receive them in a state exchange. Sending is done by the core and foca.
//!
//! See the Serf docs, "Custom events", and Lamport, "Time, clocks, and the ordering of events" (1978).

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::GossipError;
use crate::hash::fnv1a;

/// Maximum size of an event's body, in bytes. Two such events and a header still fit into a datagram.
pub const EVENT_MAX_BYTES: usize = 512;
/// Maximum number of locally fired events waiting to be sent. Additional events are rejected.
pub const EVENTS_WAITING_MAX: usize = 256;
/// Maximum number of events from other members waiting to be relayed. Additional events are only propagated by state
/// exchanges.
pub(crate) const EVENTS_RELAYED_MAX: usize = 1_024;
/// Maximum amount by which an event's Lamport time may lag behind the local Lamport clock. Older events are dropped.
const ACCEPTED_LAG: u64 = 512;
/// Maximum number of events stored for deduplication.
const REMEMBERED_MAX: usize = 2_048;
/// Maximum number of events included in a state exchange. The newest events are preferred.
const EXCHANGED_EVENTS_MAX: usize = 512;
/// Exclusive upper bound for valid Lamport times.
const TIME_MAX: u64 = 1 << 62;
/// Maximum jump of the Lamport clock in one step, so that a faulty peer cannot exhaust the range of valid times.
const CLOCK_JUMP_MAX: u64 = 1 << 32;

/// Period after startup, in milliseconds, during which gossip may still carry events that were fired before startup.
const EARLIER_EVENTS_MS: i64 = 10_000;

/// Initial value of the Lamport clock. As in Serf, the first event has time 2.
const FIRST_TIME: u64 = 1;

/// Random 16-byte id of an event.
pub type EventId = [u8; 16];

/// A user event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserEvent {
    /// Event ID, chosen by the member that fires the event. Events with the same ID and time are duplicates.
    pub id: EventId,
    /// Lamport time of the event. Greater than the time of every event that the firing member had received.
    pub time: u64,
    /// Payload, at most [`EVENT_MAX_BYTES`]; opaque to this crate.
    pub body: Vec<u8>,
}

/// The section of a state exchange that contains the user events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserEventState {
    time: u64,
    events: Vec<AgedUserEvent>,
}

/// An event and the time since it was first received, in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct AgedUserEvent {
    event: UserEvent,
    age_ms: u64,
}

/// The user events that this member has received.
#[derive(Debug)]
pub(crate) struct UserEventLog {
    /// Highest Lamport time received.
    time: u64,
    /// Minimum accepted Lamport time. Older events have left the deduplication window or predate this member's join.
    floor: u64,
    received: BTreeMap<(u64, EventId), ReceivedUserEvent>,
    /// Current time of the core. All `_ms` fields are in milliseconds.
    now_ms: i64,
    /// Start time of this member. Events that other members received before this time are not delivered locally.
    started_ms: i64,
    /// True once a state exchange has identified the events that predate this member's start.
    has_initial_exchange: bool,
    /// Number of events dropped because they were older than the deduplication window.
    pub(crate) late: u64,
}

#[derive(Debug)]
struct ReceivedUserEvent {
    body: Vec<u8>,
    /// Time at which the event was first received, locally or by the member that passed it on. Negative if that was
    /// before the local clock started.
    at_ms: i64,
}

fn millis(of: Duration) -> i64 {
    i64::try_from(of.as_millis()).unwrap_or(i64::MAX)
}

impl UserEventLog {
    pub(crate) fn new(now: Duration) -> Self {
        Self {
            time: FIRST_TIME,
            floor: 0,
            received: BTreeMap::new(),
            now_ms: millis(now),
            started_ms: millis(now),
            has_initial_exchange: false,
            late: 0,
        }
    }

    /// Sets the current time.
    pub(crate) fn set_time(&mut self, now: Duration) {
        self.now_ms = millis(now);
    }

    /// Creates a local event with the next Lamport time.
    ///
    /// Returns [`GossipError::EventTooLarge`] if `body` exceeds the size limit.
    pub(crate) fn stamp(&self, id: EventId, body: Vec<u8>) -> Result<UserEvent, GossipError> {
        if body.len() > EVENT_MAX_BYTES {
            return Err(GossipError::EventTooLarge {
                size: body.len(),
                max: EVENT_MAX_BYTES,
            });
        }
        let time = self.time + 1;
        Ok(UserEvent { id, time, body })
    }

    /// Returns `true` if events received through gossip may be delivered.
    ///
    /// Gossiped events carry no age, so before the first state exchange, an event that predates startup would look new.
    /// Any new events that are ignored during that period are delivered by a later state exchange.
    pub(crate) fn accepts_gossip(&self) -> bool {
        self.has_initial_exchange
            || self.now_ms.saturating_sub(self.started_ms) >= EARLIER_EVENTS_MS
    }

    /// Records `event` and returns `true` if it has not been seen before.
    pub(crate) fn record_if_new(&mut self, event: &UserEvent) -> bool {
        self.remember(event, self.now_ms)
    }

    fn remember(&mut self, event: &UserEvent, at_ms: i64) -> bool {
        if event.body.len() > EVENT_MAX_BYTES || !self.is_valid_time(event.time) {
            return false;
        }
        self.time = self.time.max(event.time);
        if event.time < self.floor || event.time.saturating_add(ACCEPTED_LAG) < self.time {
            self.late += 1;
            return false;
        }
        let key = (event.time, event.id);
        if self.received.contains_key(&key) {
            return false;
        }
        let body = event.body.clone();
        self.received.insert(key, ReceivedUserEvent { body, at_ms });
        self.forget();
        true
    }

    fn is_valid_time(&self, time: u64) -> bool {
        time < TIME_MAX && time <= self.time.saturating_add(CLOCK_JUMP_MAX)
    }

    /// Evicts old events and raises `floor` above their times, so that they cannot be accepted again.
    fn forget(&mut self) {
        self.floor = self.floor.max(self.time.saturating_sub(ACCEPTED_LAG));
        while let Some(entry) = self.received.first_entry() {
            let (time, _) = *entry.key();
            if time < self.floor {
                entry.remove();
            } else if self.received.len() > REMEMBERED_MAX {
                self.floor = time + 1;
            } else {
                break;
            }
        }
    }

    /// Returns the highest Lamport time received.
    pub(crate) fn time(&self) -> u64 {
        self.time
    }

    /// Returns a checksum of the events that this member would include in a state exchange.
    pub(crate) fn digest(&self) -> u64 {
        let skipped = self.received.len().saturating_sub(EXCHANGED_EVENTS_MAX);
        let received = self.received.keys().skip(skipped);
        received.fold(self.time, |sum, (time, id)| {
            sum.wrapping_add(fnv1a(id) ^ *time)
        })
    }

    /// Returns the Lamport clock and the newest events, for use in a state exchange.
    pub(crate) fn exchange_state(&self) -> UserEventState {
        let skipped = self.received.len().saturating_sub(EXCHANGED_EVENTS_MAX);
        let events = self.received.iter().skip(skipped);
        UserEventState {
            time: self.time,
            events: events
                .map(|((time, id), received)| AgedUserEvent {
                    event: UserEvent {
                        id: *id,
                        time: *time,
                        body: received.body.clone(),
                    },
                    age_ms: u64::try_from(self.now_ms.saturating_sub(received.at_ms)).unwrap_or(0),
                })
                .collect(),
        }
    }

    /// Merges the events from a state exchange and returns the events to deliver. At most [`EXCHANGED_EVENTS_MAX`] events
    /// are examined.
    ///
    /// Events that predate this member's start are recorded for deduplication but not delivered, so that a restart does
    /// not execute old events again.
    pub(crate) fn merge_exchange_state(&mut self, received: UserEventState) -> Vec<UserEvent> {
        if self.is_valid_time(received.time) {
            self.time = self.time.max(received.time);
        }
        // The time is 0 if the exchange contained no event state.
        self.has_initial_exchange |= received.time >= FIRST_TIME;
        let skipped = received.events.len().saturating_sub(EXCHANGED_EVENTS_MAX);
        let mut missed = Vec::new();
        for AgedUserEvent { event, age_ms } in received.events.into_iter().skip(skipped) {
            let age_ms = i64::try_from(age_ms).unwrap_or(i64::MAX);
            let at_ms = self.now_ms.saturating_sub(age_ms);
            if at_ms < self.started_ms {
                self.remember(&event, at_ms);
            } else if !self.received.contains_key(&(event.time, event.id)) {
                missed.push(event);
            }
        }
        missed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_secs(1_000);

    fn event(time: u64, n: u8) -> UserEvent {
        UserEvent {
            id: [n; 16],
            time,
            body: vec![n],
        }
    }

    fn times(received: &UserEventState) -> Vec<u64> {
        received
            .events
            .iter()
            .map(|received| received.event.time)
            .collect()
    }

    #[test]
    fn event_is_accepted_once_and_advances_lamport_clock() {
        let mut events = UserEventLog::new(START);
        let own = events.stamp([1; 16], vec![1]).unwrap();
        assert_eq!(own.time, 2);
        assert!(events.record_if_new(&own) && !events.record_if_new(&own));
        assert!(events.record_if_new(&event(9, 2)), "a time far ahead");
        assert!(
            events.record_if_new(&event(3, 3)),
            "late, but within the window"
        );
        assert_eq!(events.stamp([4; 16], Vec::new()).unwrap().time, 10);
    }

    #[test]
    fn events_older_than_dedup_window_are_dropped_and_counted() {
        let mut events = UserEventLog::new(START);
        assert!(events.record_if_new(&event(5, 1)));
        assert!(events.record_if_new(&event(5 + ACCEPTED_LAG, 2)));
        assert!(!events.record_if_new(&event(5, 1)), "still remembered");
        assert!(events.record_if_new(&event(6 + ACCEPTED_LAG, 3)));
        assert!(
            !events.record_if_new(&event(5, 1)),
            "forgotten, and refused"
        );
        assert_eq!(events.late, 1);
    }

    #[test]
    fn events_with_same_lamport_time_are_bounded_and_deduplicated() {
        let mut events = UserEventLog::new(START);
        let many: Vec<_> = (0..=REMEMBERED_MAX as u32)
            .map(|n| {
                let mut id = [0; 16];
                id[..4].copy_from_slice(&n.to_be_bytes());
                UserEvent {
                    id,
                    time: 7,
                    body: Vec::new(),
                }
            })
            .collect();
        assert!(many.iter().all(|event| events.record_if_new(event)));
        assert!(events.received.len() <= REMEMBERED_MAX);
        assert!(!many.iter().any(|event| events.record_if_new(event)));
    }

    fn fired(by: &mut UserEventLog, n: u8) -> UserEvent {
        let event = by.stamp([n; 16], vec![n]).unwrap();
        assert!(by.record_if_new(&event));
        event
    }

    #[test]
    fn new_member_receives_only_events_fired_after_start() {
        let mut old = UserEventLog::new(Duration::ZERO);
        for n in 1..=3 {
            fired(&mut old, n);
        }
        old.set_time(START + Duration::from_secs(1));
        let mut new = UserEventLog::new(Duration::from_secs(5));
        new.set_time(Duration::from_secs(6));
        let fresh = UserEventLog::new(START);
        assert!(
            new.merge_exchange_state(fresh.exchange_state()).is_empty(),
            "it started with us"
        );
        assert!(new.merge_exchange_state(old.exchange_state()).is_empty());
        assert_eq!(new.time, 4);
        assert!(
            !new.record_if_new(&event(3, 2)),
            "by gossip, from before the join"
        );
        let missed = fired(&mut old, 9);
        assert_eq!(
            new.merge_exchange_state(old.exchange_state()),
            [missed],
            "missed since the join"
        );
        let mut third = UserEventLog::new(Duration::ZERO);
        third.set_time(Duration::from_secs(20));
        assert!(
            third.merge_exchange_state(new.exchange_state()).is_empty(),
            "what was before the second came was before the third, too"
        );
        assert_eq!(third.received.len(), 3);
    }

    #[test]
    fn state_exchange_delivers_missed_first_event() {
        let mut one = UserEventLog::new(START);
        let mut other = UserEventLog::new(START);
        other.merge_exchange_state(one.exchange_state());
        let first = fired(&mut one, 1);
        assert_eq!(other.merge_exchange_state(one.exchange_state()), [first]);
    }

    #[test]
    fn events_merged_from_peer_are_limited() {
        let mut events = UserEventLog::new(START);
        let received = |n: u64| AgedUserEvent {
            event: event(n / 4, (n % 4) as u8),
            age_ms: 0,
        };
        let received = UserEventState {
            time: 9,
            events: (0..2_000).map(received).collect(),
        };
        assert_eq!(
            events.merge_exchange_state(received).len(),
            EXCHANGED_EVENTS_MAX
        );
    }

    #[test]
    fn state_exchange_contains_newest_events() {
        let mut events = UserEventLog::new(START);
        for n in 0..600_u64 {
            let mut event = event(2, 0);
            event.id[..8].copy_from_slice(&n.to_be_bytes());
            event.time = 2 + n / 2;
            assert!(events.record_if_new(&event));
        }
        let received = events.exchange_state();
        assert_eq!(received.events.len(), EXCHANGED_EVENTS_MAX);
        assert_eq!(times(&received).last(), Some(&301));
    }

    #[test]
    fn oversized_event_and_out_of_range_time_are_rejected() {
        let mut events = UserEventLog::new(START);
        let error = events.stamp([1; 16], vec![0; EVENT_MAX_BYTES + 1]);
        assert_eq!(error.unwrap_err().reason(), "gossip.event_too_large");
        assert!(events.stamp([1; 16], vec![0; EVENT_MAX_BYTES]).is_ok());
        assert!(!events.record_if_new(&event(u64::MAX, 1)));
        let received = UserEventState {
            time: u64::MAX,
            events: vec![AgedUserEvent {
                event: event(TIME_MAX, 2),
                age_ms: u64::MAX,
            }],
        };
        assert!(events.merge_exchange_state(received).is_empty());
        assert_eq!(events.time, 1);
        let leap = |time| UserEventState {
            time,
            events: Vec::new(),
        };
        assert!(!events.record_if_new(&event(TIME_MAX - 1, 3)));
        events.merge_exchange_state(leap(TIME_MAX - 1));
        assert_eq!(
            events.time, 1,
            "one event cannot exhaust the range of times"
        );
        events.merge_exchange_state(leap(CLOCK_JUMP_MAX));
        let own = events.stamp([4; 16], Vec::new()).unwrap();
        assert!(events.record_if_new(&own));
    }
}
