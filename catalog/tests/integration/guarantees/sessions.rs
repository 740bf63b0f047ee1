//! Tests for session invalidation, lock delays and cluster time.

use weft_proto::v1::{self, KvVerb, outcome, stamped::Command};

use super::{Log, NO, YES, refused};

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
