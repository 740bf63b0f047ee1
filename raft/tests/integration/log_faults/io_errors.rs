//! Injects write and sync errors into a running log, and checks the I/O statistics.

use std::io;
use std::sync::mpsc;

use bytes::Bytes;
use weft_raft::log::disk::fault::{FaultDisk, FaultPlan};
use weft_raft::log::{EntryKind, LogEntry, LogError, LogStore, WriteAheadLog};

use super::{at, log_contents, open};

/// Appends until an error; returns how many appends were acknowledged, and the error.
fn append_until_error(log: &WriteAheadLog, max: u64) -> (u64, Option<String>) {
    for index in 0..max {
        let (done, waits) = mpsc::channel();
        let kind = EntryKind::Normal;
        let body = Bytes::from_static(&[1; 300]);
        let flushed = Box::new(move |outcome: io::Result<()>| done.send(outcome).unwrap());
        let outcome = log.append(
            vec![LogEntry {
                position: at(1, index),
                kind,
                body,
            }],
            flushed,
        );
        let outcome = outcome.and_then(|()| waits.recv().unwrap());
        if let Err(e) = outcome {
            return (index, Some(e.to_string()));
        }
    }
    (max, None)
}

#[test]
fn failed_write_or_sync_poisons_log() {
    let mut ended = 0;
    for number in 0..60 {
        for plan in [
            FaultPlan {
                write_error_at: Some(number),
                ..FaultPlan::default()
            },
            FaultPlan {
                sync_error_at: Some(number),
                ..FaultPlan::default()
            },
        ] {
            let disk = FaultDisk::new();
            let log = open(&disk).unwrap();
            disk.plan(plan);
            let (acked, error) = append_until_error(&log, 200);
            let Some(error) = error else {
                // The fault hit the preallocation thread, which only discards its incomplete spare file.
                assert_eq!(log_contents(&log).0.last, Some(at(1, acked - 1)));
                continue;
            };
            ended += 1;
            assert!(error.contains("os error 5"), "{plan:?}: {error}");
            let poisoned = [
                log.append(Vec::new(), Box::new(|_| ())).unwrap_err(),
                log.save_vote(Bytes::new(), Box::new(|_| ())).unwrap_err(),
                log.purge(at(1, 0), Box::new(|_| ())).unwrap_err(),
                log.truncate_after(None, Box::new(|_| ())).unwrap_err(),
                log.save_committed(None).unwrap_err(),
                log.read(0, 1, 1).unwrap_err(),
            ];
            for refused in poisoned {
                assert!(
                    matches!(LogError::of(&refused), Some(LogError::Poisoned { .. })),
                    "{plan:?}: {refused}"
                );
            }
            drop(log);
            let survivor = open(&disk.after_power_cut(number)).unwrap();
            let kept = survivor.state().last.map_or(0, |p| p.index + 1);
            assert!(kept >= acked, "{plan:?}: {acked} acknowledged, {kept} kept");
        }
    }
    assert!(ended > 60, "only {ended} of 120 faults hit the writer");
}

#[test]
fn stats_count_entries_bytes_and_syncs() {
    let log = open(&FaultDisk::new()).unwrap();
    let (acked, _) = append_until_error(&log, 50);
    let stats = log.stats();
    assert_eq!(
        (stats.entries, stats.calls, stats.body_bytes),
        (acked, acked, acked * 300)
    );
    assert!(
        stats.fsyncs >= 50 && stats.written_bytes > stats.body_bytes,
        "{stats:?}"
    );
    assert_eq!(stats.fsync_buckets.iter().sum::<u64>(), stats.fsyncs);
    assert_eq!(stats.batch_buckets.iter().sum::<u64>(), stats.batches);
}
