//! The TTLs of keys, and the clock that they run on.
//!
//! The TTL clock is cluster time minus the periods in which the cluster had no established leader. Clients cannot renew
//! keys in such a period, and a new leader's cluster time may jump ahead (ADR 85).

use bytes::Bytes;
use imbl::OrdSet;
use weft_proto::v1::KeyExpiry;

use crate::digest::{DigestContent, HashedTable, WordHasher};

/// The keys that have a TTL. All times in this type's interface are cluster time.
#[derive(Clone, Default)]
pub(crate) struct KeyExpiryTable {
    /// Deadlines are stored in the time of the TTL clock, so that pausing the clock does not rewrite them.
    by_key: HashedTable<Bytes, KeyExpiry>,
    by_deadline: OrdSet<(u64, Bytes)>,
    /// Amount by which the TTL clock is behind cluster time. Always 0 while the table is empty, so that the state of a
    /// cluster without TTLs has the same hash as in older versions.
    paused_millis: u64,
}

impl KeyExpiryTable {
    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<KeyExpiry> {
        let stored = self.by_key.get(key)?;
        Some(KeyExpiry {
            deadline_millis: stored.deadline_millis.saturating_add(self.paused_millis),
            ..*stored
        })
    }

    /// Returns the TTL of a key, or 0 if the key has no TTL.
    pub(crate) fn ttl_millis(&self, key: &[u8]) -> u64 {
        self.by_key.get(key).map_or(0, |expiry| expiry.ttl_millis)
    }

    /// Returns the keys that are overdue at `now`, earliest deadline first.
    pub(crate) fn due(&self, now: u64) -> impl Iterator<Item = &Bytes> {
        let clock = now.saturating_sub(self.paused_millis);
        // Timestamps are rounded down, so a key could be a fraction of a millisecond early at the deadline itself.
        self.by_deadline
            .iter()
            .take_while(move |(deadline, _)| *deadline < clock)
            .map(|(_, key)| key)
    }

    /// Starts or restarts the TTL of a key at `now`.
    pub(crate) fn start(&mut self, key: Bytes, ttl_millis: u64, now: u64) {
        let clock = now.saturating_sub(self.paused_millis);
        let expiry = KeyExpiry {
            ttl_millis,
            deadline_millis: clock.saturating_add(ttl_millis),
        };
        self.insert_stored(key, expiry);
    }

    pub(crate) fn remove(&mut self, key: &Bytes) {
        if let Some(before) = self.by_key.remove(&key[..]) {
            self.by_deadline
                .remove(&(before.deadline_millis, key.clone()));
        }
        if self.is_empty() {
            self.paused_millis = 0;
        }
    }

    /// Excludes `millis` of cluster time from all running TTLs.
    pub(crate) fn pause(&mut self, millis: u64) {
        if !self.is_empty() {
            self.paused_millis = self.paused_millis.saturating_add(millis);
        }
    }

    /// Returns a table in which every key has its full TTL left at `now`.
    pub(crate) fn restarted(&self, now: u64) -> Self {
        let mut table = Self::default();
        for (key, expiry) in self.by_key.iter() {
            table.start(key.clone(), expiry.ttl_millis, now);
        }
        table
    }

    /// Returns the rows as a snapshot stores them, with deadlines in the time of the TTL clock.
    pub(crate) fn stored(&self) -> impl Iterator<Item = (&Bytes, &KeyExpiry)> {
        self.by_key.iter()
    }

    /// Inserts a row in the form that [`Self::stored`] returns.
    pub(crate) fn insert_stored(&mut self, key: Bytes, expiry: KeyExpiry) {
        if let Some(before) = self.by_key.insert(key.clone(), expiry) {
            self.by_deadline
                .remove(&(before.deadline_millis, key.clone()));
        }
        self.by_deadline.insert((expiry.deadline_millis, key));
    }

    pub(crate) const fn paused_millis(&self) -> u64 {
        self.paused_millis
    }

    pub(crate) fn digest(&self, fold: &mut WordHasher) {
        if !self.is_empty() {
            fold.word(self.by_key.sum());
            fold.word(self.paused_millis);
        }
    }
}

impl DigestContent for KeyExpiry {
    fn digest(&self, fold: &mut WordHasher) {
        fold.word(self.ttl_millis);
        fold.word(self.deadline_millis);
    }
}
