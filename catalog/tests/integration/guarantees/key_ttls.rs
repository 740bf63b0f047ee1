//! Keys with a TTL expire through the log, and never early.

use weft_catalog::{EXPIRIES_PER_COMMAND_MAX, WatchTopic, required_cluster_version};
use weft_proto::ids::UnixMillis;

use super::*;

fn with_ttl(verb: KvVerb, key: &str, value: &str, ttl_millis: u64) -> v1::KvCommand {
    v1::KvCommand {
        ttl_millis,
        ..kv(verb, key, value, "", 0)
    }
}

impl Log {
    fn put_with_ttl(&mut self, key: &str, ttl_millis: u64) -> outcome::Result {
        self.run(Command::Kv(with_ttl(KvVerb::Set, key, "v", ttl_millis)))
    }

    /// Runs the leader's expiry at the cluster time `now`, and returns the number of deleted keys.
    fn expire_at(&mut self, now: u64) -> u64 {
        self.now = now;
        match self.run(Command::KvExpire(v1::KvExpire {})) {
            outcome::Result::ExpiredKeys(count) => count,
            other => panic!("{other:?}"),
        }
    }

    fn wakes_watchers_of(&mut self, key: &'static str) -> bool {
        self.catalog
            .publish()
            .1
            .touches(&WatchTopic::Key(key.into()))
    }
}

#[test]
fn key_expires_only_after_its_deadline_and_wakes_watchers() {
    let mut log = Log::finalized();
    log.put_with_ttl("a", 2_000);
    assert!(log.wakes_watchers_of("a"));
    let state = log.catalog.state();
    assert_eq!(
        [3_000, 3_001].map(|now| state.needs_key_expiry(UnixMillis(now))),
        [false, true]
    );
    assert_eq!(log.expire_at(3_000), 0);
    assert_eq!(log.expire_at(3_001), 1);
    assert!(log.wakes_watchers_of("a"));
    assert_eq!(log.holder("a"), None);
    assert_eq!(log.catalog.state().counts().kv_ttls, 0);
}

#[test]
fn renewal_moves_the_deadline_without_waking_watchers() {
    let mut log = Log::finalized();
    log.put_with_ttl("a", 2_000);
    log.catalog.publish();
    log.now = 2_500;
    assert_eq!(log.kv(KvVerb::Renew, "a", "", ""), YES);
    log.now = 4_000;
    assert_eq!(log.put_with_ttl("a", 2_000), YES);
    assert!(!log.wakes_watchers_of("a"));
    assert_eq!(log.expire_at(6_000), 0);
    assert_eq!(
        log.run(Command::Kv(with_ttl(KvVerb::Renew, "a", "", 9_000))),
        YES
    );
    assert!(
        log.wakes_watchers_of("a"),
        "entries show the length of the TTL"
    );
    assert_eq!([15_000, 15_001].map(|now| log.expire_at(now)), [0, 1]);
    assert_eq!(
        refused(log.kv(KvVerb::Renew, "a", "", "")).0,
        "kv.key.unknown"
    );
}

#[test]
fn every_other_write_removes_the_ttl() {
    let mut log = Log::finalized();
    log.register("n1", "passing");
    log.session("s1", "release", 0);
    for (verb, session) in [
        (KvVerb::Set, ""),
        (KvVerb::Persist, ""),
        (KvVerb::Lock, "s1"),
        (KvVerb::Delete, ""),
        (KvVerb::DeleteTree, ""),
    ] {
        let key = verb.as_str_name();
        log.put_with_ttl(key, 1_000);
        assert_eq!(log.kv(verb, key, "v", session), YES);
        assert_eq!(log.catalog.state().counts().kv_ttls, 0, "{key}");
    }
    assert_eq!(
        refused(log.put_with_ttl("KV_VERB_LOCK", 1_000)).0,
        "kv.ttl.locked"
    );
    assert_eq!(
        refused(log.kv(KvVerb::Renew, "KV_VERB_SET", "", "")).0,
        "kv.ttl.missing"
    );
}

#[test]
fn failed_transaction_keeps_the_deadline() {
    let mut log = Log::finalized();
    log.put_with_ttl("a", 1_000);
    let renew = || Op::Kv(with_ttl(KvVerb::Renew, "a", "", 5_000));
    let outcome = log.txn(vec![
        renew(),
        Op::Kv(kv(KvVerb::CheckNotExists, "a", "", "", 0)),
    ]);
    assert_eq!(outcome.errors.len(), 1);
    assert!(log.catalog.state().needs_key_expiry(UnixMillis(2_001)));
    let expiry = log.txn(vec![renew()]).results[0].expiry.unwrap();
    assert_eq!((expiry.ttl_millis, expiry.deadline_millis), (5_000, 6_000));
}

#[test]
fn election_neither_counts_towards_the_ttl_nor_restarts_it() {
    let mut log = Log::finalized();
    log.put_with_ttl("a", 10_000);
    assert_eq!(log.expire_at(7_000), 0);
    // The new leader's clock is an hour ahead, and a client's write precedes its announcement.
    let hour = 3_600_000;
    let start = Command::LeaderStart(v1::LeaderStart::default());
    for command in [Command::Kv(kv(KvVerb::Set, "b", "", "", 0)), start] {
        log.stamped(&v1::Stamped {
            at_millis: hour,
            term: 2,
            command: Some(command),
            ..v1::Stamped::default()
        });
    }
    log.restart();
    assert_eq!(
        [hour + 4_000, hour + 4_001].map(|now| log.expire_at(now)),
        [0, 1]
    );
}

#[test]
fn idle_leader_records_the_time_only_while_keys_have_a_ttl() {
    let mut log = Log::finalized();
    assert!(!log.catalog.state().needs_key_expiry(UnixMillis(60_000)));
    log.put_with_ttl("a", 600_000);
    let state = log.catalog.state();
    assert_eq!(
        [5_999, 6_000].map(|now| state.needs_key_expiry(UnixMillis(now))),
        [false, true]
    );
}

#[test]
fn restore_gives_keys_their_full_ttl() {
    let mut log = Log::finalized();
    log.put_with_ttl("a", 2_000);
    let archive = log.bytes();
    assert_eq!(log.expire_at(50_000), 1);
    assert_eq!(log.restore_from(&archive), YES);
    assert_eq!([52_000, 52_001].map(|now| log.expire_at(now)), [0, 1]);
    assert_eq!(
        refused(Log::new().restore_from(&archive)).0,
        "restore.version"
    );
}

#[test]
fn one_command_expires_a_bounded_number_of_keys() {
    let mut log = Log::finalized();
    for number in 0..=EXPIRIES_PER_COMMAND_MAX {
        log.put_with_ttl(&number.to_string(), 1_000);
    }
    assert_eq!(
        [9_000; 3].map(|now| log.expire_at(now)),
        [EXPIRIES_PER_COMMAND_MAX as u64, 1, 0]
    );
}

#[test]
fn ttls_and_purges_wait_for_the_cluster_version() {
    let purge = v1::KvCommand {
        purge: true,
        ..kv(KvVerb::Delete, "a", "", "", 0)
    };
    for (command, version) in [
        (with_ttl(KvVerb::Set, "a", "", 0), 1),
        (with_ttl(KvVerb::Set, "a", "", 1_000), 7),
        (with_ttl(KvVerb::Renew, "a", "", 0), 7),
        (with_ttl(KvVerb::Persist, "a", "", 0), 7),
        (purge, 7),
    ] {
        let ops = vec![v1::TxnOp {
            op: Some(Op::Kv(command.clone())),
        }];
        assert_eq!(
            required_cluster_version(&Command::Txn(v1::Txn { ops })),
            version
        );
        assert_eq!(required_cluster_version(&Command::Kv(command)), version);
    }
}
