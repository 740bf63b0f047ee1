//! Incremental reads and pages agree with a full read.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use weft_catalog::{KeyRange, TopicSet, WatchHub, WatchTopic};

use super::*;

fn any_key() -> impl Strategy<Value = String> {
    "[ab/]{0,4}"
}

fn any_write() -> impl Strategy<Value = (KvVerb, String)> {
    let verb = prop_oneof![6 => Just(KvVerb::Set), 3 => Just(KvVerb::Delete), 1 => Just(KvVerb::DeleteTree)];
    (verb, any_key())
}

fn full_read(catalog: &Catalog, prefix: &str) -> BTreeMap<Bytes, u64> {
    let trace = ReadTrace::off();
    let rows = catalog.state().read(&trace).kv_list(prefix.as_bytes()).rows;
    rows.iter()
        .map(|row| (row.key.clone(), row.modify_index))
        .collect()
}

proptest! {
    #[test]
    fn journal_and_scan_return_the_changes_that_update_a_copy(
        earlier in prop::collection::vec(any_write(), 0..20),
        later in prop::collection::vec(any_write(), 0..20),
        prefix in "[ab/]{0,2}",
    ) {
        let mut log = Log::finalized();
        for (verb, key) in earlier {
            log.kv(verb, &key, "old", "");
        }
        let since = log.catalog.state().index().get();
        let mut copy = full_read(&log.catalog, &prefix);
        for (verb, key) in later {
            log.kv(verb, &key, "new", "");
        }
        let trace = ReadTrace::off();
        let changes = log.catalog.state().read(&trace).kv_changes(prefix.as_bytes(), since).unwrap();
        // A restarted server has no journal.
        let restarted = Catalog::read_snapshot(&mut log.bytes().as_slice()).unwrap();
        prop_assert_eq!(&changes, &restarted.state().read(&trace).kv_changes(prefix.as_bytes(), since).unwrap());
        copy.retain(|key, _| !changes.deleted.contains(key) && !changes.deleted_trees.iter().any(|tree| key.starts_with(tree)));
        copy.extend(changes.set.iter().map(|row| (row.key.clone(), row.modify_index)));
        prop_assert_eq!(copy, full_read(&log.catalog, &prefix));
        prop_assert!(changes.set.iter().all(|row| row.modify_index > since));
    }

    #[test]
    fn pages_add_up_to_the_listing_of_the_visible_keys(
        keys in prop::collection::vec((any_key(), any::<bool>()), 0..30),
        prefix in "[ab/]{0,2}",
        separator in "[b/]{0,2}",
        rows in 1..4_usize,
    ) {
        let mut all = Log::new();
        let mut visible = Log::new();
        for (key, is_visible) in &keys {
            all.kv(KvVerb::Set, key, "", "");
            if *is_visible {
                visible.kv(KvVerb::Set, key, "", "");
            }
        }
        let trace = ReadTrace::off();
        let visible = visible.catalog.state().read(&trace);
        let mut listed: Vec<Bytes> = Vec::new();
        loop {
            let last = listed.last().cloned();
            let range = KeyRange { prefix: prefix.as_bytes(), separator: separator.as_bytes(), after: last.as_deref() };
            let page = all.catalog.state().read(&trace).kv_listing(range, |key| visible.kv_get(key).rows.is_some());
            listed.extend(page.take(rows).map(|row| row.name));
            if listed.last() == last.as_ref() {
                break;
            }
        }
        prop_assert_eq!(listed, visible.kv_keys(prefix.as_bytes(), separator.as_bytes()).rows);
    }
}

#[test]
fn page_visits_only_its_own_rows() {
    let mut log = Log::new();
    for number in 0..1_000 {
        log.kv(KvVerb::Set, &format!("p/{}/{number}", number % 10), "", "");
    }
    let trace = ReadTrace::off();
    for separator in [&b""[..], b"/"] {
        let range = KeyRange {
            prefix: b"p/",
            separator,
            after: Some(b"p/3/"),
        };
        let mut visited = 0;
        let rows = log.catalog.state().read(&trace).kv_listing(range, |_| {
            visited += 1;
            true
        });
        assert_eq!(rows.take(5).count(), 5);
        assert_eq!(visited, 5);
    }
}

#[test]
fn changes_are_unknown_exactly_when_tombstones_or_writes_may_be_lost() {
    let mut log = Log::finalized();
    let is_known = |log: &Log, since| {
        log.catalog
            .state()
            .read(&ReadTrace::off())
            .kv_changes(b"", since)
            .is_some()
    };
    log.kv(KvVerb::Set, "a", "", "");
    let archive = log.bytes();
    log.kv(KvVerb::Delete, "a", "", "");
    let deleted = log.catalog.state().index().get();
    assert_eq!(
        [0, deleted - 1, deleted, deleted + 1].map(|since| is_known(&log, since)),
        [false, true, true, false]
    );
    log.run(Command::TombstoneReap(v1::TombstoneReap {
        up_to_index: deleted,
    }));
    assert_eq!(
        [deleted - 1, deleted].map(|since| is_known(&log, since)),
        [false, true]
    );
    log.restore_from(&archive);
    let restored = log.catalog.state().index().get();
    assert_eq!(
        [restored - 1, restored].map(|since| is_known(&log, since)),
        [false, true]
    );
}

#[test]
fn watch_reports_the_last_index_before_its_topic_changed() {
    let mut log = Log::new();
    let hub = WatchHub::new();
    let mut topics = TopicSet::default();
    topics.add(WatchTopic::Prefix("a/".into()));
    let watch = hub.watch(&topics);
    let mut write = |key| {
        log.kv(KvVerb::Set, key, "", "");
        let (state, touched) = log.catalog.publish();
        hub.publish(&touched);
        hub.mark_notified(state.index().get());
        state.index().get()
    };
    let other = write("b/1");
    assert_eq!(watch.unchanged_until(), other);
    write("a/1");
    write("b/2");
    assert_eq!(watch.unchanged_until(), other);
}
