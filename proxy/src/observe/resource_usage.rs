//! CPU and memory usage of the proxy process.
//!
//! The process measures its own usage, because it may run as a different user and see a different `/proc` than the
//! agent.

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
