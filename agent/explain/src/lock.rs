//! Explains why the lock on a key cannot be acquired, and how it will be released.
//!
//! Reports the session that holds the lock, the conditions that end the session, and the subsequent lock-delay. Cannot
//! determine whether the holder is still working, because the catalog records only the session's node, checks and last
//! renewal.

use std::time::Duration;

use weft_base::{ShellCommand, saturating_millis};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::{duration, v1};

use crate::explanation::{ExplainStep, Explanation};
use crate::facts::ClusterFacts;
use crate::instance_fault::NODE_HEALTH;
use crate::step_kind::{DELAY, KEY, LOCK, NODE, SERVERS, SESSION};

/// Suffix that `weft lock PREFIX` appends to the prefix to form the lock key.
const KEY_OF_PREFIX: &[u8] = b"/.lock";

/// Input to a lock explanation: the cluster state and the queried key.
#[derive(Clone, Copy)]
pub struct LockFacts<'a> {
    pub cluster: ClusterFacts<'a>,
    /// The queried key. The user must have read permission on this key.
    pub key: &'a [u8],
    /// Current cluster time, against which TTLs and lock-delays are measured.
    pub cluster_time: UnixMillis,
    /// Returns `true` if the requesting user has read permission on a key.
    pub shows_key: &'a dyn Fn(&[u8]) -> bool,
    /// Returns `true` if the requesting user has read permission on a node's sessions.
    pub shows_sessions: &'a dyn Fn(&str) -> bool,
}

/// Explains who holds the lock on a key, and when or how it becomes free.
#[must_use]
pub fn explain_lock(facts: &LockFacts<'_>) -> Explanation {
    let case = LockCase::read(facts);
    let mut steps: Vec<ExplainStep> = servers(&facts.cluster).into_iter().collect();
    steps.push(case.key());
    match case.holder_id() {
        Some(id) => {
            steps.push(case.lock(id));
            steps.extend(case.session());
            steps.extend(case.node());
        }
        None => steps.extend([LOCK.ok("no session holds the lock"), case.delay()]),
    }
    let name = &case.name;
    let success = format!("the lock on {name} is free");
    Explanation::conclude(format!("lock on {name}"), steps, false, success)
}

/// Returns a step that reports the missing leader, or `None` if the servers have a leader.
fn servers(cluster: &ClusterFacts<'_>) -> Option<ExplainStep> {
    let text = "the servers have no leader, so no lock can be acquired or released. This explanation may be based on old data";
    let remedy =
        "start the missing servers; weft operator raft list-peers -stale lists the servers";
    let step = SERVERS.failed(text).because("raft.no_leader");
    (!cluster.has_leader).then(|| step.with_remedy(remedy))
}

/// All information collected about a lock.
struct LockCase<'a> {
    facts: LockFacts<'a>,
    key: Vec<u8>,
    /// The key as a string, for display.
    name: String,
    entry: Option<&'a v1::KvEntry>,
    /// The session that holds the lock. `None` if the key is not locked or the user may not read the session.
    session: Option<&'a v1::Session>,
}

impl<'a> LockCase<'a> {
    fn read(facts: &LockFacts<'a>) -> Self {
        let case = Self::of_key(facts, facts.key.to_vec());
        if case.is_contended() {
            return case;
        }
        // The user may have given the prefix passed to `weft lock` instead of the lock key.
        let below = Self::of_key(facts, [facts.key, KEY_OF_PREFIX].concat());
        if below.is_contended() && (facts.shows_key)(&below.key) {
            below
        } else {
            case
        }
    }

    fn of_key(facts: &LockFacts<'a>, key: Vec<u8>) -> Self {
        let reader = facts.cluster.reader;
        let entry = reader.kv_get(&key).rows.map(|entry| &**entry);
        let holder = entry.map_or("", |entry| &entry.session);
        let session = reader.session(holder).rows.map(|session| &**session);
        Self {
            facts: *facts,
            name: String::from_utf8_lossy(&key).into_owned(),
            entry,
            session: session.filter(|session| (facts.shows_sessions)(&session.node)),
            key,
        }
    }

    /// Returns the ID of the session that holds the lock. The ID is part of the KV entry, so it is visible to any user
    /// who may read the key.
    fn holder_id(&self) -> Option<&'a str> {
        let holder = self.entry?.session.as_str();
        Some(holder).filter(|holder| !holder.is_empty())
    }

    /// Returns `true` if the lock is held or a lock-delay is in effect.
    fn is_contended(&self) -> bool {
        self.holder_id().is_some() || self.delay_left().is_some()
    }

    /// Returns the remaining lock-delay, if one is in effect.
    fn delay_left(&self) -> Option<Duration> {
        let until = self.facts.cluster.reader.lock_delay(&self.key)?;
        self.time_until(until.get())
    }

    /// Returns the time remaining until `cluster_millis`, rounded up to whole seconds, or `None` if that time has
    /// passed.
    fn time_until(&self, cluster_millis: u64) -> Option<Duration> {
        let left = cluster_millis.saturating_sub(self.facts.cluster_time.get());
        (left > 0).then(|| Duration::from_secs(left.div_ceil(1_000)))
    }

    fn key(&self) -> ExplainStep {
        let name = &self.name;
        KEY.ok(match self.entry {
            Some(entry) => format!(
                "{name} exists, last changed at index {}",
                entry.modify_index
            ),
            None => format!("{name} does not exist: the first lock creates it"),
        })
    }

    fn lock(&self, id: &str) -> ExplainStep {
        let name = &self.name;
        let text = match self.session {
            None => format!("{name} is locked by the session {id}"),
            Some(session) => format!(
                "{name} is locked by the session {} on {}",
                described(session),
                session.node
            ),
        };
        let destroy = ShellCommand::new("weft session destroy").arg(id);
        let step = LOCK.failed(text).because("lock.held");
        match self.node_status() {
            Some("critical") => step.with_remedy(destroy),
            _ => step.with_remedy(destroy.comment("only if the lock holder is no longer running")),
        }
    }

    fn session(&self) -> Option<ExplainStep> {
        let Some(session) = self.session else {
            let text = "the name, behaviour, TTL and node of this session are hidden: they need session:read on its node";
            return Some(SESSION.unknown(text));
        };
        let mut text = vec![format!("the session {}", self.lifetime(session))];
        let keys = match session.behavior.as_str() {
            "delete" => "deletes the keys that it holds",
            _ => "releases the keys that it holds",
        };
        text.push(match session.lock_delay_millis {
            0 => format!("Ending the session {keys} (behaviour {})", session.behavior),
            delay => format!(
                "Ending the session {keys} (behaviour {}), and they cannot be locked for another \
                 {}",
                session.behavior,
                duration::format(Duration::from_millis(delay))
            ),
        });
        let text = text.join(". ");
        Some(match session.ttl_millis {
            // Without a TTL, the lock remains held even if its holder crashes.
            0 => SESSION.warning(text).because("lock.no_ttl"),
            _ => SESSION.ok(text),
        })
    }

    /// Describes the conditions that end the session, other than `weft session destroy`.
    fn lifetime(&self, session: &v1::Session) -> String {
        if session.ttl_millis > 0 {
            // As in Consul, a session expires after twice its TTL.
            let grace = session.ttl_millis.saturating_mul(2);
            let end = session.renewed_at_millis.saturating_add(grace);
            let left = self.time_until(end).unwrap_or_default();
            return format!(
                "has a TTL of {}: it ends in {} unless its holder renews it",
                session.ttl,
                duration::format(left)
            );
        }
        let checks = || session.node_checks.iter().chain(&session.service_checks);
        let has_node_health = checks().any(|check| check == NODE_HEALTH);
        match (has_node_health, checks().next()) {
            (true, _) => "has no TTL: it lasts until its node fails or it is destroyed".to_owned(),
            (false, Some(check)) => format!(
                "has no TTL: it lasts until its check {check} becomes critical or it is destroyed"
            ),
            (false, None) => {
                "has no TTL and no checks: it lasts until it is destroyed, even if its node fails"
                    .to_owned()
            }
        }
    }

    fn node(&self) -> Option<ExplainStep> {
        let session = self.session?;
        let node = &session.node;
        if !(self.facts.cluster.shows_node)(node) {
            let text = format!("the health of {node} is hidden: it needs node:read on {node}");
            return Some(NODE.unknown(text));
        }
        let health = match self.node_status() {
            Some("critical") => format!("{node} has failed: its agent does not respond"),
            Some(_) => format!("the agent on {node} responds"),
            None => format!("it is unknown whether {node} is alive: it has no check {NODE_HEALTH}"),
        };
        let checks = session.node_checks.iter().chain(&session.service_checks);
        let checks: Vec<String> = checks.map(|id| self.check(node, id)).collect();
        let text = if checks.is_empty() {
            health
        } else {
            format!("{health}. Checks of the session: {}", checks.join(", "))
        };
        Some(match self.node_status() {
            Some("critical") => NODE.failed(text).because("instance.node_failed"),
            Some(_) => NODE.ok(text),
            None => NODE.unknown(text),
        })
    }

    /// Returns the status of the node's `serfHealth` check, or `None` if the check is missing or hidden from the user.
    fn node_status(&self) -> Option<&'a str> {
        let node = self.session?.node.as_str();
        let check = self.check_of(node, NODE_HEALTH)?;
        (self.facts.cluster.shows_node)(node).then_some(&check.status)
    }

    fn check_of(&self, node: &str, id: &str) -> Option<&'a v1::Check> {
        let checks = self.facts.cluster.reader.checks_of_node(node).rows;
        let mut checks = checks.into_iter();
        let check = checks.find(|check| check.id.eq_ignore_ascii_case(id))?;
        Some(&**check)
    }

    /// Formats a check ID with its status. Omits the status if the user may not read the check.
    fn check(&self, node: &str, id: &str) -> String {
        let shows_service = self.facts.cluster.shows_service;
        let check = self.check_of(node, id);
        let check = check
            .filter(|check| check.service_name.is_empty() || shows_service(&check.service_name));
        match check {
            Some(check) => format!("{id} is {}", check.status),
            None => id.to_owned(),
        }
    }

    fn delay(&self) -> ExplainStep {
        let Some(left) = self.delay_left() else {
            return DELAY.ok("no lock-delay is in effect");
        };
        let millis = saturating_millis(left);
        let until = UnixMillis(self.facts.cluster.now.get().saturating_add(millis));
        let text = format!(
            "{} cannot be locked for another {}, until {}: the session of its last holder has ended, and its lock-delay is still in effect",
            self.name,
            duration::format(left),
            rfc3339(until)
        );
        DELAY.failed(text).because("lock.delay")
    }
}

/// Formats a session's name and ID.
fn described(session: &v1::Session) -> String {
    match session.name.as_str() {
        "" => session.id.clone(),
        name => format!("{name} ({})", session.id),
    }
}
