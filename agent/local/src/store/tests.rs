//! Recovery of saved registrations after a restart, a power failure, damage, and an older version.

use std::fs;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};

use serde_json::json;

use super::log::ROOM_MIN_BYTES;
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

/// `web=1` for each service found.
fn services(found: &StoredRegistrations) -> Vec<String> {
    let entries = found.objects.iter();
    entries
        .map(|((_, id), object)| format!("{id}={}", object["A"]))
        .collect()
}

fn log_of(dir: &Path) -> PathBuf {
    dir.join("registrations/log")
}

/// Offset of the last occurrence of `text` in the log.
fn place_of(bytes: &[u8], text: &str) -> usize {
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
    file.read_exact_at(&mut byte, at as u64).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at as u64).unwrap();
}

#[test]
fn saved_objects_are_loaded_again_and_have_mode_0600() {
    let dir = tempfile::tempdir().unwrap();
    let (store, found) = open(dir.path());
    assert!(found.is_incomplete, "there was nothing");
    put(&store, "web", 1);
    put(&store, "db", 2);
    put(&store, "web", 3);
    saved(store.remove(SavedObjectKind::Service, "db"));
    saved(store.remove(SavedObjectKind::Check, "never there"));
    saved(store.save(SavedObjectKind::State, "c", &json!({"A": 4})));
    let mode = fs::metadata(log_of(dir.path()))
        .unwrap()
        .permissions()
        .mode();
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
fn the_log_is_compacted_when_its_room_is_used_up() {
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
    assert!(len < 2 * ROOM_MIN_BYTES, "{len}");
    drop(store);
    let (store, found) = open(dir.path());
    assert_eq!(services(&found), ["early=7", "s0=57", "s1=58", "s2=59"]);
    // An object larger than the reserved space.
    let big = json!({"A": 1, "B": "y".repeat(3_000_000)});
    saved(store.save(SavedObjectKind::Service, "big", &big));
    drop(store);
    assert_eq!(services(&open(dir.path()).1)[0], "big=1");
}

#[test]
fn a_write_that_was_cut_short_is_dropped_and_what_it_replaced_stays() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    put(&store, "web", 1);
    put(&store, "web", 2);
    drop(store);
    let whole = fs::read(log_of(dir.path())).unwrap();
    // After a power failure, the record is missing that confirms the last one as durable.
    let at = place_of(&whole, r#"{"A":2}"#);
    for cut in 0..7 {
        let mut torn = whole.clone();
        torn[at + cut..].fill(0);
        fs::write(log_of(dir.path()), &torn).unwrap();
        let (store, found) = open(dir.path());
        assert_eq!(services(&found), ["web=1"], "cut after {cut}");
        assert_eq!((found.corrupt, found.is_incomplete), (0, false));
        // New records can be appended.
        put(&store, "db", 3);
        drop(store);
        assert_eq!(services(&open(dir.path()).1), ["db=3", "web=1"]);
    }
}

#[test]
fn damage_is_reported_and_loses_only_the_damaged_records() {
    for hit in [1, 2, 3] {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(dir.path());
        for n in 1..=3 {
            put(&store, &format!("s{n}"), n);
        }
        drop(store);
        let bytes = fs::read(log_of(dir.path())).unwrap();
        change_byte(dir.path(), place_of(&bytes, &format!(r#"{{"A":{hit}}}"#)));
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
fn a_file_that_is_no_log_is_kept_and_a_later_builds_is_refused() {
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
fn the_mark_goes_before_the_damage_is_made_good() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    put(&store, "web", 1);
    drop(store);
    completeness_marker::set(dir.path()).unwrap();
    drop(open(dir.path()));
    assert!(completeness_marker::is_set(dir.path()), "nothing was lost");
    let bytes = fs::read(log_of(dir.path())).unwrap();
    change_byte(dir.path(), place_of(&bytes, r#"{"A":1}"#));
    drop(open(dir.path()));
    assert!(!completeness_marker::is_set(dir.path()));
}

#[test]
fn a_lost_log_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    put(&store, "web", 1);
    drop(store);
    fs::remove_file(log_of(dir.path())).unwrap();
    let (_store, found) = open(dir.path());
    assert!(found.is_incomplete && found.objects.is_empty());
}

#[test]
fn a_failed_write_is_reported_and_the_next_one_rewrites_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    put(&store, "web", 1);
    // Prevent the creation of a new log, so that only the space in the current one is left.
    let aside = dir.path().join("registrations/log.new");
    fs::create_dir(&aside).unwrap();
    let big = json!({"A": 2, "B": "x".repeat(2_000_000)});
    let verdict = store
        .save(SavedObjectKind::Service, "big", &big)
        .blocking_recv()
        .unwrap();
    assert!(verdict.is_err());
    put(&store, "db", 3);
    fs::remove_dir(&aside).unwrap();
    saved(store.save(SavedObjectKind::Service, "big", &big));
    let most = json!("x".repeat(record::BODY_MAX_BYTES));
    let verdict = store
        .save(SavedObjectKind::Service, "most", &most)
        .blocking_recv()
        .unwrap();
    assert!(verdict.unwrap_err().contains("more than the limit"));
    drop(store);
    assert_eq!(services(&open(dir.path()).1), ["big=2", "db=3", "web=1"]);
}

#[test]
fn after_a_failed_sync_nothing_is_written_to_the_same_file() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = RegistrationLog::begin(dir.path(), None, &BTreeMap::new()).unwrap();
    let key = |id: &str| (SavedObjectKind::Service, id.to_owned());
    let web = key("web");
    let db = key("db");
    log.append(&[(&web, Some("1"))], true).unwrap();
    // A read-only file handle simulates a failing disk.
    log.replace_file(File::open(dir.path().join("log")).unwrap());
    let before = fs::metadata(dir.path().join("log")).unwrap();
    assert!(log.append(&[(&db, Some("2"))], true).is_err());
    assert!(!log.wants_mark());
    log.append(&[(&db, Some("3"))], true).unwrap();
    let after = fs::metadata(dir.path().join("log")).unwrap();
    use std::os::unix::fs::MetadataExt as _;
    assert_ne!(before.ino(), after.ino(), "another file");
    let read = log::read(dir.path()).unwrap();
    let objects: Vec<_> = read.objects.values().map(String::as_str).collect();
    assert_eq!((objects, read.damaged), (vec!["3", "1"], 0));
}

#[test]
fn with_a_sealing_key_the_log_has_no_tokens() {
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

/// Writes a file as older versions did.
fn write_earlier(root: &Path, place: &str, object: Value) {
    let mut object = object;
    let sum = legacy_files::checksum(&object);
    object["Sum"] = json!(sum);
    fs::create_dir_all(root.join(place).parent().unwrap()).unwrap();
    fs::write(root.join(place), object.to_string()).unwrap();
}

#[test]
fn the_files_of_an_earlier_build_are_taken_over_once() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    write_earlier(root, "services/ab", json!({"ID": "web", "A": 1}));
    write_earlier(root, "checks/cd", json!({"ID": "c", "A": 2}));
    write_earlier(root, "checks/state/cd", json!({"ID": "c", "A": 3}));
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
fn an_interrupted_migration_is_finished_and_a_downgrade_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    write_earlier(root, "services/ab", json!({"ID": "web", "A": 1}));
    fs::create_dir(root.join("checks")).unwrap();
    drop(open(root));
    // An interrupted migration: the log is written, but the old directories have not been moved yet.
    let before = root.join("registrations/before-1");
    fs::rename(before.join("services"), root.join("services")).unwrap();
    let (store, found) = open(root);
    assert_eq!(services(&found), ["web=1"]);
    assert!(!found.is_incomplete && !root.join("services").exists());
    drop(store);
    // An older version has run again in between, so its files are newer.
    write_earlier(root, "services/ab", json!({"ID": "web", "A": 5}));
    let (_store, found) = open(root);
    assert_eq!(services(&found), ["web=5"]);
    assert!(found.is_incomplete, "what it removed is not known");
}

#[test]
fn damaged_files_of_an_earlier_build_are_kept_and_reported() {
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
