//! The history of keys and config entries.

use serde_json::{Value, json};
use weft_catalog::KEY_HISTORY_BYTES_MAX;
use weft_catalog::config_entry::{Kind, ParsedConfigEntry};

use super::*;

fn entry_command(verb: v1::ConfigEntryVerb, entry: &Value) -> v1::ConfigEntryCommand {
    v1::ConfigEntryCommand {
        verb: verb.into(),
        entry: Some(ParsedConfigEntry::parse(entry).unwrap().row()),
    }
}

fn policy(name: &str, prefix: &str, mut fields: Value) -> Value {
    fields["Kind"] = "kv-history".into();
    fields["Name"] = name.into();
    fields["Prefix"] = prefix.into();
    fields
}

impl Log {
    fn put_entry(&mut self, entry: &Value) -> outcome::Result {
        self.run(Command::ConfigEntry(entry_command(
            v1::ConfigEntryVerb::Set,
            entry,
        )))
    }

    fn delete_entry(&mut self, entry: &Value) {
        assert_eq!(
            self.run(Command::ConfigEntry(entry_command(
                v1::ConfigEntryVerb::Delete,
                entry
            ))),
            YES
        );
    }

    fn put_all(&mut self, key: &str, values: &[&str]) {
        for value in values {
            self.kv(KvVerb::Set, key, value, "");
        }
    }

    /// Returns the values in the history of a key, newest first, with `-` for a deletion.
    fn values(&self, key: &str) -> Vec<String> {
        let versions = self
            .catalog
            .state()
            .read(&ReadTrace::off())
            .kv_history(key.as_bytes());
        let text = |version: &v1::RecordVersion| {
            if version.deleted {
                "-".into()
            } else {
                String::from_utf8_lossy(&version.value).into_owned()
            }
        };
        versions.iter().map(|version| text(version)).collect()
    }
}

#[test]
fn history_has_time_and_author_and_the_value_from_before_it_was_enabled() {
    let mut log = Log::finalized();
    log.put_all("app/a", &["lost", "earlier"]);
    assert!(log.values("app/a").is_empty());
    log.put_entry(&policy("app", "app/", json!({})));
    assert_eq!(log.values("app/a"), ["earlier"]);
    let written = log.stamped(&v1::Stamped {
        at_millis: 5_000,
        accessor: "alice".into(),
        command: Some(Command::Kv(kv(KvVerb::Set, "app/a", "new", "", 0))),
        ..v1::Stamped::default()
    });
    log.restart();
    let versions = log
        .catalog
        .state()
        .read(&ReadTrace::off())
        .kv_history(b"app/a");
    let origins: Vec<_> = versions
        .iter()
        .map(|version| (version.at_millis, version.accessor.as_str()))
        .collect();
    assert_eq!(origins, [(5_000, "alice"), (0, "")]);
    assert_eq!(versions[0].index, written.index);
    log.kv(KvVerb::DeleteTree, "app", "", "");
    assert_eq!(log.values("app/a"), ["-", "new", "earlier"]);
}

#[test]
fn locks_unchanged_values_and_steps_of_a_transaction_add_no_version() {
    let mut log = Log::finalized();
    log.put_entry(&policy("all", "", json!({})));
    log.register("n1", "passing");
    log.session("s1", "release", 0);
    log.put_all("a", &["1", "1"]);
    log.kv(KvVerb::Lock, "a", "1", "s1");
    log.kv(KvVerb::Unlock, "a", "1", "s1");
    let set = |value| Op::Kv(kv(KvVerb::Set, "a", value, "", 0));
    log.txn(vec![set("2"), set("3")]);
    log.txn(vec![
        set("4"),
        Op::Kv(kv(KvVerb::CheckNotExists, "a", "", "", 0)),
    ]);
    log.kv(KvVerb::Lock, "a", "5", "s1");
    assert_eq!(log.values("a"), ["5", "3", "1"]);
}

#[test]
fn longest_prefix_decides_and_changed_entries_apply_at_once() {
    let mut log = Log::finalized();
    let all = policy("all", "", json!({"MaxVersions": 3}));
    log.put_entry(&all);
    log.put_entry(&policy("short", "b/", json!({"MaxVersions": 2})));
    for key in ["a", "b/1", "secret/1"] {
        log.put_all(key, &["1", "2", "3", "4"]);
    }
    assert_eq!(log.values("a"), ["4", "3", "2"]);
    assert_eq!(log.values("b/1"), ["4", "3"]);
    log.put_entry(&policy("secrets", "secret/", json!({"Disabled": true})));
    assert_eq!(log.catalog.state().counts().kv_versions, 5);
    assert_eq!(
        refused(log.put_entry(&policy("again", "b/", json!({})))).0,
        "config.history.duplicate"
    );

    let renamed = policy("renamed", "", json!({"MaxVersions": 3}));
    let changes = vec![
        entry_command(v1::ConfigEntryVerb::Delete, &all),
        entry_command(v1::ConfigEntryVerb::Set, &renamed),
    ];
    assert_eq!(
        log.run(Command::ConfigEntries(v1::ConfigEntryBatch { changes })),
        YES
    );
    assert_eq!(log.values("a"), ["4", "3", "2"]);
    log.delete_entry(&renamed);
    assert_eq!(log.catalog.state().counts().kv_versions, 2);
}

#[test]
fn age_counts_from_the_time_at_which_a_version_was_replaced() {
    let mut log = Log::finalized();
    log.put_entry(&policy("all", "", json!({"MaxAge": "10s"})));
    let expire_at = |log: &mut Log, now| {
        log.now = now;
        log.run(Command::KvExpire(v1::KvExpire {}));
        log.values("a")
    };
    log.put_all("a", &["old"]);
    assert_eq!(expire_at(&mut log, 100_000), ["old"]);
    log.put_all("a", &["new"]);
    assert_eq!(expire_at(&mut log, 109_999), ["new", "old"]);
    assert_eq!(expire_at(&mut log, 110_000), ["new"]);
    log.kv(KvVerb::Delete, "a", "", "");
    assert!(expire_at(&mut log, 120_000).is_empty());
}

#[test]
fn purge_erases_the_history_only_if_the_deletion_succeeds() {
    let mut log = Log::finalized();
    log.put_entry(&policy("all", "", json!({})));
    for key in ["a", "ab", "b/1", "b/2"] {
        log.put_all(key, &["secret", "other"]);
    }
    log.kv(KvVerb::Delete, "b/1", "", "");
    let purge = |verb, key, index| {
        Command::Kv(v1::KvCommand {
            purge: true,
            ..kv(verb, key, "", "", index)
        })
    };
    assert_eq!(log.run(purge(KvVerb::DeleteCas, "ab", 1)), NO);
    assert_eq!(log.run(purge(KvVerb::Delete, "a", 0)), YES);
    assert_eq!(log.run(purge(KvVerb::DeleteTree, "b/", 0)), YES);
    assert_eq!(log.values("ab"), ["other", "secret"]);
    assert_eq!(log.catalog.state().counts().kv_versions, 2);
}

#[test]
fn history_of_keys_stays_within_its_byte_limit() {
    let mut log = Log::finalized();
    log.put_entry(&policy("all", "", json!({})));
    log.put_all("small", &["1", "2"]);
    let value = "x".repeat(KEY_HISTORY_BYTES_MAX / 8);
    for number in 0..8 {
        log.put_all(&number.to_string(), &[&value]);
    }
    let counts = log.catalog.state().counts();
    assert!(counts.kv_history_bytes <= KEY_HISTORY_BYTES_MAX);
    assert_eq!(counts.kv_versions, 7);
    assert_eq!(
        log.values("small"),
        ["2"],
        "the current value is always listed"
    );
}

#[test]
fn config_history_begins_with_the_cluster_version_and_keeps_ten_versions() {
    let mut log = Log::new();
    let defaults = |number: u32| json!({"Kind": "service-defaults", "Name": "Web", "Meta": {"n": number.to_string()}});
    log.put_entry(&defaults(0));
    log.put_entry(&defaults(1));
    assert_eq!(
        log.catalog.state().counts().config_versions,
        0,
        "an older server would compute another state"
    );
    log.run(Command::ClusterVersion(v1::ClusterVersion { version: 7 }));
    for number in 2..20 {
        log.put_entry(&defaults(number));
    }
    log.delete_entry(&defaults(0));
    log.restart();
    let trace = ReadTrace::off();
    let reader = log.catalog.state().read(&trace);
    let versions = reader.config_history(Kind::ServiceDefaults, "web");
    assert_eq!(versions.len(), 10);
    let edits = reader.config_edits_at(versions[0].version.index);
    let before = edits[0].before.as_ref().unwrap().entry.as_ref().unwrap();
    assert_eq!(
        (before.name.as_str(), before.body.meta()["n"].as_str()),
        ("Web", "19")
    );
    assert!(edits[0].after.entry.is_none());
}

#[test]
fn config_history_never_contains_a_secret() {
    let mut log = Log::finalized();
    let entries = [
        (
            Kind::InlineCertificate,
            json!({"Name": "c", "Certificate": "public", "PrivateKey": "hunter2"}),
        ),
        (
            Kind::AcmeCertificate,
            json!({"Name": "c", "Hostnames": ["public"], "EAB": {"KeyID": "id", "HMACKey": "hunter2"}}),
        ),
    ];
    for (kind, json) in entries {
        for verb in [v1::ConfigEntryVerb::Set, v1::ConfigEntryVerb::Delete] {
            let entry = v1::ConfigEntry {
                kind: kind.to_string(),
                name: "c".into(),
                json: json.to_string(),
                ..v1::ConfigEntry::default()
            };
            assert_eq!(
                log.run(Command::ConfigEntry(v1::ConfigEntryCommand {
                    verb: verb.into(),
                    entry: Some(entry)
                })),
                YES
            );
        }
        let versions = log
            .catalog
            .state()
            .read(&ReadTrace::off())
            .config_history(kind, "c");
        let entry = versions[1].entry.as_ref().unwrap();
        assert!(entry.json().contains("public"));
        assert_eq!(entry.stored_secret(), Some(""));
    }
    assert!(!log.bytes().windows(7).any(|part| part == b"hunter2"));
}

#[test]
fn invalid_history_entries_name_the_field() {
    for (entry, field) in [
        (
            json!({"Kind": "kv-history", "Name": "a"}),
            "Prefix is required",
        ),
        (policy("a", "/app", json!({})), "leading slash"),
        (policy("a", "app/*", json!({})), "compared literally"),
        (
            policy("a", "", json!({"MaxVersions": 1_001})),
            "MaxVersions",
        ),
        (policy("a", "", json!({"MaxAge": 30})), "MaxAge"),
        (
            policy("a", "", json!({"MaxAge": "1h", "Disabled": true})),
            "Disabled",
        ),
        (
            policy("a", "", json!({"Namespace": "shop"})),
            "namespace default",
        ),
    ] {
        let error = ParsedConfigEntry::parse(&entry).unwrap_err().to_string();
        assert!(error.contains(field), "{error}");
    }
}
