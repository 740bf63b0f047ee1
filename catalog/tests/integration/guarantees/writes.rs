//! Tests for registrations, transactions and rejected commands.

use weft_catalog::{ApplyError, ReadTrace, WatchTopic};
use weft_proto::ids::LogIndex;
use weft_proto::v1::{self, KvVerb, outcome, stamped::Command, txn_op::Op};

use super::{Log, kv, refused};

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
