//! Tests recovery of saved registrations after a restart, a power failure, corruption, and a migration from an older
//! version.

use serde_json::json;
use std::fs;
use std::fs::{File, OpenOptions};
use weft_base::platform;

use super::log::PREALLOCATE_MIN_BYTES;
use super::*;

fn id_of(_: SavedObjectKind, object: &Value) -> Result<String, String> {
    let id = object["ID"].as_str().ok_or("it has no ID")?;
    Ok(id.to_owned())
}

fn open(dir: &Path) -> (RegistrationStore, StoredRegistrations) {
    RegistrationStore::open(dir, id_of, &SealingKey::none()).unwrap()
}

fn saved(receiver: SaveReceiver) {
    receiver.blocking_recv().unwrap().unwrap();
}

fn put(store: &RegistrationStore, id: &str, n: u32) {
    saved(store.save(SavedObjectKind::Service, id, &json!({"A": n})));
}

/// Formats each stored object as `id=value`, for example `web=1`.
fn services(found: &StoredRegistrations) -> Vec<String> {
    let entries = found.objects.iter();
    entries
        .map(|((_, id), object)| format!("{id}={}", object["A"]))
        .collect()
}

fn log_of(dir: &Path) -> PathBuf {
    dir.join("registrations/log")
}

/// Returns the offset of the last occurrence of `text` in the log.
fn last_offset_of(bytes: &[u8], text: &str) -> usize {
    let found = bytes
        .windows(text.len())
        .rposition(|window| window == text.as_bytes());
    found.expect("the log holds it")
}

fn change_byte(dir: &Path, at: usize) {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(log_of(dir))
        .unwrap();
    let mut byte = [0];
    platform::read_exact_at(&file, &mut byte, at as u64).unwrap();
    platform::write_all_at(&file, &[byte[0] ^ 1], at as u64).unwrap();
}

#[test]
fn objects_survive_reopen_and_log_has_mode_0600() {
    let dir = tempfile::tempdir().unwrap();
    let (store, found) = open(dir.path());
    assert!(found.is_incomplete, "there was nothing");
    put(&store, "web", 1);
    put(&store, "db", 2);
    put(&store, "web", 3);
    saved(store.remove(SavedObjectKind::Service, "db"));
    saved(store.remove(SavedObjectKind::Check, "never there"));
    saved(store.save(SavedObjectKind::State, "c", &json!({"A": 4})));
    let mode = platform::file_mode(&log_of(dir.path())).unwrap();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(store.written(), (6, 5), "a state is not synced");
    drop(store);
    for _ in 0..2 {
        let (_store, found) = open(dir.path());
        assert_eq!(services(&found), ["web=3", "c=4"]);
        assert_eq!((found.corrupt, found.is_incomplete), (0, false));
    }
}

#[test]
fn log_is_compacted_when_preallocated_space_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    let padding = "x".repeat(100_000);
    for n in 0..60 {
        let object = json!({"A": n, "B": padding});
        saved(store.save(SavedObjectKind::Service, &format!("s{}", n % 3), &object));
        if n == 30 {
            put(&store, "early", 7);
        }
    }
    let len = fs::metadata(log_of(dir.path())).unwrap().len();
    assert!(len < 2 * PREALLOCATE_MIN_BYTES, "{len}");
    drop(store);
    let (store, found) = open(dir.path());
    assert_eq!(services(&found), ["early=7", "s0=57", "s1=58", "s2=59"]);
    // Save an object that is larger than the preallocated space.
    let big = json!({"A": 1, "B": "y".repeat(3_000_000)});
    saved(store.save(SavedObjectKind::Service, "big", &big));
    drop(store);
    assert_eq!(services(&open(dir.path()).1)[0], "big=1");
}

#[test]
fn torn_write_is_dropped_and_previous_value_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    put(&store, "web", 1);
    put(&store, "web", 2);
    drop(store);
    let whole = fs::read(log_of(dir.path())).unwrap();
    // Simulate a power failure, which also loses the marker confirming that the last record is durable.
    let at = last_offset_of(&whole, r#"{"A":2}"#);
    for truncate_at in 0..7 {
        let mut torn = whole.clone();
        torn[at + truncate_at..].fill(0);
        fs::write(log_of(dir.path()), &torn).unwrap();
        let (store, found) = open(dir.path());
        assert_eq!(services(&found), ["web=1"], "cut after {truncate_at}");
        assert_eq!((found.corrupt, found.is_incomplete), (0, false));
        // New records can be appended.
        put(&store, "db", 3);
        drop(store);
        assert_eq!(services(&open(dir.path()).1), ["db=3", "web=1"]);
    }
}

#[test]
fn corruption_is_reported_and_loses_only_affected_records() {
    for hit in [1, 2, 3] {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(dir.path());
        for n in 1..=3 {
            put(&store, &format!("s{n}"), n);
        }
        drop(store);
        let bytes = fs::read(log_of(dir.path())).unwrap();
        change_byte(
            dir.path(),
            last_offset_of(&bytes, &format!(r#"{{"A":{hit}}}"#)),
        );
        let damaged = fs::read(log_of(dir.path())).unwrap();
        let (store, found) = open(dir.path());
        let left: Vec<String> = (1..=3)
            .filter(|n| *n != hit)
            .map(|n| format!("s{n}={n}"))
            .collect();
        assert_eq!(services(&found), left);
        assert_eq!(found.corrupt, 1);
        let kept = fs::read(dir.path().join("registrations/log.corrupt")).unwrap();
        assert_eq!(kept, damaged);
        drop(store);
        let again = open(dir.path()).1;
        assert_eq!((services(&again), again.corrupt), (left, 0), "told once");
    }
}

#[test]
fn invalid_log_is_quarantined_and_newer_format_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    for bytes in [&b""[..], b"{}", &[0; 200]] {
        fs::write(log_of(dir.path()), bytes).unwrap();
        let (_store, found) = open(dir.path());
        assert_eq!((found.corrupt, found.objects.len()), (1, 0));
        let kept = dir.path().join("registrations/log.corrupt");
        assert_eq!(fs::read(kept).unwrap(), bytes);
    }
    let mut later = record::ChecksumSalt([0; 16]).header();
    later[8] = 2;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&later[..12]), &later[16..]);
    later[12..16].copy_from_slice(&crc.to_le_bytes());
    fs::write(log_of(dir.path()), later).unwrap();
    let refused = RegistrationStore::open(dir.path(), id_of, &SealingKey::none())
        .err()
        .expect("refused");
    let cause = std::error::Error::source(&refused).unwrap().to_string();
    assert!(cause.contains("it has format 2"), "{cause}");
    assert_eq!(fs::read(log_of(dir.path())).unwrap(), later, "untouched");
}

#[test]
fn completeness_marker_is_removed_when_log_is_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    put(&store, "web", 1);
    drop(store);
    completeness_marker::set(dir.path()).unwrap();
    drop(open(dir.path()));
    assert!(completeness_marker::is_set(dir.path()), "nothing was lost");
    let bytes = fs::read(log_of(dir.path())).unwrap();
    change_byte(dir.path(), last_offset_of(&bytes, r#"{"A":1}"#));
    drop(open(dir.path()));
    assert!(!completeness_marker::is_set(dir.path()));
}

#[test]
fn missing_log_is_reported_as_incomplete() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    put(&store, "web", 1);
    drop(store);
    fs::remove_file(log_of(dir.path())).unwrap();
    let (_store, found) = open(dir.path());
    assert!(found.is_incomplete && found.objects.is_empty());
}

#[test]
fn failed_write_is_reported_and_later_writes_succeed() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    put(&store, "web", 1);
    // Block the creation of a new log file, so that only the space in the current log is available.
    let aside = dir.path().join("registrations/log.new");
    fs::create_dir(&aside).unwrap();
    let big = json!({"A": 2, "B": "x".repeat(2_000_000)});
    let write_result = store
        .save(SavedObjectKind::Service, "big", &big)
        .blocking_recv()
        .unwrap();
    assert!(write_result.is_err());
    put(&store, "db", 3);
    fs::remove_dir(&aside).unwrap();
    saved(store.save(SavedObjectKind::Service, "big", &big));
    let most = json!("x".repeat(record::BODY_MAX_BYTES));
    let write_result = store
        .save(SavedObjectKind::Service, "most", &most)
        .blocking_recv()
        .unwrap();
    assert!(write_result.unwrap_err().contains("more than the limit"));
    drop(store);
    assert_eq!(services(&open(dir.path()).1), ["big=2", "db=3", "web=1"]);
}

#[test]
fn log_switches_to_new_file_after_failed_write() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = RegistrationLog::begin(dir.path(), None, &BTreeMap::new()).unwrap();
    let key = |id: &str| (SavedObjectKind::Service, id.to_owned());
    let web = key("web");
    let db = key("db");
    log.append(&[(&web, Some("1"))], true).unwrap();
    // A read-only file handle simulates a failing disk.
    log.replace_file(File::open(dir.path().join("log")).unwrap());
    let before = platform::FileIdentity::at(&dir.path().join("log")).unwrap();
    assert!(log.append(&[(&db, Some("2"))], true).is_err());
    assert!(!log.wants_mark());
    log.append(&[(&db, Some("3"))], true).unwrap();
    let after = platform::FileIdentity::at(&dir.path().join("log")).unwrap();
    assert_ne!(before, after, "another file");
    let read = log::read(dir.path()).unwrap();
    let objects: Vec<_> = read.objects.values().map(String::as_str).collect();
    assert_eq!((objects, read.damaged), (vec!["3", "1"], 0));
}

#[test]
fn sealed_log_contains_no_plaintext_tokens() {
    let dir = tempfile::tempdir().unwrap();
    let elsewhere = tempfile::tempdir().unwrap();
    let key = |letter: &str| {
        let path = elsewhere.path().join("key");
        weft_identity::files::write(&path, letter.repeat(32).as_bytes(), 0o600).unwrap();
        SealingKey::load(&path, dir.path()).unwrap()
    };
    let is_clear = || {
        let log = fs::read(log_of(dir.path())).unwrap();
        log.windows(7).any(|window| window == b"planted")
    };
    let object = |n: u32| json!({"A": n, "Token": "planted"});
    let (store, _) = open(dir.path());
    saved(store.save(SavedObjectKind::Service, "web", &object(1)));
    drop(store);
    assert!(is_clear());
    for n in [1, 2] {
        let (store, found) = RegistrationStore::open(dir.path(), id_of, &key("a")).unwrap();
        assert_eq!(services(&found), [format!("web={n}")]);
        assert!(!is_clear());
        saved(store.save(SavedObjectKind::Service, "web", &object(n + 1)));
        assert!(!is_clear());
    }
    let before = fs::read(log_of(dir.path())).unwrap();
    for other in [key("b"), SealingKey::none()] {
        assert!(RegistrationStore::open(dir.path(), id_of, &other).is_err());
        assert!(fs::read(log_of(dir.path())).unwrap() == before, "untouched");
    }
}

/// Writes a file in the legacy format.
fn write_legacy_file(root: &Path, place: &str, object: Value) {
    let mut object = object;
    let sum = legacy_files::checksum(&object);
    object["Sum"] = json!(sum);
    fs::create_dir_all(root.join(place).parent().unwrap()).unwrap();
    fs::write(root.join(place), object.to_string()).unwrap();
}

#[test]
fn legacy_files_are_migrated_once() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    write_legacy_file(root, "services/ab", json!({"ID": "web", "A": 1}));
    write_legacy_file(root, "checks/cd", json!({"ID": "c", "A": 2}));
    write_legacy_file(root, "checks/state/cd", json!({"ID": "c", "A": 3}));
    fs::write(root.join("services/ef"), r#"{"ID":"consuls","A":4}"#).unwrap();
    fs::write(root.join("services/ef.tmp"), "half").unwrap();
    let (store, found) = open(root);
    assert_eq!(services(&found), ["consuls=4", "web=1", "c=2", "c=3"]);
    assert_eq!((found.corrupt, found.is_incomplete), (0, false));
    saved(store.remove(SavedObjectKind::Service, "web"));
    drop(store);
    assert!(!root.join("services").exists() && !root.join("checks").exists());
    assert!(root.join("registrations/before-1/services/ab").exists());
    let (_store, found) = open(root);
    assert_eq!(services(&found), ["consuls=4", "c=2", "c=3"]);
    assert_eq!((found.corrupt, found.is_incomplete), (0, false));
}

#[test]
fn interrupted_migration_resumes_and_downgrade_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    write_legacy_file(root, "services/ab", json!({"ID": "web", "A": 1}));
    fs::create_dir(root.join("checks")).unwrap();
    drop(open(root));
    // Simulate an interrupted migration: the log has been written, but the legacy directories have not been moved yet.
    let before = root.join("registrations/before-1");
    fs::rename(before.join("services"), root.join("services")).unwrap();
    let (store, found) = open(root);
    assert_eq!(services(&found), ["web=1"]);
    assert!(!found.is_incomplete && !root.join("services").exists());
    drop(store);
    // Simulate a rollback to an older version, which leaves legacy files that are newer than the log.
    write_legacy_file(root, "services/ab", json!({"ID": "web", "A": 5}));
    let (_store, found) = open(root);
    assert_eq!(services(&found), ["web=5"]);
    assert!(found.is_incomplete, "what it removed is not known");
}

#[test]
fn corrupt_legacy_files_are_preserved_and_reported() {
    for damage in [
        &b"{\"ID\":\"x\",\"Sum\":\"00\"}"[..],
        b"",
        b"[]",
        b"{\"A\":1}",
        b"{\"A\":",
        b"\xff\xfe",
    ] {
        let dir = tempfile::tempdir().unwrap();
        for name in ["services", "checks"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        fs::write(dir.path().join("services/ab"), damage).unwrap();
        let (_store, found) = open(dir.path());
        assert_eq!((found.corrupt, found.objects.len()), (1, 0));
        let kept = dir.path().join("registrations/before-1/services/ab");
        assert_eq!(fs::read(kept).unwrap(), damage);
    }
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("services")).unwrap();
    assert!(open(dir.path()).1.is_incomplete, "checks/ is gone");
}
