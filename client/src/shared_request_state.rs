//! What a connection to a server knows about the requests that it sends together.
//!
//! Owns: whether there is a stream for them, and which paths have large responses.
//! Never: sends anything; [`crate::shared_requests`] does.

use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use weft_proto::v1;

/// A stream is opened when a request follows another one this soon.
const OPEN_WITHIN: Duration = Duration::from_millis(100);
/// Number of paths that [`LargeReads`] can remember.
const LARGE_READS: usize = 1_024;

/// The stream for the requests of one connection; clones share it. It ends once all clones are dropped.
#[derive(Clone, Default)]
pub(crate) struct SharedRequestStream(Arc<Mutex<SharedRequestState>>);

enum SharedRequestState {
    /// There is no stream. The last request came at this time.
    Closed(Option<Instant>),
    /// The stream is being opened, or the server does not support it because it has an earlier version.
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

/// What a request learns about its reply.
pub(crate) enum ReplyProgress {
    /// `None`: the request was not executed.
    Arrived(Option<v1::RelayedReply>),
    /// It takes longer than most, and arrives here.
    Late(oneshot::Receiver<Option<v1::RelayedReply>>),
}

/// How a request is sent.
pub(crate) enum NextSharedRequest {
    /// Through this queue, with this id.
    Queue(u64, mpsc::Sender<QueuedRequest>),
    /// As a call of its own.
    Alone,
    /// As a call of its own. Requests are frequent, so the caller has to open a stream for the next ones.
    OpenStream,
}

impl SharedRequestStream {
    /// How the next request is sent.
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

/// Paths whose responses were too large to share a message. Reads of them are calls of their own, so that the server
/// does not answer them twice. An entry stays until another path takes its place.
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
