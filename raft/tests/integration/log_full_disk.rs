//! Tests of the write-ahead log on a disk that is too full for the next segment.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use weft_raft::log::disk::fault::{FaultDisk, FaultPlan};
use weft_raft::log::{EntryKind, LogEntry, LogPosition, LogStore, WalOptions, WriteAheadLog};

const SEGMENT_BYTES: u64 = 8 << 10;
/// Number of disk operations that indicates that the log is retrying. Creating a segment without retries takes fewer
/// operations.
const RETRY_CHANGES: u64 = 16;

type Flushed = mpsc::Receiver<io::Result<()>>;

fn options() -> WalOptions {
    WalOptions {
        segment_bytes: SEGMENT_BYTES,
        ..WalOptions::default()
    }
}

fn open(disk: &FaultDisk) -> WriteAheadLog {
    WriteAheadLog::open(Arc::new(disk.clone()), options()).unwrap()
}

fn at(index: u64) -> LogPosition {
    LogPosition {
        term: 1,
        leader: 1,
        index,
    }
}

fn append(log: &WriteAheadLog, index: u64, bytes: usize) -> Flushed {
    let (done, flushed) = mpsc::channel();
    let entry = LogEntry {
        position: at(index),
        kind: EntryKind::Normal,
        body: Bytes::from(vec![1; bytes]),
    };
    let callback = Box::new(move |outcome| drop(done.send(outcome)));
    log.append(vec![entry], callback).unwrap();
    flushed
}

/// Appends entries until the log blocks on a full disk. Returns the index of the blocked entry and its flush receiver.
fn append_until_waiting(log: &WriteAheadLog, disk: &FaultDisk) -> (u64, Flushed) {
    for index in 0..1_000 {
        let changes = disk.changes();
        let flushed = append(log, index, 300);
        loop {
            match flushed.recv_timeout(Duration::from_millis(20)) {
                Ok(outcome) => break outcome.unwrap(),
                Err(_) if disk.changes() > changes + RETRY_CHANGES => return (index, flushed),
                Err(_) => {}
            }
        }
    }
    panic!("the disk did not fill up");
}

fn without_room_for_files() -> FaultPlan {
    FaultPlan {
        capacity_bytes: Some(SEGMENT_BYTES * 5 / 2),
        ..FaultPlan::default()
    }
}

fn without_room_for_names() -> FaultPlan {
    FaultPlan {
        has_no_room_for_names: true,
        ..FaultPlan::default()
    }
}

#[test]
fn append_blocks_on_full_disk_and_resumes_when_space_is_freed() {
    for plan in [without_room_for_files(), without_room_for_names()] {
        let disk = FaultDisk::new();
        let log = open(&disk);
        disk.plan(plan);
        let (waiting, flushed) = append_until_waiting(&log, &disk);
        assert!(disk.contents().len() <= 3, "failed files are removed");
        let entries = log.read(0, waiting + 1, usize::MAX).unwrap();
        assert_eq!(entries.len() as u64, waiting + 1, "reads go on");
        for seed in 0..10 {
            let last = open(&disk.after_power_cut(seed)).state().last;
            assert_eq!(last, Some(at(waiting - 1)), "power cut {seed}");
        }

        disk.plan(FaultPlan::default());
        flushed.recv().unwrap().unwrap();
        let last = open(&disk.after_power_cut(0)).state().last;
        assert_eq!(last, Some(at(waiting)));
    }
}

#[test]
fn spare_file_is_preallocated_when_space_is_briefly_available() {
    let disk = FaultDisk::new();
    let log = open(&disk);
    disk.plan(FaultPlan {
        capacity_bytes: Some(SEGMENT_BYTES),
        ..FaultPlan::default()
    });
    let wait_until = |is_reached: &dyn Fn() -> bool| {
        let mut turns = 0..6_000;
        while !is_reached() {
            assert!(turns.next().is_some(), "not within a minute");
            std::thread::sleep(Duration::from_millis(10));
        }
    };
    append(&log, 0, 300).recv().unwrap().unwrap();
    // Wait for four disk operations: the entry's write and sync, and the spare file's creation and removal.
    wait_until(&|| disk.changes() >= 4 && disk.contents().len() == 1);

    disk.plan(FaultPlan::default());
    let mut indexes = 1..;
    for index in indexes.by_ref().take(8) {
        append(&log, index, 300).recv().unwrap().unwrap();
        std::thread::sleep(Duration::from_millis(50));
    }
    wait_until(&|| disk.contents().len() == 2);

    disk.plan(FaultPlan {
        capacity_bytes: Some(2 * SEGMENT_BYTES),
        ..FaultPlan::default()
    });
    for index in indexes.take(8) {
        let flushed = append(&log, index, 300);
        flushed
            .recv_timeout(Duration::from_secs(60))
            .unwrap()
            .unwrap();
    }
}

#[test]
fn close_on_full_disk_fails_blocked_append_and_keeps_earlier_entries() {
    let disk = FaultDisk::new();
    disk.plan(without_room_for_files());
    let log = open(&disk);
    assert!(!log.space().unwrap().below_percent(5));
    let (waiting, flushed) = append_until_waiting(&log, &disk);
    drop(log);
    let error = flushed.recv().unwrap().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(open(&disk).state().last, Some(at(waiting - 1)));
}

#[test]
fn blocked_appends_fail_when_queued_bytes_exceed_limit() {
    let disk = FaultDisk::new();
    disk.plan(without_room_for_files());
    let log = open(&disk);
    let (waiting, flushed) = append_until_waiting(&log, &disk);
    let large = append(&log, waiting + 1, 65 << 20);
    assert!(flushed.recv().unwrap().is_err());
    assert!(large.recv().unwrap().is_err());
}

#[test]
fn segment_is_removed_when_recycling_fails() {
    let disk = FaultDisk::new();
    // Without threads, no spare file is preallocated, so the log tries to recycle the first unused segment.
    let log = WriteAheadLog::open_without_threads(Arc::new(disk.clone()), options()).unwrap();
    for index in 0..3 {
        append(&log, index, 3_000);
    }
    assert!(log.write_queued());
    assert_eq!(disk.contents().len(), 3);
    disk.plan(without_room_for_names());
    log.purge(at(1), Box::new(Result::unwrap)).unwrap();
    assert!(log.write_queued());
    assert_eq!(disk.contents().len(), 1);
    let flushed = append(&log, 3, 10);
    assert!(log.write_queued());
    flushed.recv().unwrap().unwrap();
}
