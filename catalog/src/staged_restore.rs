//! Staging area for the data of a user-initiated restore.
//!
//! Stores the uploaded chunks and includes their digest in the state hash. The data is not parsed here:
//! [`crate::apply`] verifies it when the restore is committed.

use std::io::{self, Read};

use bytes::Bytes;
use imbl::Vector;

use crate::digest::WordHasher;

/// A restore in progress. This is part of the replicated state, so a restore can continue after a leader change.
#[derive(Clone, Debug)]
pub(crate) struct StagedRestore {
    pub(crate) id: String,
    pub(crate) size_bytes: u64,
    pub(crate) sha256: String,
    pub(crate) received: u64,
    pub(crate) chunks: Vector<Bytes>,
    sum: u64,
}

impl StagedRestore {
    pub(crate) fn new(id: &str, size_bytes: u64, sha256: &str) -> Self {
        let id = id.to_owned();
        let sha256 = sha256.to_owned();
        Self {
            id,
            size_bytes,
            sha256,
            received: 0,
            chunks: Vector::new(),
            sum: 0,
        }
    }

    pub(crate) fn push(&mut self, data: &Bytes) {
        let mut fold = WordHasher::new();
        fold.word(self.sum);
        fold.bytes(data);
        self.sum = fold.finish();
        self.received += data.len() as u64;
        self.chunks.push_back(Bytes::copy_from_slice(data));
    }

    pub(crate) fn digest(&self, fold: &mut WordHasher) {
        fold.bytes(self.id.as_bytes());
        fold.bytes(self.sha256.as_bytes());
        fold.word(self.size_bytes);
        fold.word(self.sum);
    }

    /// Returns a reader over the staged bytes.
    pub(crate) fn reader(&self) -> impl Read {
        ChunkReader {
            chunks: self.chunks.iter(),
            rest: &[],
        }
    }
}

struct ChunkReader<'a> {
    chunks: imbl::vector::Iter<'a, Bytes, imbl::shared_ptr::DefaultSharedPtr>,
    rest: &'a [u8],
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.chunks.next() {
                Some(chunk) => self.rest = chunk,
                None => return Ok(0),
            }
        }
        let count = self.rest.len().min(buffer.len());
        let (now, later) = self.rest.split_at(count);
        buffer[..count].copy_from_slice(now);
        self.rest = later;
        Ok(count)
    }
}
