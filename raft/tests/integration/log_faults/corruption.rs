//! Opens logs with corrupted, truncated, torn, missing or foreign segment files.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use weft_raft::log::disk::fault::FaultDisk;
use weft_raft::log::{
    EntryKind, LogEntry, LogError, LogState, LogStore, WalOptions, WriteAheadLog,
};

use super::{SeededRandom, at, is_long_form, log_contents, open, options, rounds};

/// Builds a cleanly closed log with several segments. Returns its files and its expected contents.
fn sample() -> (BTreeMap<String, Vec<u8>>, (LogState, Vec<LogEntry>)) {
    let disk = FaultDisk::new();
    let log = open(&disk).unwrap();
    let mut random = SeededRandom::new(5);
    let (done, waits) = mpsc::channel();
    let callback = || -> weft_raft::log::FlushCallback {
        let done = done.clone();
        Box::new(move |outcome| done.send(outcome).unwrap())
    };
    log.save_vote(Bytes::from_static(b"a vote"), callback())
        .unwrap();
    for index in 0..120 {
        let body = vec![index as u8; 40 + random.below(300) as usize];
        let kind = EntryKind::Normal;
        log.append(
            vec![LogEntry {
                position: at(1, index),
                kind,
                body: body.into(),
            }],
            callback(),
        )
        .unwrap();
        waits.recv().unwrap().unwrap();
    }
    log.truncate_after(Some(at(1, 109)), callback()).unwrap();
    log.save_committed(Some(at(1, 100))).unwrap();
    log.purge(at(1, 30), callback()).unwrap();
    waits.iter().take(3).for_each(|outcome| outcome.unwrap());
    let kept = log_contents(&log);
    drop(log);
    (disk.contents(), kept)
}

/// Opens a log from possibly corrupted files and returns its contents.
fn reopen(files: &BTreeMap<String, Vec<u8>>) -> Result<(LogState, Vec<LogEntry>), LogError> {
    open(&FaultDisk::of(files)).map(|log| log_contents(&log))
}

fn names_file_and_offset(error: &LogError, file: &str) -> bool {
    let message = error.to_string();
    message.contains(file) && message.contains("offset") && message.contains("rejoin")
}

#[test]
fn flipped_bits_are_detected_or_harmless() {
    let (files, kept) = sample();
    let names: Vec<&String> = files.keys().collect();
    assert!(names.len() >= 4, "{names:?}");
    let mut detected = 0;
    let mut harmless = 0;
    for seed in rounds(300) {
        let mut random = SeededRandom::new(seed + 1);
        let name = names[random.below(names.len() as u64) as usize];
        let mut damaged = files.clone();
        let bytes = damaged.get_mut(name).unwrap();
        let bit = random.below(bytes.len() as u64 * 8) as usize;
        bytes[bit / 8] ^= 1 << (bit % 8);
        match reopen(&damaged) {
            Ok(found) => {
                assert_eq!(
                    found, kept,
                    "seed {seed}: bit {bit} of {name} changed the log silently"
                );
                harmless += 1;
            }
            Err(e) => {
                assert!(
                    names_file_and_offset(&e, name) && e.must_rejoin(),
                    "seed {seed}: {e}"
                );
                detected += 1;
            }
        }
    }
    println!("{detected} detected, {harmless} harmless");
}

#[test]
fn corrupting_any_byte_never_changes_log_silently() {
    let (files, kept) = sample();
    let step = if is_long_form() { 5 } else { 29 };
    let mut guarded = 0;
    for (name, whole) in &files {
        for at in (0..whole.len()).step_by(step) {
            let mut damaged = files.clone();
            damaged.get_mut(name).unwrap()[at] ^= 0x10;
            match reopen(&damaged) {
                Ok(found) => assert_eq!(found, kept, "byte {at} of {name}"),
                Err(_) => guarded += 1,
            }
        }
    }
    assert!(
        guarded * step > 20_000,
        "only {guarded} bytes of the sample are guarded"
    );
}

#[test]
fn truncated_segment_files_are_detected() {
    let (files, kept) = sample();
    let names: Vec<&String> = files.keys().collect();
    for seed in rounds(60) {
        let mut random = SeededRandom::new(seed + 1);
        let name = names[random.below(names.len() as u64) as usize];
        let mut damaged = files.clone();
        let bytes = damaged.get_mut(name).unwrap();
        bytes.truncate(random.below(bytes.len() as u64) as usize);
        match reopen(&damaged) {
            Ok(found) => assert_eq!(found, kept, "seed {seed}: {name} shortened"),
            Err(e) => assert!(names_file_and_offset(&e, name), "seed {seed}: {e}"),
        }
    }
}

#[test]
fn missing_segment_file_is_detected() {
    let (files, _) = sample();
    for name in files.keys().filter(|name| name.starts_with("segment-")) {
        let mut damaged = files.clone();
        damaged.remove(name);
        let error = reopen(&damaged)
            .err()
            .unwrap_or_else(|| panic!("{name} is missing and nobody noticed"));
        assert!(matches!(error, LogError::Missing { .. }), "{error}");
        assert!(names_file_and_offset(&error, name), "{name}: {error}");
    }
}

/// Returns the files of a log that was not closed cleanly, as after the process is killed.
fn files_after_kill(entries: u64, each_synced: bool) -> BTreeMap<String, Vec<u8>> {
    let disk = FaultDisk::new();
    let log = open(&disk).unwrap();
    let (done, waits) = mpsc::channel();
    for index in 0..entries {
        let body = Bytes::from_static(&[9; 100]);
        let kind = EntryKind::Normal;
        let done = done.clone();
        let entry = LogEntry {
            position: at(1, index),
            kind,
            body,
        };
        log.append(vec![entry], Box::new(move |o| done.send(o).unwrap()))
            .unwrap();
        if each_synced {
            waits.recv().unwrap().unwrap();
        }
    }
    if !each_synced {
        waits.iter().take(entries as usize).for_each(|o| o.unwrap());
    }
    let files = disk.contents();
    drop(log);
    files
}

/// On-disk size of a record written by [`files_after_kill`], which has a 100-byte body.
const RECORD: usize = 160;
const FIRST: usize = 4_096;

#[test]
fn recovery_drops_torn_last_record() {
    let mut files = files_after_kill(3, true);
    let segment = files.get_mut("segment-0000000000000001.wal").unwrap();
    segment[FIRST + 2 * RECORD + 90] ^= 1;
    let disk = FaultDisk::of(&files);
    let log = open(&disk).unwrap();
    assert_eq!(log.state().last, Some(at(1, 1)));
    drop(log);
    let log = open(&disk).unwrap();
    assert_eq!(log.state().last, Some(at(1, 1)), "and stays dropped");
}

#[test]
fn leftovers_of_torn_write_are_not_recovered_later() {
    // Each record fills exactly one page, so that rewriting the first record does not overwrite the later records with
    // padding.
    let page = |index: u64| LogEntry {
        position: at(1, index),
        kind: EntryKind::Normal,
        body: vec![3; 4_040].into(),
    };
    let append = |log: &WriteAheadLog, entries: Vec<LogEntry>| {
        let (done, waits) = mpsc::channel();
        log.append(entries, Box::new(move |o| done.send(o).unwrap()))
            .unwrap();
        waits.recv().unwrap().unwrap();
    };
    let options = || WalOptions {
        segment_bytes: 64 << 10,
        ..options()
    };
    let disk = FaultDisk::new();
    let log = WriteAheadLog::open(Arc::new(disk.clone()), options()).unwrap();
    append(&log, (0..4).map(page).collect());
    let mut files = disk.contents();
    files.get_mut("segment-0000000000000001.wal").unwrap()[FIRST + 90] ^= 1;
    let disk = FaultDisk::of(&files);
    let log = WriteAheadLog::open(Arc::new(disk.clone()), options()).unwrap();
    assert_eq!(log.state().last, None);
    append(&log, vec![page(0)]);
    let reopened =
        WriteAheadLog::open(Arc::new(FaultDisk::of(&disk.contents())), options()).unwrap();
    assert_eq!(reopened.state().last, Some(at(1, 0)));
}

#[test]
fn invalid_record_before_later_batch_is_reported_as_corruption() {
    let mut files = files_after_kill(3, true);
    let name = "segment-0000000000000001.wal";
    files.get_mut(name).unwrap()[FIRST + RECORD + 90] ^= 1;
    let error = reopen(&files).unwrap_err();
    assert!(
        matches!(&error, LogError::Corrupt { offset, .. } if *offset == (FIRST + RECORD) as u64),
        "{error}"
    );
    files.get_mut(name).unwrap()[FIRST + RECORD..FIRST + 2 * RECORD].fill(0);
    let error = reopen(&files).unwrap_err();
    assert!(matches!(error, LogError::Corrupt { .. }), "zeroed: {error}");
}

#[test]
fn segment_from_another_log_is_rejected() {
    let (mut files, _) = sample();
    let disk = FaultDisk::new();
    let log = WriteAheadLog::open(
        Arc::new(disk.clone()),
        WalOptions {
            salt: 99,
            ..options()
        },
    )
    .unwrap();
    drop(log);
    let foreign = disk
        .contents()
        .remove("segment-0000000000000001.wal")
        .unwrap();
    let newest = files
        .keys()
        .rfind(|name| name.starts_with("segment-"))
        .unwrap()
        .clone();
    files.insert(newest.clone(), foreign);
    let error = reopen(&files).unwrap_err();
    assert!(names_file_and_offset(&error, &newest), "{error}");
}

#[test]
fn newer_format_is_reported_as_version_error() {
    let (mut files, _) = sample();
    let name = files.keys().next().unwrap().clone();
    let bytes = files.get_mut(&name).unwrap();
    bytes[8] = 9;
    let crc = crc32c::crc32c(&bytes[..96]);
    bytes[96..100].copy_from_slice(&crc.to_le_bytes());
    let error = reopen(&files).unwrap_err();
    assert!(
        matches!(error, LogError::Version { found: 9, .. }),
        "{error}"
    );
}
