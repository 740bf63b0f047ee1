//! Per-connection state for request batching.
//!
//! Tracks whether a batch stream is open and which paths return large responses. The requests are sent by
//! [`crate::shared_requests`].

use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use weft_proto::v1;

/// A batch stream is opened when two requests arrive within this interval.
const OPEN_WITHIN: Duration = Duration::from_millis(100);
/// Number of paths that [`LargeReads`] can remember.
const LARGE_READS: usize = 1_024;

/// The batch stream of one connection, shared between clones. The stream closes when all clones are dropped.
#[derive(Clone, Default)]
pub(crate) struct SharedRequestStream(Arc<Mutex<SharedRequestState>>);

enum SharedRequestState {
    /// No stream is open. Contains the time of the last request.
    Closed(Option<Instant>),
    /// The stream is being opened, or the server is too old to support it.
    Unavailable,
    Open {
        queue: mpsc::Sender<QueuedRequest>,
        next_id: u64,
        accepts_writes: bool,
    },
}

impl Default for SharedRequestState {
    fn default() -> Self {
        Self::Closed(None)
    }
}

pub(crate) enum QueuedRequest {
    Send(v1::RelayedRequest, oneshot::Sender<ReplyProgress>),
    Cancel(u64),
}

/// Status of the reply to a batched request.
pub(crate) enum ReplyProgress {
    /// The reply arrived. Contains `None` if the request was not executed.
    Arrived(Option<v1::RelayedReply>),
    /// The reply is slower than usual and will be delivered through this receiver.
    Late(oneshot::Receiver<Option<v1::RelayedReply>>),
}

/// The way to send the next request: batched or as a separate call.
pub(crate) enum NextSharedRequest {
    /// Send the request through this queue, using this ID.
    Queue(u64, mpsc::Sender<QueuedRequest>),
    /// Send the request as a separate call.
    Alone,
    /// Send the request as a separate call. Requests are frequent, so the caller must also open a batch stream for
    /// subsequent requests.
    OpenStream,
}

impl SharedRequestStream {
    /// Decides how to send the next request.
    pub(crate) fn next_request(&self, is_write: bool) -> NextSharedRequest {
        let mut state = self.0.lock();
        let is_frequent = match &mut *state {
            SharedRequestState::Open {
                queue,
                next_id,
                accepts_writes,
            } if !queue.is_closed() => {
                if is_write && !*accepts_writes {
                    return NextSharedRequest::Alone;
                }
                *next_id += 1;
                return NextSharedRequest::Queue(*next_id, queue.clone());
            }
            SharedRequestState::Open { .. } => false,
            SharedRequestState::Unavailable => return NextSharedRequest::Alone,
            SharedRequestState::Closed(last) => {
                last.is_some_and(|last| last.elapsed() < OPEN_WITHIN)
            }
        };
        if is_frequent {
            *state = SharedRequestState::Unavailable;
            return NextSharedRequest::OpenStream;
        }
        *state = SharedRequestState::Closed(Some(Instant::now()));
        NextSharedRequest::Alone
    }

    pub(crate) fn opened(&self, queue: mpsc::Sender<QueuedRequest>, accepts_writes: bool) {
        *self.0.lock() = SharedRequestState::Open {
            queue,
            next_id: 0,
            accepts_writes,
        };
    }
}

/// Paths that returned a response too large for a batch. Reads of these paths are sent as separate calls, so that the
/// server does not execute them twice. An entry is evicted only when another path hashes to the same slot.
pub(crate) struct LargeReads([AtomicU64; LARGE_READS]);

impl Default for LargeReads {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl LargeReads {
    pub(crate) fn contains(&self, path: &str) -> bool {
        let hash = hash_of(path);
        self.slot(hash).load(Ordering::Relaxed) == hash
    }

    pub(crate) fn insert(&self, path: &str) {
        let hash = hash_of(path);
        self.slot(hash).store(hash, Ordering::Relaxed);
    }

    fn slot(&self, hash: u64) -> &AtomicU64 {
        let slots = self.0.len() as u64;
        &self.0[usize::try_from(hash % slots).unwrap_or(0)]
    }
}

fn hash_of(path: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(path.as_bytes());
    hasher.finish()
}
