//! Per-thread read and write buffers, so that idle connections do not need to hold a buffer.

use std::cell::{Cell, RefCell};

use bytes::BytesMut;

use crate::wire::RECORD_BYTES;

/// Size of the scratch buffer: a full stream window (four TLS records), plus one byte for the content type of the last
/// record.
pub(crate) const SCRATCH_BYTES: usize = 4 * RECORD_BYTES + 1;
/// Maximum number of TLS records that a tunnel encrypts or decrypts in one batch. Must be at least four. Larger batches
/// save system calls and wakeups, but delay other connections on the thread.
pub(crate) const BATCH_RECORDS: usize = 16;
/// Maximum payload of a batch.
pub(crate) const BATCH_BYTES: usize = BATCH_RECORDS * RECORD_BYTES;

thread_local! {
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; BATCH_BYTES + 1].into_boxed_slice());
    /// Spare output buffer, reused by the next tunnel that sends a batch.
    static OUTPUT: Cell<BytesMut> = Cell::new(BytesMut::new());
}

/// Runs `use_it` with [`SCRATCH_BYTES`] of the thread's scratch buffer. Its contents are unspecified. Calls must not be
/// nested.
pub(crate) fn with<R>(use_it: impl FnOnce(&mut [u8]) -> R) -> R {
    with_batch(|scratch| use_it(&mut scratch[..SCRATCH_BYTES]))
}

/// Like [`with`], but the buffer is large enough for [`BATCH_RECORDS`] records.
pub(crate) fn with_batch<R>(use_it: impl FnOnce(&mut [u8]) -> R) -> R {
    SCRATCH.with_borrow_mut(|scratch| use_it(scratch))
}

/// Ensures that `out` has capacity for a batch. Reuses the thread's spare buffer, because a fresh allocation of this
/// size would cause page faults.
pub(crate) fn make_room(out: &mut BytesMut) {
    if !out.try_reclaim(BATCH_BYTES.saturating_sub(out.len())) {
        let mut larger = OUTPUT.take();
        larger.reserve(BATCH_BYTES.max(out.len()));
        larger.extend_from_slice(out);
        *out = larger;
    }
}

/// Stores a sent buffer for reuse if it is large enough for a batch.
pub(crate) fn recycle(mut out: BytesMut) {
    out.clear();
    if out.try_reclaim(BATCH_BYTES) {
        OUTPUT.set(out);
    }
}
