//! The CPU time and memory of the process that runs the proxies.
//!
//! The process reads them itself: it may have another user and another view of `/proc` than its agent.

use rustix::time::{ClockId, clock_gettime};

pub use crate::control::generated::ResourceUsage;

impl ResourceUsage {
    #[must_use]
    pub fn of_this_process() -> Self {
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let resident = status.lines().find_map(|line| {
            line.strip_prefix("VmRSS:")?
                .strip_suffix("kB")?
                .trim()
                .parse::<i64>()
                .ok()
        });
        Self {
            cpu_seconds: cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9,
            resident_bytes: resident.map(|kibibytes| kibibytes * 1_024),
        }
    }
}
