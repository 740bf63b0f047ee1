//! Newtypes for terms, indexes and timestamps, and random ID generation.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl $name {
            #[must_use]
            pub const fn get(self) -> u64 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// A Raft term (Raft paper, §5.1).
    Term
}
number! {
    /// A position in the Raft log, counted from 0 (openraft counts the first membership entry as 0).
    LogIndex
}
number! {
    /// The index exposed as `X-Consul-Index`, `CreateIndex` and `ModifyIndex`. It is the log index plus a replicated
    /// base, so it never decreases, even after a restore (ADR 7).
    CatalogIndex
}
number! {
    /// Milliseconds since the Unix epoch. In the replicated state this is cluster time, set by the leader.
    UnixMillis
}

/// Builds a version 4 UUID from the given random bits, for callers that supply their own RNG.
#[must_use]
pub fn uuid_from_random_bits(bits: u128) -> String {
    let random = uuid::Builder::from_random_bytes(bits.to_be_bytes());
    random.into_uuid().to_string()
}

/// Generates a random UUID as a lowercase string. This is the only source of new IDs, and deterministic code must not
/// call it.
#[must_use]
#[expect(
    clippy::disallowed_methods,
    reason = "the one place that creates random ids"
)]
pub fn new_uuid() -> String {
    uuid::Uuid::new_v4().to_string()
}
