//! Fuzz checks for the parsers in `weft_catalog`: filters, config entries, transactions, and the commands and snapshots
//! of the replicated state.

use serde_json::Value;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::filter::{self, RecordFilter, RecordFilterError, Selectable};
use weft_catalog::{Catalog, snapshot};
use weft_proto::json::{decode, txn};
use weft_proto::v1::{self, outcome, stamped::Command};

use super::states::{apply, apply_all, check_restored, newest_catalog, rows};

/// Checks that a negated filter selects exactly the complement, and that a syntax error points to a valid position in
/// the input.
pub fn filter(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let parsed = match filter::parse(text) {
        Ok(parsed) => parsed,
        Err(
            RecordFilterError::Syntax { column, offset, .. }
            | RecordFilterError::TooDeep { column, offset },
        ) => {
            assert_eq!(column, offset + 1);
            assert!(text.is_char_boundary(offset), "{text:?}: {offset}");
            return;
        }
        Err(_) => return,
    };
    let negated = match filter::parse(&format!("not ({text})")) {
        Ok(negated) => negated,
        Err(RecordFilterError::TooLong { .. } | RecordFilterError::TooDeep { .. }) => return,
        Err(error) => panic!("not ({text}): {error}"),
    };
    let tags = ["v1", "blue"].map(str::to_owned);
    let service = v1::Service {
        id: "web-1".to_owned(),
        name: "web".to_owned(),
        tags: tags.clone().into(),
        port: 8080,
        meta: [("version".to_owned(), "2".to_owned())].into(),
        proxy_json: r#"{"DestinationServiceName":"api","Upstreams":[{}]}"#.to_owned(),
        ..v1::Service::default()
    };
    let node = v1::Node {
        name: "n1".to_owned(),
        address: "192.0.2.1".to_owned(),
        meta: [("rack".to_owned(), "r2".to_owned())].into(),
        ..v1::Node::default()
    };
    let check = v1::Check {
        node: "n1".to_owned(),
        status: "passing".to_owned(),
        service_tags: tags.into(),
        ..v1::Check::default()
    };
    assert_complementary(&parsed, &negated, &service);
    assert_complementary(&parsed, &negated, &node);
    assert_complementary(&parsed, &negated, &check);
}

fn assert_complementary<T: Selectable>(filter: &RecordFilter, negated: &RecordFilter, record: &T) {
    let checked = filter.check::<T>();
    assert_eq!(negated.check::<T>(), checked);
    if checked.is_ok() {
        assert_ne!(filter.matches(record), negated.matches(record));
    }
}

/// Checks that canonicalizing a config entry is idempotent, and that the entry round-trips through storage.
pub fn config_entry(bytes: &[u8]) {
    let Ok(value) = serde_json::from_slice::<Value>(bytes) else {
        return;
    };
    let Ok(entry) = ParsedConfigEntry::parse(&value) else {
        return;
    };
    let json: Value = serde_json::from_str(entry.json()).expect("canonical JSON");
    match ParsedConfigEntry::parse(&json) {
        Ok(again) => assert_eq!(again.json(), entry.json()),
        Err(error) => panic!("{error}: {json}"),
    }
    let stored = ParsedConfigEntry::from_row(&entry.row()).expect("a stored entry");
    assert_eq!(stored.body, entry.body);
    assert_eq!(stored.hash(), entry.hash());
}

/// Checks that a transaction has one operation per element of its body, and changes nothing if any operation fails.
pub fn transaction(bytes: &[u8]) {
    let Ok(body) = decode::parse(bytes) else {
        return;
    };
    let Ok(ops) = txn::ops(&body) else {
        return;
    };
    assert_eq!(ops.len(), body.as_array().map_or(0, Vec::len));
    let mut catalog = catalog_with_rows();
    let before = rows(catalog.state());
    let outcome = apply(&mut catalog, 4, Command::Txn(v1::Txn { ops }));
    match outcome.result {
        Some(outcome::Result::Txn(outcome)) if outcome.errors.is_empty() => {}
        _ => assert_eq!(rows(catalog.state()), before),
    }
}

/// Applies arbitrary commands and checks that the resulting state round-trips through a snapshot.
pub fn commands(bytes: &[u8]) {
    let mut catalog = newest_catalog();
    apply_all(&mut catalog, bytes, |_| {});
    check_restored(catalog.state());
}

/// Checks that any snapshot accepted for restore can be saved and restored again. The input is either a whole snapshot
/// or only its records.
pub fn snapshot(bytes: &[u8]) {
    let length = u32::try_from(bytes.len()).expect("a short input");
    let records = [
        &snapshot::MAGIC[..],
        &snapshot::VERSION.to_le_bytes(),
        &length.to_le_bytes(),
        &crc32c::crc32c(bytes).to_le_bytes(),
        bytes,
    ]
    .concat();
    for snapshot in [bytes, &records] {
        if let Ok(catalog) = Catalog::read_snapshot(&mut &snapshot[..])
            && snapshot::check_consistent(catalog.state()).is_ok()
        {
            check_restored(catalog.state());
        }
    }
}

fn catalog_with_rows() -> Catalog {
    let mut catalog = Catalog::new();
    let node = v1::Node {
        name: "n1".to_owned(),
        address: "192.0.2.1".to_owned(),
        ..v1::Node::default()
    };
    let service = v1::Service {
        id: "web".to_owned(),
        name: "web".to_owned(),
        ..v1::Service::default()
    };
    let register = v1::Register {
        node: Some(node),
        service: Some(service),
        ..v1::Register::default()
    };
    apply(&mut catalog, 1, Command::Register(register));
    for (index, key) in [(2, "a"), (3, "a/b")] {
        let entry = v1::KvEntry {
            key: key.into(),
            ..v1::KvEntry::default()
        };
        let set = v1::KvCommand {
            verb: v1::KvVerb::Set.into(),
            entry: Some(entry),
            ..v1::KvCommand::default()
        };
        apply(&mut catalog, index, Command::Kv(set));
    }
    catalog
}
