//! Tests for lock explanations: which session holds a lock and how it is released.

use weft_catalog::intention::DefaultPolicy;
use weft_catalog::{Catalog, ReadTrace};
use weft_proto::ids::{LogIndex, UnixMillis};
use weft_proto::v1::{self, KvVerb, stamped::Command};

use crate::{ClusterFacts, ExplainVerdict, Explanation, LockFacts, explain_lock};

const KEY: &str = "leader/importer";
/// Cluster time at which all test commands are applied.
const LOCKED_AT: u64 = 1_000_000;

/// A node `n1` with a session that holds a lock.
struct LockedKey {
    key: &'static str,
    session: v1::Session,
    /// Status of the node's check after the lock is acquired.
    node_status: &'static str,
    ends: bool,
    shows_sessions: bool,
}

impl Default for LockedKey {
    fn default() -> Self {
        Self {
            key: KEY,
            session: v1::Session {
                id: "s-1".to_owned(),
                name: "import".to_owned(),
                node: "n1".to_owned(),
                lock_delay_millis: 15_000,
                node_checks: vec!["serfHealth".to_owned()],
                ..v1::Session::default()
            },
            node_status: "passing",
            ends: false,
            shows_sessions: true,
        }
    }
}

fn node(status: &str) -> Command {
    Command::Register(v1::Register {
        node: Some(v1::Node {
            name: "n1".to_owned(),
            address: "10.0.0.1".to_owned(),
            ..v1::Node::default()
        }),
        checks: vec![v1::Check {
            node: "n1".to_owned(),
            id: "serfHealth".to_owned(),
            status: status.to_owned(),
            ..v1::Check::default()
        }],
        ..v1::Register::default()
    })
}

impl LockedKey {
    fn commands(&self) -> Vec<Command> {
        let mut commands = vec![
            node("passing"),
            Command::SessionCreate(v1::SessionCreate {
                session: Some(self.session.clone()),
            }),
            Command::Kv(v1::KvCommand {
                verb: KvVerb::Lock.into(),
                entry: Some(v1::KvEntry {
                    key: self.key.into(),
                    session: self.session.id.clone(),
                    ..v1::KvEntry::default()
                }),
                ..v1::KvCommand::default()
            }),
            node(self.node_status),
        ];
        let id = self.session.id.clone();
        let end = Command::SessionDestroy(v1::SessionDestroy { id });
        commands.extend(self.ends.then_some(end));
        commands
    }

    /// Explains the lock on `key`, `seconds` after it was acquired.
    fn explain(&self, key: &str, seconds: u64) -> Explanation {
        let mut catalog = Catalog::new();
        for (index, command) in (1..).zip(self.commands()) {
            let stamped = v1::Stamped {
                at_millis: LOCKED_AT,
                command: Some(command),
                ..v1::Stamped::default()
            };
            let outcome = catalog.apply(LogIndex(index), &stamped).unwrap();
            let is_refused = matches!(outcome.result, Some(v1::outcome::Result::Refusal(_)));
            assert!(!is_refused, "{outcome:?}");
        }
        let state = catalog.state().clone();
        let trace = ReadTrace::off();
        let now = UnixMillis(LOCKED_AT + seconds * 1_000);
        explain_lock(&LockFacts {
            cluster: ClusterFacts {
                reader: state.read(&trace),
                datacenter: "dc1",
                default_policy: DefaultPolicy::Allow,
                has_leader: true,
                now,
                changed_millis: 0,
                changes: &[],
                observations: &v1::ObserveReply::default(),
                traffic_findings: &[],
                shows_service: &|_| true,
                shows_node: &|_| true,
            },
            key: key.as_bytes(),
            cluster_time: now,
            shows_key: &|_| true,
            shows_sessions: &|_| self.shows_sessions,
        })
    }
}

/// Joins the texts of all steps in an explanation.
fn texts(explanation: &Explanation) -> String {
    let texts = explanation.steps.iter().map(|step| step.text.as_str());
    texts.collect::<Vec<_>>().join("\n")
}

#[test]
fn held_lock_reports_holder_and_release_command() {
    let is_alive = "weft session destroy s-1 # only if the lock holder is no longer running";
    let with = |change: fn(&mut LockedKey)| {
        let mut locked = LockedKey::default();
        change(&mut locked);
        locked
    };
    for (locked, printed, remedy) in [
        (
            with(|_| ()),
            "has no TTL: it lasts until its node fails or it is destroyed",
            is_alive,
        ),
        (
            with(|locked| {
                locked.session.ttl = "30s".to_owned();
                locked.session.ttl_millis = 30_000;
            }),
            "has a TTL of 30s: it ends in 56s unless its holder renews it",
            is_alive,
        ),
        (
            with(|locked| {
                locked.session.node_checks.clear();
                locked.node_status = "critical";
            }),
            "n1 has failed: its agent does not respond",
            "weft session destroy s-1",
        ),
    ] {
        let explanation = locked.explain(KEY, 4);
        assert_eq!(explanation.verdict, ExplainVerdict::Fails);
        let summary = "leader/importer is locked by the session import (s-1) on n1";
        assert_eq!(explanation.summary, summary);
        let cause = explanation.cause().unwrap();
        assert_eq!((&*cause.id, &*cause.remedy), ("lock", remedy));
        assert!(texts(&explanation).contains(printed), "{explanation:#?}");
    }
}

#[test]
fn lock_delay_is_reported_until_expiry() {
    let ended = LockedKey {
        ends: true,
        ..LockedKey::default()
    };
    let explanation = ended.explain(KEY, 4);
    let cause = explanation.cause().unwrap();
    assert_eq!((&*cause.id, &*cause.remedy), ("delay", ""));
    let until = "cannot be locked for another 11s, until 1970-01-01T00:16:55.000Z";
    assert!(cause.text.contains(until), "{explanation:#?}");
    let later = ended.explain(KEY, 15);
    assert_eq!(later.verdict, ExplainVerdict::Works, "{later:#?}");
    let unknown = LockedKey::default().explain("other", 4);
    assert_eq!(unknown.summary, "the lock on other is free");
}

#[test]
fn weft_lock_prefix_resolves_to_lock_key() {
    let locked = LockedKey {
        key: "backups/nightly/.lock",
        ..LockedKey::default()
    };
    let explanation = locked.explain("backups/nightly", 4);
    assert_eq!(explanation.question, "lock on backups/nightly/.lock");
    assert_eq!(explanation.cause().unwrap().id, "lock");
}

#[test]
fn only_session_id_is_shown_without_session_read_permission() {
    let hidden = LockedKey {
        shows_sessions: false,
        ..LockedKey::default()
    };
    let explanation = hidden.explain(KEY, 4);
    let texts = texts(&explanation);
    assert!(texts.contains("locked by the session s-1"), "{texts}");
    assert!(texts.contains("session:read"), "{texts}");
    assert!(
        !texts.contains("n1") && !texts.contains("import ("),
        "{texts}"
    );
}
