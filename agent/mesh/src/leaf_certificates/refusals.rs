//! Remembers recent refusals by the CA and repeats them to callers that retry, without asking the CA again.
//!
//! Owns: how long a refusal is repeated. Never: remembers a temporary failure, such as unreachable servers or a CA that
//! is still starting, or a missing permission, because the next caller may have another token.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use weft_base::saturating_millis;
use weft_proto::clock::Clock;

use super::leaf::{BACKOFF_MAX, LEAVES_MAX, LeafError};

/// Reason id of a refusal because of this machine's wrong clock.
pub(super) const CLOCK_REASON: &str = "ca.csr.clock";
/// How long the first refusal is repeated; doubled for each further one.
const FIRST: Duration = Duration::from_millis(500);
/// Longest time that a refusal is repeated. One because of the clock may last longer, since a change of the clock ends
/// it.
const LONGEST: Duration = Duration::from_secs(5);
/// If the wall clock moves by more than this relative to the monotonic clock, it was set.
const SET_MILLIS: u64 = 1_000;

#[derive(Default)]
pub(super) struct LeafRefusals(Mutex<BTreeMap<String, LeafRefusal>>);

struct LeafRefusal {
    times: u32,
    /// When it ends, on the monotonic clock.
    until: Duration,
    /// Difference between wall clock and monotonic clock when the CA refused.
    offset_millis: u64,
    why: LeafError,
}

impl LeafRefusals {
    /// The refusal to repeat, if there is one.
    pub(super) fn recent(&self, service: &str, clock: &dyn Clock) -> Option<LeafError> {
        let refusals = self.0.lock();
        let refusal = refusals.get(service)?;
        let was_set = offset_millis(clock).abs_diff(refusal.offset_millis) > SET_MILLIS;
        (clock.monotonic() < refusal.until && !was_set).then(|| refusal.why.clone())
    }

    /// Remembers why no certificate could be obtained, if a retry would fail as well.
    pub(super) fn remember(&self, service: &str, why: &LeafError, clock: &dyn Clock) {
        let longest = match why {
            LeafError::Refused { reason, .. } if reason == CLOCK_REASON => BACKOFF_MAX,
            LeafError::Refused { status, .. } if *status < 500 && !why.is_denied() => LONGEST,
            _ => return self.forget(service),
        };
        let now = clock.monotonic();
        let mut refusals = self.0.lock();
        if refusals.len() >= LEAVES_MAX {
            refusals.retain(|_, refusal| now < refusal.until);
        }
        let times = refusals.get(service).map_or(0, |refusal| refusal.times);
        let stands = (FIRST * 2_u32.saturating_pow(times.min(10))).min(longest);
        if refusals.len() < LEAVES_MAX {
            let refusal = LeafRefusal {
                times: times + 1,
                until: now + stands,
                offset_millis: offset_millis(clock),
                why: why.clone(),
            };
            refusals.insert(service.to_owned(), refusal);
        }
    }

    /// Forgets a service's refusal.
    pub(super) fn forget(&self, service: &str) {
        self.0.lock().remove(service);
    }
}

fn offset_millis(clock: &dyn Clock) -> u64 {
    let monotonic = saturating_millis(clock.monotonic());
    clock.wall().get().saturating_sub(monotonic)
}
