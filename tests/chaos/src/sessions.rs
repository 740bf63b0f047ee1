//! A workload of TTL sessions that are renewed for a while and then abandoned.
//!
//! Checks two guarantees: a session survives for at least its TTL after each renewal, despite clock skew and leader
//! changes, and every abandoned session eventually expires.
//!
//! See `docs/src/how-to/kv-and-locks.md`, "Hold a lock with a session".

use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use weft_proto::clock::Clock as _;

use crate::client::{KvClient, KvResponse};
use crate::workload::KvWorkload;

/// Session TTL. Kept short so that many sessions expire in each history.
pub(crate) const SESSION_TTL: Duration = Duration::from_secs(2);
pub(crate) const SESSION_NAME: &str = "abandoned";
const RENEWALS_MAX: u32 = 12;
const RENEWAL_PAUSE: Duration = Duration::from_millis(600);
const READ_PAUSE: Duration = Duration::from_millis(100);
const REQUEST_LIMIT: Duration = Duration::from_secs(1);

/// Results of one session holder in one history.
#[derive(Default)]
pub(crate) struct SessionCounts {
    pub(crate) ended: usize,
    /// Descriptions of sessions that expired too early.
    pub(crate) violations: Vec<String>,
}

/// Creates and holds sessions sequentially until the workload stops.
pub(crate) fn hold_sessions(workload: &KvWorkload<'_>, holder: usize) -> SessionCounts {
    let seed = workload.seed ^ (holder as u64).rotate_left(48);
    let mut holder = SessionHolder {
        workload,
        rng: StdRng::seed_from_u64(seed),
    };
    let mut counts = SessionCounts::default();
    while !workload.stops.load(Ordering::Relaxed) {
        if let Some(end) = holder.hold_session() {
            counts.ended += 1;
            counts.violations.extend(end.violation());
        }
        std::thread::sleep(READ_PAUSE);
    }
    counts
}

struct SessionHolder<'a> {
    workload: &'a KvWorkload<'a>,
    rng: StdRng,
}

/// An expired session. Times are relative to the start of the history.
struct EndedSession {
    id: String,
    /// Send time of the last acknowledged renewal.
    renewed: Duration,
    /// Time at which a server reported that the session no longer exists.
    missing: Duration,
}

impl SessionHolder<'_> {
    /// Creates a session, renews it a random number of times, and waits for it to expire. Returns `None` if creation
    /// fails or the workload stops first.
    fn hold_session(&mut self) -> Option<EndedSession> {
        let mut renewed = self.now();
        let body =
            format!(r#"{{"Name": "{SESSION_NAME}", "TTL": "{SESSION_TTL:?}", "Checks": []}}"#);
        let created = self.send("PUT", "/v1/session/create", &body)?;
        let id = created.json()?["ID"].as_str()?.to_owned();
        let renewals = self.rng.random_range(0..=RENEWALS_MAX);
        for turn in 0.. {
            let is_renewal = turn < renewals;
            std::thread::sleep(if is_renewal {
                RENEWAL_PAUSE
            } else {
                READ_PAUSE
            });
            if self.workload.stops.load(Ordering::Relaxed) {
                break;
            }
            let sent = self.now();
            let response = if is_renewal {
                self.send("PUT", &format!("/v1/session/renew/{id}"), "")
            } else {
                self.send("GET", &format!("/v1/session/info/{id}?consistent"), "")
            };
            let Some(response) = response else { continue };
            let sessions = response.json();
            let is_missing = response.status == 404
                || sessions.is_some_and(|list| list.as_array().is_some_and(Vec::is_empty));
            if is_missing {
                return Some(EndedSession {
                    id,
                    renewed,
                    missing: self.now(),
                });
            }
            if is_renewal && response.status == 200 {
                renewed = sent;
            }
        }
        None
    }

    fn send(&mut self, method: &str, path: &str, body: &str) -> Option<KvResponse> {
        let server = self.workload.servers.choose(&mut self.rng)?;
        let mut client = KvClient::new(*server, self.workload.clock);
        client.send(method, path, body, REQUEST_LIMIT).ok()
    }

    fn now(&self) -> Duration {
        self.workload.clock.monotonic() - self.workload.begun
    }
}

impl EndedSession {
    fn violation(&self) -> Option<String> {
        let id = &self.id;
        let renewed = self.renewed;
        let missing = self.missing;
        (missing < renewed + SESSION_TTL).then(|| {
            format!(
                "session {id} with a TTL of {SESSION_TTL:?} was renewed at {renewed:.3?} and had \
                 ended at {missing:.3?}"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_expiring_before_ttl_is_violation() {
        let renewed = Duration::from_secs(7);
        for (lived, is_violation) in [
            (SESSION_TTL - Duration::from_millis(1), true),
            (SESSION_TTL, false),
        ] {
            let end = EndedSession {
                id: "s".into(),
                renewed,
                missing: renewed + lived,
            };
            assert_eq!(end.violation().is_some(), is_violation, "{lived:?}");
        }
    }
}
