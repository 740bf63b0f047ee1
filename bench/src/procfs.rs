//! Reads CPU time, memory and disk writes of processes from `/proc`.
//!
//! Source: proc(5), `/proc/PID/stat` fields 14 and 15, `/proc/PID/status`, `/proc/PID/smaps_rollup`, `/proc/PID/io`.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

/// Memory of one process, in KiB.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ProcessMemory {
    /// Resident memory, including shared pages.
    pub(crate) rss_kib: u64,
    /// Resident memory that no file backs, such as the heap and stacks.
    pub(crate) anon_kib: u64,
    /// Proportional set size: each shared page is divided among the processes that use it.
    pub(crate) pss_kib: u64,
}

/// CPU time (user and system) of the process, including threads that have ended. The resolution is a clock tick.
pub(crate) fn cpu(pid: u32) -> Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .with_context(|| format!("process {pid} is gone"))?;
    cpu_of(&stat, rustix::param::clock_ticks_per_second())
        .context("/proc/PID/stat has an unknown format")
}

/// CPU times of threads with the scheduler's resolution of a nanosecond, for processes that use only a few clock ticks.
///
/// Source: Linux, Documentation/scheduler/sched-stats.rst, `/proc/PID/schedstat`.
pub(crate) struct ThreadTimes {
    pids: Vec<u32>,
    /// CPU time of each thread, keyed by the thread's directory in `/proc`.
    used: HashMap<PathBuf, Duration>,
}

impl ThreadTimes {
    /// Reads the current CPU time of every thread of these processes.
    pub(crate) fn of(pids: &[u32]) -> Result<Self> {
        let mut used = HashMap::new();
        for pid in pids {
            let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
                .with_context(|| format!("process {pid} is gone"))?;
            for thread in threads {
                let thread = thread?.path();
                // The file is missing if the thread has ended in the meantime.
                let text = std::fs::read_to_string(thread.join("schedstat")).unwrap_or_default();
                let nanos = text.split(' ').next().and_then(|text| text.parse().ok());
                used.insert(thread, Duration::from_nanos(nanos.unwrap_or(0)));
            }
        }
        let pids = pids.to_vec();
        Ok(Self { pids, used })
    }

    /// Returns the CPU time that the processes have used since this reading, excluding threads that have exited.
    pub(crate) fn used_since(&self) -> Result<Duration> {
        let now = Self::of(&self.pids)?.used;
        let since = now.into_iter().map(|(thread, used)| {
            used.saturating_sub(self.used.get(&thread).copied().unwrap_or_default())
        });
        Ok(since.sum())
    }
}

/// Total CPU time of several processes.
pub(crate) fn cpu_sum(pids: &[u32]) -> Result<Duration> {
    pids.iter().map(|pid| cpu(*pid)).sum()
}

/// Returns `pid` and the PIDs of all its descendants.
pub(crate) fn with_descendants(pid: u32) -> Result<Vec<u32>> {
    let mut children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = thread?.path();
        if !thread.ends_with(pid.to_string()) {
            // The file is missing if the thread has ended in the meantime.
            children += &std::fs::read_to_string(thread.join("children")).unwrap_or_default();
        }
    }
    let mut all = vec![pid];
    for child in children.split_whitespace() {
        all.extend(with_descendants(child.parse()?)?);
    }
    Ok(all)
}

fn cpu_of(stat: &str, ticks_per_second: u64) -> Option<Duration> {
    // The second field is the program's name in parentheses, which may contain spaces.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(Duration::from_micros(
        (user + system) * 1_000_000 / ticks_per_second,
    ))
}

/// Current memory of the process. `pss_kib` is 0 if the kernel does not report it.
pub(crate) fn memory(pid: u32) -> Result<ProcessMemory> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))
        .with_context(|| format!("process {pid} is gone"))?;
    let rollup = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    let rss_kib = field(&status, "VmRSS:").context("/proc/PID/status has no VmRSS")?;
    let anon_kib = field(&status, "RssAnon:").context("/proc/PID/status has no RssAnon")?;
    Ok(ProcessMemory {
        rss_kib,
        anon_kib,
        pss_kib: field(&rollup, "Pss:").unwrap_or(0),
    })
}

/// Total memory of several processes.
pub(crate) fn memory_sum(pids: &[u32]) -> Result<ProcessMemory> {
    let mut sum = ProcessMemory::default();
    for pid in pids {
        let used = memory(*pid)?;
        sum.rss_kib += used.rss_kib;
        sum.anon_kib += used.anon_kib;
        sum.pss_kib += used.pss_kib;
    }
    Ok(sum)
}

/// Returns the number of bytes that the process has written to disk. A page is counted each time it becomes dirty.
pub(crate) fn written_bytes(pid: u32) -> Result<u64> {
    let file = format!("/proc/{pid}/io");
    let io = std::fs::read_to_string(&file).context(file)?;
    field(&io, "write_bytes:").context("/proc/PID/io has no write_bytes")
}

/// Returns the peak resident memory of the process, in KiB.
pub(crate) fn peak_rss_kib(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))
        .with_context(|| format!("process {pid} is gone"))?;
    field(&status, "VmHWM:").context("/proc/PID/status has no VmHWM")
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(name))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_and_status_fields_are_parsed() {
        let stat = "42 (a (b) c) S 1 42 42 0 -1 4194560 100 0 0 0 150 50 0 0 20 0 5 0 100 0 0";
        assert_eq!(cpu_of(stat, 100), Some(Duration::from_secs(2)));
        assert_eq!(cpu_of("nonsense", 100), None);
        assert_eq!(
            field("VmPeak:\t 9 kB\nVmRSS:\t   1234 kB\n", "VmRSS:"),
            Some(1234)
        );
    }

    #[test]
    fn memory_and_cpu_of_current_process_are_readable() {
        let pid = std::process::id();
        let used = memory(pid).unwrap();
        assert!((1..used.rss_kib).contains(&used.anon_kib));
        assert!(peak_rss_kib(pid).unwrap() > 0);
        assert!(cpu(pid).is_ok());
        let threads = ThreadTimes::of(&[pid]).unwrap();
        assert!(threads.used.values().sum::<Duration>() > Duration::ZERO);
    }
}
