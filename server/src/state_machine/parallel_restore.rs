//! Restores a snapshot with two threads. One thread reads and decodes the records while the other inserts them.
//!
//! The result is identical to [`Catalog::read_snapshot`], and no input is read past the last record.

use std::io::Read;
use std::sync::mpsc;
use std::thread;

use weft_catalog::snapshot::{self, SnapshotError};
use weft_catalog::{Catalog, SnapshotRecord};
use weft_catalog::{CatalogState, ReadTrace};

/// Number of records passed between the threads at once. Smaller snapshots are restored on a single thread.
const BATCH_RECORDS: usize = 512;
/// Maximum number of batches queued for insertion.
const QUEUED_BATCHES_MAX: usize = 16;

/// Reads a snapshot into a new catalog. Unchanged values share their memory with `old`, which serves reads until the
/// new catalog is complete.
///
/// Returns the same errors as [`Catalog::read_snapshot`].
pub(crate) fn read_snapshot(
    from: &mut impl Read,
    old: &CatalogState,
) -> Result<Catalog, SnapshotError> {
    let mut records = snapshot::records(from)?;
    let mut is_complete = false;
    let mut records = std::iter::from_fn(move || {
        let mut record = if is_complete { None } else { records.next() };
        if let Some(Ok(SnapshotRecord::Kv(entry))) = &mut record
            && let Some(known) = old.read(&ReadTrace::off()).kv_get(&entry.key).rows
            && known.value == entry.value
        {
            entry.value = known.value.clone();
        }
        is_complete = matches!(record, None | Some(Ok(SnapshotRecord::End(_))));
        record
    });
    let mut next_batch = || Vec::from_iter(records.by_ref().take(BATCH_RECORDS));
    let mut batch = next_batch();
    if batch.len() < BATCH_RECORDS {
        return Catalog::from_records(batch.into_iter());
    }
    let (sender, receiver) = mpsc::sync_channel::<Vec<_>>(QUEUED_BATCHES_MAX);
    let inserting = thread::Builder::new()
        .name("weft-restore".to_owned())
        .spawn(move || Catalog::from_records(receiver.into_iter().flatten()));
    let Ok(inserting) = inserting else {
        // Spawning failed, probably due to a thread limit, so restore on this thread.
        return Catalog::from_records(batch.into_iter().chain(records));
    };
    // Sending fails if the inserting thread hit an error. `join` returns that error below.
    while !batch.is_empty() && sender.send(batch).is_ok() {
        batch = next_batch();
    }
    drop(sender);
    inserting
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use weft_proto::v1::{self, stamped::Command};

    use super::*;

    fn snapshot_with_keys(count: usize) -> Vec<u8> {
        let mut catalog = Catalog::new();
        for number in 0..count {
            catalog.apply_accepted(Command::Kv(v1::KvCommand {
                verb: v1::KvVerb::Set.into(),
                entry: Some(v1::KvEntry {
                    key: format!("key/{number}").into(),
                    value: vec![7; 100].into(),
                    ..v1::KvEntry::default()
                }),
                ..v1::KvCommand::default()
            }));
        }
        let mut bytes = Vec::new();
        snapshot::write(catalog.state(), &mut bytes).unwrap();
        bytes
    }

    /// Restores with one thread and with two, asserts that the results match, and returns the state hash or the error.
    fn restore(bytes: &[u8]) -> Result<u64, String> {
        let [parallel, plain] = [
            read_snapshot(&mut &bytes[..], &CatalogState::default()),
            Catalog::read_snapshot(&mut &bytes[..]),
        ]
        .map(|read| match read {
            Ok(catalog) => Ok(catalog.state().hash()),
            Err(error) => Err(error.to_string()),
        });
        assert_eq!(parallel, plain);
        parallel
    }

    #[test]
    fn restore_succeeds_around_batch_and_queue_boundaries() {
        // A snapshot contains one record per key, plus two extra records.
        let around_a_batch = BATCH_RECORDS - 3..=BATCH_RECORDS;
        let more_than_the_queue = BATCH_RECORDS * (QUEUED_BATCHES_MAX + 4);
        for count in around_a_batch.chain([0, more_than_the_queue]) {
            assert!(restore(&snapshot_with_keys(count)).is_ok(), "{count} keys");
        }
    }

    #[test]
    fn restored_value_is_not_frame_backed_and_is_shared_if_unchanged() {
        let bytes = snapshot_with_keys(2);
        let trace = ReadTrace::off();
        let row = |catalog: &Catalog| {
            catalog
                .state()
                .read(&trace)
                .kv_get(b"key/1")
                .rows
                .unwrap()
                .clone()
        };
        let old = read_snapshot(&mut &bytes[..], &CatalogState::default()).unwrap();
        assert!(row(&old).value.is_unique());
        let new = read_snapshot(&mut &bytes[..], old.state()).unwrap();
        assert_eq!(row(&new).value.as_ptr(), row(&old).value.as_ptr());
    }

    #[test]
    fn corruption_after_first_batch_is_reported() {
        let mut bytes = snapshot_with_keys(BATCH_RECORDS * 6);
        let late = bytes.len() - 1_000;
        assert!(restore(&bytes[..late]).unwrap_err().contains("truncated"));
        bytes[late] ^= 1;
        assert!(restore(&bytes).unwrap_err().contains("checksum"));
    }

    #[test]
    fn reading_stops_when_record_cannot_be_inserted() {
        let bytes = snapshot_with_keys(BATCH_RECORDS * (QUEUED_BATCHES_MAX + 8));
        // Remove the first frame, which contains the mandatory first record.
        let first_frame = 8 + u32::from_le_bytes(bytes[12..16].try_into().unwrap()) as usize;
        let bytes = [&bytes[..12], &bytes[12 + first_frame..]].concat();
        assert!(restore(&bytes).unwrap_err().contains("does not begin"));
        let mut unread = &bytes[..];
        assert!(
            read_snapshot(&mut unread, &CatalogState::default()).is_err() && !unread.is_empty()
        );
    }
}
