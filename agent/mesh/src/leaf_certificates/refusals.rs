//! Caches recent CA rejections, so that callers that retry do not reach the CA again.
//!
//! Temporary failures, such as unreachable servers or a CA that is still starting, are not cached. Permission errors
//! are not cached either, because the next caller may use a different token.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use weft_base::saturating_millis;
use weft_proto::clock::Clock;

use super::leaf::{BACKOFF_MAX, LEAVES_MAX, LeafError};

/// Reason ID for a rejection caused by a wrong local clock.
pub(super) const CLOCK_REASON: &str = "ca.csr.clock";
/// How long the first rejection is cached. The duration doubles with each further rejection.
const CACHE_TTL_INITIAL: Duration = Duration::from_millis(500);
/// Maximum time that a rejection is cached. Clock errors may be cached longer, because adjusting the clock invalidates
/// them.
const CACHE_TTL_MAX: Duration = Duration::from_secs(5);
/// Drift between the wall clock and the monotonic clock above which the wall clock is assumed to have been adjusted.
const CLOCK_JUMP_MILLIS: u64 = 1_000;

#[derive(Default)]
pub(super) struct LeafRefusals(Mutex<BTreeMap<String, LeafRefusal>>);

struct LeafRefusal {
    times: u32,
    /// Monotonic time at which the cached rejection expires.
    until: Duration,
    /// Offset between the wall clock and the monotonic clock at the time of the rejection.
    offset_millis: u64,
    why: LeafError,
}

impl LeafRefusals {
    /// Returns the cached rejection for `service`, if it is still valid.
    pub(super) fn recent(&self, service: &str, clock: &dyn Clock) -> Option<LeafError> {
        let refusals = self.0.lock();
        let refusal = refusals.get(service)?;
        let was_set = offset_millis(clock).abs_diff(refusal.offset_millis) > CLOCK_JUMP_MILLIS;
        (clock.monotonic() < refusal.until && !was_set).then(|| refusal.why.clone())
    }

    /// Caches the error if a retry would fail in the same way.
    pub(super) fn remember(&self, service: &str, why: &LeafError, clock: &dyn Clock) {
        let longest = match why {
            LeafError::Refused { reason, .. } if reason == CLOCK_REASON => BACKOFF_MAX,
            LeafError::Refused { status, .. } if *status < 500 && !why.is_denied() => CACHE_TTL_MAX,
            _ => return self.forget(service),
        };
        let now = clock.monotonic();
        let mut refusals = self.0.lock();
        if refusals.len() >= LEAVES_MAX {
            refusals.retain(|_, refusal| now < refusal.until);
        }
        let times = refusals.get(service).map_or(0, |refusal| refusal.times);
        let ttl = (CACHE_TTL_INITIAL * 2_u32.saturating_pow(times.min(10))).min(longest);
        if refusals.len() < LEAVES_MAX {
            let refusal = LeafRefusal {
                times: times + 1,
                until: now + ttl,
                offset_millis: offset_millis(clock),
                why: why.clone(),
            };
            refusals.insert(service.to_owned(), refusal);
        }
    }

    /// Removes the cached rejection for `service`.
    pub(super) fn forget(&self, service: &str) {
        self.0.lock().remove(service);
    }
}

fn offset_millis(clock: &dyn Clock) -> u64 {
    let monotonic = saturating_millis(clock.monotonic());
    clock.wall().get().saturating_sub(monotonic)
}
