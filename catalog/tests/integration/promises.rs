//! Tests for the guarantees that the catalog provides to its callers, one test per guarantee.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use sha2::{Digest, Sha256};
use weft_catalog::snapshot::SnapshotError;
use weft_catalog::{ApplyError, Catalog, ReadTrace, WatchHub, WatchTopic, snapshot};
use weft_proto::ids::LogIndex;
use weft_proto::v1::{self, KvVerb, outcome, stamped::Command, txn_op::Op};

struct Log {
    catalog: Catalog,
    index: u64,
    now: u64,
}

impl Log {
    fn new() -> Self {
        Self {
            catalog: Catalog::new(),
            index: 0,
            now: 1_000,
        }
    }

    fn stamped(&mut self, stamped: &v1::Stamped) -> v1::Outcome {
        self.index += 1;
        self.catalog.apply(LogIndex(self.index), stamped).unwrap()
    }

    fn run(&mut self, command: Command) -> outcome::Result {
        let stamped = v1::Stamped {
            at_millis: self.now,
            command: Some(command),
            ..v1::Stamped::default()
        };
        self.stamped(&stamped).result.unwrap()
    }

    fn kv(&mut self, verb: KvVerb, key: &str, value: &str, session: &str) -> outcome::Result {
        self.run(Command::Kv(kv(verb, key, value, session, 0)))
    }

    fn txn(&mut self, ops: Vec<Op>) -> v1::TxnOutcome {
        let ops = ops
            .into_iter()
            .map(|op| v1::TxnOp { op: Some(op) })
            .collect();
        match self.run(Command::Txn(v1::Txn { ops })) {
            outcome::Result::Txn(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn register(&mut self, node: &str, status: &str) -> outcome::Result {
        self.run(Command::Register(v1::Register {
            node: Some(v1::Node {
                name: node.into(),
                address: "10.0.0.1".into(),
                ..v1::Node::default()
            }),
            service: Some(v1::Service {
                name: "web".into(),
                tags: vec!["v1".into()],
                ..v1::Service::default()
            }),
            checks: vec![v1::Check {
                id: "c".into(),
                status: status.into(),
                service_id: "web".into(),
                ..v1::Check::default()
            }],
            skip_node_update: false,
        }))
    }

    fn session(&mut self, id: &str, behavior: &str, ttl_millis: u64) -> outcome::Result {
        let session = v1::Session {
            id: id.into(),
            node: "n1".into(),
            behavior: behavior.into(),
            lock_delay_millis: 15_000,
            ttl_millis,
            node_checks: vec!["c".into()],
            ..v1::Session::default()
        };
        self.run(Command::SessionCreate(v1::SessionCreate {
            session: Some(session),
        }))
    }

    fn holder(&self, key: &str) -> Option<String> {
        let trace = ReadTrace::off();
        self.catalog
            .state()
            .read(&trace)
            .kv_get(key.as_bytes())
            .rows
            .map(|row| row.session.clone())
    }

    fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        snapshot::write(self.catalog.state(), &mut bytes).unwrap();
        bytes
    }
}

fn kv(verb: KvVerb, key: &str, value: &str, session: &str, modify_index: u64) -> v1::KvCommand {
    let key = key.as_bytes().to_vec().into();
    let value = value.as_bytes().to_vec().into();
    let entry = v1::KvEntry {
        key,
        value,
        session: session.into(),
        modify_index,
        ..v1::KvEntry::default()
    };
    v1::KvCommand {
        verb: verb.into(),
        entry: Some(entry),
    }
}

fn refused(result: outcome::Result) -> (String, String) {
    match result {
        outcome::Result::Refusal(refusal) => (refusal.reason, refusal.message),
        other => panic!("not refused: {other:?}"),
    }
}

const YES: outcome::Result = outcome::Result::Applied(true);
const NO: outcome::Result = outcome::Result::Applied(false);

#[test]
fn noop_write_does_not_wake_watchers() {
    let mut log = Log::new();
    log.register("n1", "passing");
    log.kv(KvVerb::Set, "a", "x", "");
    log.catalog.publish();
    let indexes = |log: &Log| {
        let trace = ReadTrace::off();
        let reader = log.catalog.state().read(&trace);
        [
            reader.service_index("web"),
            reader.nodes().index,
            reader.checks_in_state("any").index,
            reader.kv_get(b"a").index,
        ]
    };
    let before = indexes(&log);
    log.register("n1", "passing");
    log.register("N1", "passing");
    log.kv(KvVerb::Set, "a", "x", "");
    log.kv(KvVerb::Delete, "nothing", "", "");
    log.run(Command::SessionDestroy(v1::SessionDestroy {
        id: "none".into(),
    }));
    let (_, touched) = log.catalog.publish();
    // `N1` differs from `n1` in case, so registering it counts as a change to the node.
    assert!(touched.touches(&WatchTopic::Node("n1".into())));
    assert_eq!(indexes(&log)[3], before[3]);
    log.register("N1", "passing");
    assert!(log.catalog.publish().1.is_empty());
}

#[test]
fn batched_node_check_updates_propagate_to_instances() {
    let checks = |status: &str| {
        ["a", "b"].map(|id| v1::Check {
            node: "n1".into(),
            id: id.into(),
            status: status.into(),
            ..v1::Check::default()
        })
    };
    // Returns whether watchers of `web` are woken, and the check statuses that they would read.
    let published = |log: &mut Log| {
        let (state, touched) = log.catalog.publish();
        let trace = ReadTrace::off();
        let rows = state.read(&trace).health_service("web").rows;
        let statuses: Vec<&str> = rows[0].checks.iter().map(|it| &*it.status).collect();
        let is_woken = touched.touches(&WatchTopic::Service("web".into()));
        (is_woken, statuses.join(" "))
    };
    let mut log = Log::new();
    log.register("n1", "passing");
    log.catalog.publish();
    log.run(Command::Register(v1::Register {
        node: Some(v1::Node {
            name: "n1".into(),
            ..v1::Node::default()
        }),
        checks: checks("warning").into(),
        skip_node_update: true,
        service: None,
    }));
    assert_eq!(
        published(&mut log),
        (true, "warning warning passing".into())
    );
    let sets = checks("critical").map(|check| {
        Op::Check(v1::CheckOp {
            verb: v1::CatalogVerb::Set.into(),
            check: Some(check),
        })
    });
    let failing = Op::Kv(kv(KvVerb::Get, "missing", "", "", 0));
    log.txn([&sets[..], &[failing]].concat());
    assert_eq!(
        published(&mut log),
        (false, "warning warning passing".into())
    );
    log.txn(sets.into());
    assert_eq!(
        published(&mut log),
        (true, "critical critical passing".into())
    );
}

#[test]
fn critical_check_invalidates_session_and_starts_lock_delay() {
    for (behavior, left) in [("release", Some(String::new())), ("delete", None)] {
        let mut log = Log::new();
        log.register("n1", "passing");
        assert!(matches!(
            log.session("s1", behavior, 0),
            outcome::Result::Session(_)
        ));
        assert_eq!(log.kv(KvVerb::Lock, "a/b", "x", "s1"), YES);
        assert_eq!(log.holder("a/b"), Some("s1".into()));
        log.register("n1", "critical");
        assert_eq!(log.holder("a/b"), left);
        assert_eq!(
            refused(log.session("s2", "", 0)).1,
            "Check 'c' is in critical state"
        );
        log.register("n1", "passing");
        log.session("s2", "", 0);
        assert_eq!(log.kv(KvVerb::Lock, "a/b", "x", "s2"), NO);
        log.now += 15_000;
        assert_eq!(log.kv(KvVerb::Lock, "a/b", "x", "s2"), YES);
        assert_eq!(log.kv(KvVerb::Unlock, "a/b", "x", "s2"), YES);
        log.session("s3", "", 0);
        assert_eq!(
            log.kv(KvVerb::Lock, "a/b", "x", "s3"),
            YES,
            "a voluntary release delays nobody"
        );
    }
}

#[test]
fn session_expiry_requires_current_epoch_and_term() {
    let mut log = Log::new();
    log.register("n1", "passing");
    log.session("s1", "", 10_000);
    let expire = |renewal_epoch, term| {
        Command::SessionExpire(v1::SessionExpire {
            id: "s1".into(),
            renewal_epoch,
            term,
        })
    };
    assert_eq!(
        log.catalog
            .state()
            .next_session_deadline()
            .unwrap()
            .deadline
            .get(),
        21_000
    );
    assert_eq!(log.run(expire(1, 0)), NO, "before its TTL");
    log.now = 20_000;
    log.run(Command::SessionRenew(v1::SessionRenew { id: "s1".into() }));
    log.now = 60_000;
    assert_eq!(log.run(expire(1, 0)), NO, "an older epoch");
    let start = Command::LeaderStart(v1::LeaderStart::default());
    log.stamped(&v1::Stamped {
        at_millis: 60_000,
        term: 7,
        command: Some(start),
        ..v1::Stamped::default()
    });
    assert_eq!(
        log.catalog
            .state()
            .next_session_deadline()
            .unwrap()
            .deadline
            .get(),
        80_000,
        "re-armed in full"
    );
    log.now = 80_000;
    assert_eq!(log.run(expire(3, 6)), NO, "an older leader");
    assert_eq!(log.run(expire(3, 7)), YES);
    let renew = Command::SessionRenew(v1::SessionRenew { id: "s1".into() });
    assert_eq!(
        refused(log.run(renew)),
        (
            "session.unknown".into(),
            "Session id \"s1\" not found".into()
        )
    );
}

#[test]
fn cluster_time_never_decreases() {
    let mut log = Log::new();
    log.kv(KvVerb::Set, "a", "", "");
    log.now = 5;
    log.kv(KvVerb::Set, "b", "", "");
    assert_eq!(log.catalog.state().cluster_time().get(), 1_000);
}

#[test]
fn error_messages_match_consul() {
    let mut log = Log::new();
    let check = v1::Check {
        id: "c".into(),
        service_id: "none".into(),
        ..v1::Check::default()
    };
    let node = v1::Node {
        name: "n1".into(),
        address: "10.0.0.1".into(),
        ..v1::Node::default()
    };
    let register = v1::Register {
        node: Some(node),
        checks: vec![check],
        ..v1::Register::default()
    };
    assert_eq!(
        refused(log.run(Command::Register(register))).1,
        "Missing service registration"
    );
    assert_eq!(
        log.catalog.state().counts().nodes,
        0,
        "a refused command changes nothing"
    );
    assert_eq!(
        refused(log.session("s1", "", 0)).1,
        "Missing node registration"
    );
    assert_eq!(
        refused(log.kv(KvVerb::Lock, "a", "", "dead")).1,
        "invalid session \"dead\""
    );
    assert_eq!(
        refused(log.kv(KvVerb::Lock, "a", "", "")).1,
        "missing session"
    );
    assert_eq!(
        refused(log.kv(KvVerb::Get, "a", "", "")).0,
        "kv.verb.unknown"
    );
    let huge = "x".repeat((8 << 20) + 1);
    assert_eq!(
        refused(log.kv(KvVerb::Set, "a", &huge, "")).0,
        "kv.value.too_large"
    );
}

#[test]
fn node_name_can_be_taken_over_only_from_failed_node() {
    let mut log = Log::new();
    let register = |id: &str, address: &str, status: &str| {
        let node = v1::Node {
            id: id.into(),
            name: "vm".into(),
            address: address.into(),
            ..v1::Node::default()
        };
        let check = v1::Check {
            id: "serfHealth".into(),
            status: status.into(),
            ..v1::Check::default()
        };
        Command::Register(v1::Register {
            node: Some(node),
            checks: vec![check],
            ..v1::Register::default()
        })
    };
    log.run(register("id-1", "10.0.0.1", "passing"));
    let (reason, text) = refused(log.run(register("id-2", "10.0.0.2", "passing")));
    assert_eq!(reason, "catalog.node.reserved");
    assert!(
        text.starts_with("Node name vm is reserved by node id-1 with name vm (10.0.0.1)"),
        "{text}"
    );
    assert!(text.contains("10.0.0.2"), "{text}");
    log.run(register("id-1", "10.0.0.1", "critical"));
    assert!(matches!(
        log.run(register("id-2", "10.0.0.2", "passing")),
        outcome::Result::Unit(_)
    ));
}

#[test]
fn transaction_is_atomic() {
    let mut log = Log::new();
    log.kv(KvVerb::Set, "held", "", "");
    log.catalog.publish();
    let outcome = log.txn(vec![
        Op::Kv(kv(KvVerb::Set, "a", "1", "", 0)),
        Op::Kv(kv(KvVerb::Get, "a", "", "", 0)),
        Op::Kv(kv(KvVerb::CheckNotExists, "b", "", "", 0)),
    ]);
    assert_eq!(outcome.errors, []);
    assert_eq!(outcome.results.len(), 2);
    assert_eq!(
        (outcome.results[0].with_value, outcome.results[1].with_value),
        (false, true)
    );
    let cases = [
        (
            kv(KvVerb::Cas, "a", "2", "", 1),
            "failed to set key \"a\", index is stale",
        ),
        (
            kv(KvVerb::DeleteCas, "a", "", "", 1),
            "failed to delete key \"a\", index is stale",
        ),
        (
            kv(KvVerb::Unlock, "a", "", "s", 0),
            "failed to unlock key \"a\", lock isn't held, or is held by another session",
        ),
        (
            kv(KvVerb::Get, "none", "", "", 0),
            "key \"none\" doesn't exist",
        ),
        (
            kv(KvVerb::CheckNotExists, "a", "", "", 0),
            "key \"a\" exists",
        ),
        (
            kv(KvVerb::CheckIndex, "a", "", "", 1),
            "failed index check for key \"a\", current modify index 3 != 1",
        ),
        (
            kv(KvVerb::CheckSession, "a", "", "s", 0),
            "failed session check for key \"a\", current session \"\" != \"s\"",
        ),
        (kv(KvVerb::Lock, "a", "", "s", 0), "invalid session \"s\""),
    ];
    let before = log
        .catalog
        .state()
        .read(&ReadTrace::off())
        .kv_list(b"")
        .rows
        .len();
    log.catalog.publish();
    for (op, text) in cases {
        let outcome = log.txn(vec![Op::Kv(kv(KvVerb::Set, "new", "1", "", 0)), Op::Kv(op)]);
        assert_eq!(
            outcome.errors,
            [v1::TxnError {
                op_index: 1,
                what: text.into()
            }]
        );
        assert_eq!(outcome.results, []);
    }
    assert!(log.catalog.publish().1.is_empty());
    assert_eq!(
        log.catalog
            .state()
            .read(&ReadTrace::off())
            .kv_list(b"")
            .rows
            .len(),
        before
    );
}

#[test]
fn apply_fails_on_state_hash_mismatch_or_unknown_command() {
    let mut log = Log::new();
    log.kv(KvVerb::Set, "a", "x", "");
    let at_index = log.catalog.state().index().get();
    let hash = log.catalog.state().hash();
    log.kv(KvVerb::Set, "b", "x", "");
    let state_hash = |hash| v1::Stamped {
        command: Some(Command::StateHash(v1::StateHash {
            at_index,
            hash,
            hash_form: weft_catalog::HASH_FORM,
        })),
        ..v1::Stamped::default()
    };
    log.stamped(&state_hash(hash));
    let wrong = log.catalog.apply(LogIndex(9), &state_hash(hash ^ 1));
    assert!(
        matches!(wrong, Err(ApplyError::Diverged { .. })),
        "{wrong:?}"
    );
    let unknown = log.catalog.apply(LogIndex(9), &v1::Stamped::default());
    assert_eq!(
        unknown,
        Err(ApplyError::UnknownCommand { index: LogIndex(9) })
    );
}

#[test]
fn restore_replaces_state_without_decreasing_indexes() {
    let mut old = Log::new();
    old.register("n1", "passing");
    old.session("s1", "", 10_000);
    for number in 0..500 {
        old.kv(KvVerb::Set, &format!("k{number}"), "value", "");
    }
    let bytes = old.bytes();
    let sha256 = hex::encode(Sha256::digest(&bytes));

    let mut log = Log::new();
    log.kv(KvVerb::Set, "mine", "", "");
    let restore_id = "r".to_owned();
    let begin = v1::RestoreBegin {
        restore_id: restore_id.clone(),
        size_bytes: bytes.len() as u64,
        sha256,
    };
    log.run(Command::RestoreBegin(begin));
    for (number, data) in bytes.chunks(1_000).enumerate() {
        let chunk = v1::RestoreChunk {
            restore_id: restore_id.clone(),
            offset: number as u64 * 1_000,
            data: data.to_vec().into(),
        };
        assert!(matches!(
            log.run(Command::RestoreChunk(chunk)),
            outcome::Result::Unit(_)
        ));
    }
    // Simulate a replica that joins mid-restore and starts from a snapshot.
    log.catalog = Catalog::read_snapshot(&mut &log.bytes()[..]).unwrap();
    log.catalog.publish();
    let outcome = log.run(Command::RestoreCommit(v1::RestoreCommit {
        restore_id,
        ..Default::default()
    }));
    assert_eq!(outcome, YES);
    let (state, touched) = log.catalog.publish();
    assert!(touched.is_everything());
    assert_eq!(state.restore_epoch(), 1);
    assert!(state.index() > old.catalog.state().index());
    let trace = ReadTrace::off();
    assert_eq!(state.read(&trace).kv_list(b"k").rows.len(), 500);
    assert_eq!(
        state.read(&trace).kv_get(b"mine"),
        weft_catalog::IndexedResult {
            index: state.index(),
            rows: None
        }
    );
    assert_eq!(
        state.next_session_deadline().unwrap().deadline.get(),
        21_000
    );
    log.kv(KvVerb::Set, "next", "", "");
    assert!(log.catalog.state().index() > state.index());
}

#[test]
fn restore_rejects_archive_with_excessive_index() {
    let mut forged = Log::new();
    forged.kv(KvVerb::Set, "color", "red", "");
    let absurd = LogIndex(weft_catalog::RESTORED_INDEX_MAX + 1);
    let stamped = v1::Stamped {
        command: Some(Command::Kv(kv(KvVerb::Set, "a", "b", "", 0))),
        ..v1::Stamped::default()
    };
    forged.catalog.apply(absurd, &stamped).unwrap();
    let bytes = forged.bytes();

    let mut log = Log::new();
    log.kv(KvVerb::Set, "mine", "", "");
    let restore_id = "r".to_owned();
    log.run(Command::RestoreBegin(v1::RestoreBegin {
        restore_id: restore_id.clone(),
        size_bytes: bytes.len() as u64,
        sha256: hex::encode(Sha256::digest(&bytes)),
    }));
    let received = bytes.len() as u64;
    log.run(Command::RestoreChunk(v1::RestoreChunk {
        restore_id: restore_id.clone(),
        offset: 0,
        data: bytes.into(),
    }));
    assert_eq!(log.catalog.state().staged_restore(), Some(("r", received)));
    let outcome = log.run(Command::RestoreCommit(v1::RestoreCommit {
        restore_id,
        ..Default::default()
    }));
    assert_eq!(refused(outcome).0, "restore.index");
    assert_eq!(log.catalog.state().staged_restore(), None);
    assert_eq!(log.holder("mine"), Some(String::new()));
}

#[test]
fn restore_with_bad_checksum_leaves_state_unchanged() {
    let mut log = Log::new();
    log.kv(KvVerb::Set, "mine", "", "");
    let begin = v1::RestoreBegin {
        restore_id: "r".into(),
        size_bytes: 3,
        sha256: "00".into(),
    };
    log.run(Command::RestoreBegin(begin));
    let chunk = v1::RestoreChunk {
        restore_id: "r".into(),
        offset: 0,
        data: b"abc".to_vec().into(),
    };
    log.run(Command::RestoreChunk(chunk));
    let commit = Command::RestoreCommit(v1::RestoreCommit {
        restore_id: "r".into(),
        ..Default::default()
    });
    assert_eq!(refused(log.run(commit.clone())).0, "restore.checksum");
    assert_eq!(refused(log.run(commit)).0, "restore.unknown");
    assert_eq!(log.holder("mine"), Some(String::new()));
}

#[test]
fn snapshot_reader_detects_every_bit_flip_and_truncation() {
    let mut log = Log::new();
    log.register("n1", "passing");
    log.kv(KvVerb::Set, "key", "value", "");
    let bytes = log.bytes();
    for at in 0..bytes.len() {
        for bit in 0..8 {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1 << bit;
            assert!(
                Catalog::read_snapshot(&mut &damaged[..]).is_err(),
                "bit {bit} of byte {at}"
            );
        }
        assert!(
            Catalog::read_snapshot(&mut &bytes[..at]).is_err(),
            "cut at {at}"
        );
    }
    let mut damaged = bytes;
    *damaged.last_mut().unwrap() ^= 1;
    match Catalog::read_snapshot(&mut &damaged[..]) {
        Err(SnapshotError::Damaged {
            frame: 0,
            offset: 12,
            record: 0,
            ..
        }) => {}
        other => panic!("{other:?}"),
    }
}

struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn block_on(future: impl Future<Output = ()>) {
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut future = pin!(future);
    while future.as_mut().poll(&mut Context::from_waker(&waker)) == Poll::Pending {
        std::thread::park();
    }
}

#[test]
fn no_wakeup_is_lost_between_read_and_wait() {
    const ROUNDS: u64 = 3_000;
    let hub = WatchHub::new();
    let published = Mutex::new(Catalog::new().publish().0);
    let seen = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let newest = || published.lock().unwrap().clone();
                loop {
                    let read = |trace: &ReadTrace| newest().read(trace).kv_list(b"a/").index;
                    let trace = ReadTrace::on();
                    let index = read(&trace);
                    if index.get() > ROUNDS {
                        break;
                    }
                    let watch = hub.watch(&trace.into_topics());
                    if read(&ReadTrace::off()) == index {
                        // This would wait forever if a wake-up was lost.
                        block_on(watch);
                    }
                    seen.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let mut log = Log::new();
        for round in 0..ROUNDS {
            log.kv(KvVerb::Set, "a/b", &round.to_string(), "");
            let (state, touched) = log.catalog.publish();
            *published.lock().unwrap() = state;
            hub.publish(&touched);
        }
    });
    assert!(seen.load(Ordering::Relaxed) > 0);
    let stats = hub.stats();
    assert_eq!(
        (stats.watches, stats.topics),
        (0, 0),
        "topics exist only while they are watched"
    );
}

#[test]
fn kv_write_wakes_only_watchers_of_matching_prefixes() {
    let hub = WatchHub::new();
    let mut log = Log::new();
    let watch = |prefix: &[u8]| {
        let trace = ReadTrace::on();
        let _ = Catalog::new().state().read(&trace).kv_list(prefix);
        hub.watch(&trace.into_topics())
    };
    let cases: [(&[u8], bool); 6] = [
        (b"", true),
        (b"a", true),
        (b"a/b", true),
        (b"a/b/c", true),
        (b"a/b/c/d", false),
        (b"b", false),
    ];
    let watches: Vec<_> = cases.iter().map(|(prefix, _)| watch(prefix)).collect();
    log.kv(KvVerb::Set, "a/b/c", "", "");
    hub.publish(&log.catalog.publish().1);
    for (mut watch, (prefix, woken)) in watches.into_iter().zip(cases) {
        let ready = pin!(&mut watch)
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready();
        assert_eq!(ready, woken, "{:?}", String::from_utf8_lossy(prefix));
    }
    assert_eq!(hub.stats().topics, 0);
}

#[test]
fn clock_jump_on_leader_change_does_not_expire_lock_delays_or_sessions() {
    let mut log = Log::new();
    log.register("n1", "passing");
    log.session("s1", "release", 10_000);
    log.session("s2", "release", 0);
    let lock = |log: &mut Log, session: &str| log.kv(KvVerb::Lock, "a", "", session);
    assert_eq!(lock(&mut log, "s2"), YES);
    log.now = 10_000;
    log.run(Command::SessionDestroy(v1::SessionDestroy {
        id: "s2".into(),
    }));
    log.now = 12_000;
    log.kv(KvVerb::Set, "b", "", "");
    // Cluster time jumps by an hour at the leader change. The jump is not counted, so the lock-delay still has 13 s
    // remaining.
    log.now = 3_612_000;
    log.run(Command::LeaderStart(v1::LeaderStart::default()));
    let next = log.catalog.state().next_session_deadline().unwrap();
    assert_eq!(next.deadline.get(), 3_632_000, "a full TTL");
    log.now = 3_624_999;
    assert_eq!(lock(&mut log, "s1"), NO);
    log.now = 3_625_000;
    assert_eq!(lock(&mut log, "s1"), YES);
}
