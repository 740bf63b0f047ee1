//! Limits the memory used by large responses that clients have not read yet.
//!
//! A request waits a bounded time for its share of the budget. Small responses and bodies shared through the cache are
//! not counted.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::request::error::ApiError;
use crate::request::reply::{ApiReply, ReplyContent};

/// Total memory budget for large responses. A single response may be larger than the budget.
const BUDGET_BYTES: u32 = 192 << 20;
/// Minimum size at which a response counts towards the budget.
const LARGE_BYTES: usize = 256 << 10;
const WAIT_MAX: Duration = Duration::from_secs(10);

pub(crate) struct ResponseMemory(Arc<Semaphore>);

impl Default for ResponseMemory {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BUDGET_BYTES as usize)))
    }
}

impl ResponseMemory {
    /// Reserves memory for a reply until the reply has been sent. Returns `false` if the budget is currently exhausted.
    pub(crate) fn try_reserve(&self, reply: &mut ApiReply) -> bool {
        let Some(bytes) = counted_bytes(reply) else {
            return true;
        };
        reply.memory = self.0.clone().try_acquire_many_owned(bytes).ok();
        reply.memory.is_some()
    }

    /// Drops `reply` and waits until the budget has room for a reply of the same size.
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

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_response_is_rejected_until_memory_budget_is_freed() {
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
