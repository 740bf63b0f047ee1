//! Types for recording the KV requests that clients sent and the results that they received.

use std::fmt;
use std::time::Duration;

use serde::Deserialize;

/// Reason IDs with which a write reports that its condition on the key's TTL or lock was not met.
pub const UNMET_CONDITIONS: [&str; 3] = ["kv.key.unknown", "kv.ttl.missing", "kv.ttl.locked"];

/// A key's entry as returned by a read.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Hash)]
pub struct KvRecord {
    pub value: u64,
    /// The entry's `ModifyIndex`.
    pub index: u64,
    /// The session that holds the lock.
    pub session: Option<usize>,
}

/// A request for one key. Every write in a history uses a unique value, except for a rollback.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
pub enum KvRequest {
    Get,
    Put {
        value: u64,
    },
    Delete,
    /// Writes the value if `index` equals the key's `ModifyIndex`. An `index` of 0 requires that the key does not
    /// exist.
    Cas {
        value: u64,
        index: u64,
    },
    Acquire {
        value: u64,
        session: usize,
    },
    Release {
        value: u64,
        session: usize,
    },
    /// Invalidates the session, which releases the key's lock if the session holds it.
    EndSession {
        session: usize,
    },
    /// Writes the value with a TTL, unless the key is locked.
    PutWithTtl {
        value: u64,
        ttl: Duration,
    },
    /// Restarts the TTL, if the key exists and has a TTL.
    Renew,
    /// Like `Cas`, with the value that the key's history listed as the version before `index`.
    Rollback {
        value: u64,
        index: u64,
    },
}

/// The result of a request.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
pub enum KvOutcome {
    /// There was no response, or the response was inconclusive. A write may take effect at any later time, or never.
    Unknown,
    /// The store guarantees that the request had no effect, and never will.
    Refused,
    Read(Option<KvRecord>),
    /// A completed write. Contains `false` if the write's condition was not met.
    Written(bool),
}

/// One request of a client. Times are relative to a common start.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
pub struct KvOperation {
    pub client: usize,
    pub start: Duration,
    pub end: Duration,
    pub request: KvRequest,
    pub outcome: KvOutcome,
}

impl KvRequest {
    /// Returns the value that this request writes, if any.
    #[must_use]
    pub fn value(&self) -> Option<u64> {
        match *self {
            Self::Get | Self::Delete | Self::EndSession { .. } | Self::Renew => None,
            Self::Put { value }
            | Self::PutWithTtl { value, .. }
            | Self::Rollback { value, .. }
            | Self::Cas { value, .. }
            | Self::Acquire { value, .. }
            | Self::Release { value, .. } => Some(value),
        }
    }
}

impl KvOperation {
    /// Returns `true` if this operation wrote a value and the write was acknowledged.
    #[must_use]
    pub fn is_acknowledged_change(&self) -> bool {
        self.outcome == KvOutcome::Written(true) && self.request.value().is_some()
    }
}

impl fmt::Display for KvRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Get => f.write_str("get"),
            Self::Put { value } => write!(f, "put {value}"),
            Self::Delete => f.write_str("delete"),
            Self::PutWithTtl { value, ttl } => write!(f, "put {value} with a TTL of {ttl:?}"),
            Self::Renew => f.write_str("renew"),
            Self::Rollback { value, index } => {
                write!(f, "roll back to {value} if the index is {index}")
            }
            Self::EndSession { session } => write!(f, "end session {session}"),
            Self::Cas { value, index } => write!(f, "put {value} if the index is {index}"),
            Self::Acquire { value, session } => write!(f, "put {value}, lock by session {session}"),
            Self::Release { value, session } => {
                write!(f, "put {value}, unlock by session {session}")
            }
        }
    }
}

impl fmt::Display for KvOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("unknown"),
            Self::Refused => f.write_str("refused, without effect"),
            Self::Read(None) => f.write_str("no such key"),
            Self::Read(Some(record)) => {
                write!(f, "{} at index {}", record.value, record.index)?;
                match record.session {
                    Some(session) => write!(f, ", locked by session {session}"),
                    None => Ok(()),
                }
            }
            Self::Written(done) => write!(f, "{done}"),
        }
    }
}

impl fmt::Display for KvOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:>9.4} s to {:>9.4} s  client {:<3} {} -> {}",
            self.start.as_secs_f64(),
            self.end.as_secs_f64(),
            self.client,
            self.request,
            self.outcome
        )
    }
}
