//! A sequential model of one key in Consul's KV store.
//!
//! Defines which results are possible in each state. Writes do not return their `ModifyIndex`, so the model tracks a
//! lower bound until a read or a compare-and-set reveals the exact index.
//!
//! A key with a TTL may disappear at any time after its TTL has passed since the start of its last write or renewal.
//!
//! See the Consul HTTP API documentation, "KV Store".

use std::time::Duration;

use crate::history::{KvOutcome, KvRequest};

/// The state of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeyModel {
    entry: Option<ModelEntry>,
    index: ModelIndex,
    /// The value that the current value has replaced, or `None` if the key did not exist before.
    previous: Option<u64>,
    /// The earliest time at which a key with a TTL may expire. Zero for other keys.
    earliest_expiry: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ModelEntry {
    value: u64,
    session: Option<usize>,
    ttl: Option<Duration>,
}

/// The exact index of the last change, or a lower bound for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ModelIndex {
    Exactly(u64),
    Above(u64),
}

impl ModelIndex {
    /// Refines the index with the observed value `index`. Returns `None` if the observation contradicts the model.
    fn learn(self, index: u64) -> Option<Self> {
        let is_possible = match self {
            Self::Exactly(known) => index == known,
            Self::Above(bound) => index > bound,
        };
        is_possible.then_some(Self::Exactly(index))
    }

    fn after_change(self) -> Self {
        match self {
            Self::Exactly(index) | Self::Above(index) => Self::Above(index),
        }
    }
}

impl KeyModel {
    /// A key that never existed.
    pub const MISSING: Self = Self {
        entry: None,
        index: ModelIndex::Above(0),
        previous: None,
        earliest_expiry: Duration::ZERO,
    };

    /// Returns the state after the key's expiry, or `None` if the key cannot have expired by `time`.
    #[must_use]
    pub fn expired_by(self, time: Duration) -> Option<Self> {
        self.entry?.ttl?;
        (time >= self.earliest_expiry).then(|| self.deleted())
    }

    /// Returns the state after applying a request with the given result, or `None` if the result is impossible in this
    /// state. A write with an unknown result is treated as successful, because the checker can omit it to model
    /// failure. `start` is the time at which the request was sent.
    #[must_use]
    pub fn apply(self, request: KvRequest, outcome: KvOutcome, start: Duration) -> Option<Self> {
        let succeeds = match outcome {
            KvOutcome::Read(record) => {
                let found = record.map(|record| (record.value, record.session));
                let stored = self.entry.map(|entry| (entry.value, entry.session));
                let is_possible = request == KvRequest::Get && found == stored;
                return match record {
                    _ if !is_possible => None,
                    None => Some(self),
                    Some(record) => self.with_index(record.index),
                };
            }
            KvOutcome::Written(succeeds) => succeeds,
            KvOutcome::Unknown => true,
            KvOutcome::Refused => return None,
        };
        let holder = self.entry.and_then(|entry| entry.session);
        match request {
            KvRequest::Get => None,
            KvRequest::Put { value } => succeeds.then(|| self.changed(value, holder)),
            KvRequest::Delete => succeeds.then(|| self.deleted()),
            KvRequest::EndSession { session } => {
                let held = self.entry.filter(|_| holder == Some(session));
                succeeds.then(|| held.map_or(self, |entry| self.changed(entry.value, None)))
            }
            KvRequest::PutWithTtl { value, ttl } => {
                let entry = ModelEntry {
                    value,
                    session: None,
                    ttl: Some(ttl),
                };
                let after = if succeeds {
                    self.replaced(entry).renewed(start)?
                } else {
                    self
                };
                (holder.is_none() == succeeds).then_some(after)
            }
            KvRequest::Renew if succeeds => self.renewed(start),
            KvRequest::Renew => self.renewed(start).is_none().then_some(self),
            // With index 0, the key may have been created and deleted again since the client read the history.
            KvRequest::Rollback { value, index }
                if succeeds && index > 0 && self.previous != Some(value) =>
            {
                None
            }
            KvRequest::Cas { value, index } | KvRequest::Rollback { value, index } if succeeds => {
                let expected = match self.entry {
                    None => (index == 0).then_some(self),
                    Some(_) => self.with_index(index),
                };
                expected.map(|state| state.changed(value, holder))
            }
            KvRequest::Cas { index, .. } | KvRequest::Rollback { index, .. } => {
                let must_succeed = match self.entry {
                    None => index == 0,
                    Some(_) => self.index == ModelIndex::Exactly(index),
                };
                (!must_succeed).then_some(self)
            }
            KvRequest::Acquire { value, session } => {
                let is_free = holder.is_none_or(|holder| holder == session);
                self.conditional(is_free, succeeds, value, Some(session))
            }
            KvRequest::Release { value, session } => {
                self.conditional(holder == Some(session), succeeds, value, None)
            }
        }
    }

    fn conditional(
        self,
        condition: bool,
        succeeds: bool,
        value: u64,
        session: Option<usize>,
    ) -> Option<Self> {
        (condition == succeeds).then(|| {
            if succeeds {
                self.changed(value, session)
            } else {
                self
            }
        })
    }

    fn with_index(self, index: u64) -> Option<Self> {
        let index = self.index.learn(index)?;
        Some(Self { index, ..self })
    }

    /// Returns the state after a write without a TTL.
    fn changed(self, value: u64, session: Option<usize>) -> Self {
        self.replaced(ModelEntry {
            value,
            session,
            ttl: None,
        })
    }

    /// Returns the state after a write. Writing an identical entry is a no-op and keeps the index. A change of only the
    /// lock adds no version to the history.
    fn replaced(self, entry: ModelEntry) -> Self {
        if Some(entry) == self.entry {
            return self;
        }
        let is_same_version = self
            .entry
            .is_some_and(|old| old.value == entry.value && old.ttl == entry.ttl);
        Self {
            entry: Some(entry),
            index: self.index.after_change(),
            previous: if is_same_version {
                self.previous
            } else {
                self.entry.map(|old| old.value)
            },
            earliest_expiry: Duration::ZERO,
        }
    }

    /// Returns the state after a renewal that was sent at `start`, or `None` if the key has no TTL.
    fn renewed(self, start: Duration) -> Option<Self> {
        let earliest_expiry = self.earliest_expiry.max(start + self.entry?.ttl?);
        Some(Self {
            earliest_expiry,
            ..self
        })
    }

    fn deleted(self) -> Self {
        match self.entry {
            None => self,
            Some(_) => Self {
                index: self.index.after_change(),
                ..Self::MISSING
            },
        }
    }
}
