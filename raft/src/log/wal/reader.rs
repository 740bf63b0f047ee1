//! Read path of the WAL. Coalesces reads of adjacent records and verifies the checksum of every record.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

use super::super::LogEntry;
use super::super::disk::{DiskFile, LogDisk};
use super::super::engine::{EntryFetcher, RecordLocation};
use super::super::error::LogError;
use super::format::{ChecksumSeed, RECORD_HEADER, RecordType, entry_kind, record_size};

/// Maximum size of a coalesced read, in bytes.
const RUN_BYTES_MAX: u64 = 1 << 20;

/// Open segment files by epoch.
#[derive(Default)]
pub(super) struct OpenSegments {
    open: RwLock<BTreeMap<u64, Arc<dyn DiskFile>>>,
}

impl OpenSegments {
    pub(super) fn insert(&self, epoch: u64, file: Arc<dyn DiskFile>) {
        self.open.write().insert(epoch, file);
    }

    pub(super) fn remove(&self, epoch: u64) {
        self.open.write().remove(&epoch);
    }
}

/// Reads entries from the segment files of a WAL.
pub(super) struct SegmentReader {
    pub(super) disk: Arc<dyn LogDisk>,
    pub(super) files: Arc<OpenSegments>,
    pub(super) salt: u64,
}

impl EntryFetcher for SegmentReader {
    fn fetch(
        &self,
        first: u64,
        locations: &[RecordLocation],
        out: &mut Vec<LogEntry>,
    ) -> io::Result<()> {
        let mut rest = locations;
        let mut index = first;
        while let Some(head) = rest.first() {
            let count = run_length(rest);
            let (run, later) = rest.split_at(count);
            let last = run.last().unwrap_or(head);
            let len = u64::from(last.offset) + record_size(last.len) - u64::from(head.offset);
            let bytes = self.read(head, len)?;
            for location in run {
                out.push(self.entry(index, head, location, &bytes)?);
                index += 1;
            }
            rest = later;
        }
        Ok(())
    }
}

/// Returns how many records at the start of `locations` can be fetched with a single read.
fn run_length(locations: &[RecordLocation]) -> usize {
    let head = locations[0];
    let near = |location: &&RecordLocation| {
        let end = u64::from(location.offset) + record_size(location.len);
        location.unit == head.unit
            && location.offset >= head.offset
            && end - u64::from(head.offset) <= RUN_BYTES_MAX
    };
    locations.iter().take_while(near).count().max(1)
}

impl SegmentReader {
    fn read(&self, head: &RecordLocation, len: u64) -> io::Result<Bytes> {
        let file = self.files.open.read().get(&u64::from(head.unit)).cloned();
        let file = file.ok_or_else(|| self.corrupt(head, "its segment is gone"))?;
        let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
        file.read_at(u64::from(head.offset), &mut bytes)?;
        Ok(bytes.into())
    }

    fn entry(
        &self,
        index: u64,
        head: &RecordLocation,
        location: &RecordLocation,
        run: &Bytes,
    ) -> io::Result<LogEntry> {
        let from = (location.offset - head.offset) as usize;
        let to = from + RECORD_HEADER + location.len as usize;
        let seed = ChecksumSeed {
            salt: self.salt,
            epoch: u64::from(location.unit),
        };
        let record = run
            .get(from..to)
            .ok_or_else(|| self.corrupt(location, "the record is truncated"))?;
        let header = seed
            .decode(record, record_size(location.len))
            .and_then(|header| {
                seed.check(u64::from(location.offset), record)
                    .map(|()| header)
            })
            .map_err(|bad| self.corrupt(location, bad.text()))?;
        match entry_kind(header.detail) {
            Some(kind) if header.kind == RecordType::Entry && header.position.index == index => {
                Ok(LogEntry {
                    position: header.position,
                    kind,
                    body: run.slice(from + RECORD_HEADER..to),
                })
            }
            _ => Err(self
                .corrupt(
                    location,
                    &format!("another record is where entry {index} was written"),
                )
                .into()),
        }
    }

    fn corrupt(&self, location: &RecordLocation, what: &str) -> LogError {
        let file = self
            .disk
            .path(&super::recover::segment_name(u64::from(location.unit)));
        LogError::Corrupt {
            file,
            offset: u64::from(location.offset),
            what: what.to_owned(),
        }
    }
}
