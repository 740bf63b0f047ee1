//! The CPU time and memory of the process that runs the proxies.
//!
//! The process reads them itself: it may have another user and another view of `/proc` than its agent.

use weft_base::platform;

pub use crate::control::generated::ResourceUsage;

impl ResourceUsage {
    #[must_use]
    pub fn of_this_process() -> Self {
        let resident_bytes = platform::memory_usage().resident_bytes;
        Self {
            cpu_seconds: platform::cpu_time().as_secs_f64(),
            resident_bytes: resident_bytes.and_then(|bytes| bytes.try_into().ok()),
        }
    }
}
