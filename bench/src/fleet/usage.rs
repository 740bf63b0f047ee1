//! Measures the CPU time and the disk writes of groups of processes that are almost idle.

use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

use crate::procfs;
use crate::stopwatch::BenchStopwatch;

/// Resources that a group of processes used during an interval.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct ResourceUsage {
    pub(super) seconds: f64,
    pub(super) cpu_seconds: f64,
    pub(super) disk_bytes: f64,
}

impl ResourceUsage {
    pub(super) fn percent_of_core(self) -> f64 {
        self.cpu_seconds / self.seconds * 100.0
    }

    /// Subtracts the `idle` usage, scaled to the same duration. Noise can make the result negative.
    pub(super) fn above(self, idle: Self) -> Self {
        let scale = self.seconds / idle.seconds;
        Self {
            seconds: self.seconds,
            cpu_seconds: self.cpu_seconds - idle.cpu_seconds * scale,
            disk_bytes: self.disk_bytes - idle.disk_bytes * scale,
        }
    }
}

/// A running measurement of a group of processes.
pub(super) struct UsageMeter {
    pids: Vec<u32>,
    disk_bytes: u64,
    cpu: Duration,
    clock: BenchStopwatch,
}

impl UsageMeter {
    pub(super) fn start(pids: Vec<u32>) -> Result<Self> {
        for pid in &pids {
            // Detect exited processes by reading their memory: a zombie keeps its CPU and I/O counters until it is
            // reaped.
            procfs::memory(*pid).with_context(|| format!("process {pid} has ended"))?;
        }
        let written = pids.iter().map(|pid| procfs::written_bytes(*pid));
        Ok(Self {
            disk_bytes: written.sum::<Result<_>>()?,
            cpu: cpu_time(&pids)?,
            clock: BenchStopwatch::start(),
            pids,
        })
    }

    /// Returns the usage since the start. Fails if one of the processes has exited.
    pub(super) fn stop(self) -> Result<ResourceUsage> {
        let now = Self::start(self.pids)?;
        Ok(ResourceUsage {
            seconds: self.clock.elapsed().as_secs_f64(),
            cpu_seconds: (now.cpu - self.cpu).as_secs_f64(),
            disk_bytes: (now.disk_bytes - self.disk_bytes) as f64,
        })
    }
}

/// Total CPU time of processes, including threads that have ended.
///
/// `/proc` reports either coarse clock ticks or only the running threads, so this reads each process's CPU clock.
fn cpu_time(pids: &[u32]) -> Result<Duration> {
    let mut total = Duration::ZERO;
    for &pid in pids {
        let time = clock_getcpuclockid(Pid::from_raw(pid.try_into()?))
            .and_then(|clock| clock.now())
            .with_context(|| format!("cannot read the CPU clock of process {pid}"))?;
        total += Duration::from(time);
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use rustix::time::{ClockId, clock_gettime};

    use super::*;

    #[test]
    fn cpu_time_includes_exited_threads() {
        let pids = [std::process::id()];
        let before = cpu_time(&pids).unwrap();
        let work = || while clock_gettime(ClockId::ThreadCPUTime).tv_nsec < 20_000_000 {};
        std::thread::spawn(work).join().unwrap();
        assert!(cpu_time(&pids).unwrap() - before >= Duration::from_millis(20));
    }

    #[test]
    fn meter_fails_to_start_for_exited_process() {
        let mut child = Command::new("true").spawn().unwrap();
        child.wait().unwrap();
        assert!(UsageMeter::start(vec![child.id()]).is_err());
    }

    #[test]
    fn idle_usage_is_scaled_to_duration_before_subtraction() {
        let usage = |seconds, cpu_seconds, disk_bytes| ResourceUsage {
            seconds,
            cpu_seconds,
            disk_bytes,
        };
        let extra = usage(20.0, 5.0, 900.0).above(usage(10.0, 1.0, 100.0));
        assert_eq!(extra, usage(20.0, 3.0, 700.0));
    }
}
