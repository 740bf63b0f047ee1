//! A limit on the memory of large responses that clients have not read yet.
//!
//! Owns: that budget, and how long a request waits for its share.
//! Never: counts small responses, or a body that the cache shares among its clients.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::request::error::ApiError;
use crate::request::reply::{ApiReply, ReplyContent};

/// Size of all large responses together. A single one may exceed it.
const BUDGET_BYTES: u32 = 192 << 20;
/// Size from which a response counts.
const LARGE_BYTES: usize = 256 << 10;
const WAIT_MAX: Duration = Duration::from_secs(10);

pub(crate) struct ResponseMemory(Arc<Semaphore>);

impl Default for ResponseMemory {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BUDGET_BYTES as usize)))
    }
}

impl ResponseMemory {
    /// Counts a reply until it is sent. Returns false if there is no room for it now.
    pub(crate) fn try_reserve(&self, reply: &mut ApiReply) -> bool {
        let Some(bytes) = counted_bytes(reply) else {
            return true;
        };
        reply.memory = self.0.clone().try_acquire_many_owned(bytes).ok();
        reply.memory.is_some()
    }

    /// Drops a reply, and waits until there is room for one of its size.
    pub(crate) async fn wait_for_room(
        &self,
        reply: ApiReply,
    ) -> Result<OwnedSemaphorePermit, ApiError> {
        let bytes = counted_bytes(&reply).unwrap_or_default();
        drop(reply);
        let room = tokio::time::timeout(WAIT_MAX, self.0.clone().acquire_many_owned(bytes)).await;
        room.ok().and_then(Result::ok).ok_or_else(no_room)
    }
}

pub(crate) fn no_room() -> ApiError {
    let text = format!(
        "Other clients have not yet read {} MiB of large responses: retry later, or request less at once",
        BUDGET_BYTES >> 20
    );
    ApiError::too_many("http.response_memory", text)
}

fn counted_bytes(reply: &ApiReply) -> Option<u32> {
    let bytes = match &reply.content {
        ReplyContent::Whole(_, bytes) => bytes.len(),
        ReplyContent::Shared(body) if Arc::strong_count(body) == 1 => body.plain().len(),
        _ => 0,
    };
    (bytes >= LARGE_BYTES)
        .then(|| u32::try_from(bytes).map_or(BUDGET_BYTES, |bytes| bytes.min(BUDGET_BYTES)))
}

/// `bytes`, which return the permit when the last copy of them is dropped.
pub(crate) fn holding(bytes: Bytes, permit: Option<OwnedSemaphorePermit>) -> Bytes {
    struct CountedBody {
        bytes: Bytes,
        _permit: OwnedSemaphorePermit,
    }
    impl AsRef<[u8]> for CountedBody {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    match permit {
        Some(_permit) => Bytes::from_owner(CountedBody { bytes, _permit }),
        None => bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_response_waits_until_others_are_read() {
        let memory = ResponseMemory::default();
        let body = Bytes::from(vec![b' '; BUDGET_BYTES as usize / 2]);
        let large = || ApiReply::text(body.clone());
        let unread = [large(), large()].map(|mut reply| {
            assert!(memory.try_reserve(&mut reply));
            reply.finish(false, false)
        });
        assert!(memory.try_reserve(&mut ApiReply::text("small")));
        assert!(!memory.try_reserve(&mut large()));
        assert_eq!(memory.wait_for_room(large()).await.unwrap_err().status, 429);
        drop(unread);
        assert!(memory.wait_for_room(large()).await.is_ok());
    }
}
