//! A sequential model of one key in Consul's KV store.
//!
//! Defines which results are possible in each state. Writes do not return their `ModifyIndex`, so the model tracks a
//! lower bound until a read or a compare-and-set reveals the exact index.
//!
//! See the Consul HTTP API documentation, "KV Store".

use crate::history::{KvOutcome, KvRequest};

/// The state of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeyModel {
    entry: Option<ModelEntry>,
    index: ModelIndex,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ModelEntry {
    value: u64,
    session: Option<usize>,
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
    };

    /// Returns the state after applying a request with the given result, or `None` if the result is impossible in this
    /// state. A write with an unknown result is treated as successful, because the checker can omit it to model
    /// failure.
    #[must_use]
    pub fn apply(self, request: KvRequest, outcome: KvOutcome) -> Option<Self> {
        let succeeds = match outcome {
            KvOutcome::Read(record) => {
                let found = record.map(|record| ModelEntry {
                    value: record.value,
                    session: record.session,
                });
                let is_possible = request == KvRequest::Get && found == self.entry;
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
            KvRequest::Cas { value, index } if succeeds => {
                let expected = match self.entry {
                    None => (index == 0).then_some(self),
                    Some(_) => self.with_index(index),
                };
                expected.map(|state| state.changed(value, holder))
            }
            KvRequest::Cas { index, .. } => {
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

    /// Returns the state after a write. Writing an identical entry is a no-op and keeps the index.
    fn changed(self, value: u64, session: Option<usize>) -> Self {
        let entry = Some(ModelEntry { value, session });
        if entry == self.entry {
            return self;
        }
        Self {
            entry,
            index: self.index.after_change(),
        }
    }

    fn deleted(self) -> Self {
        match self.entry {
            None => self,
            Some(_) => Self {
                entry: None,
                index: self.index.after_change(),
            },
        }
    }
}
